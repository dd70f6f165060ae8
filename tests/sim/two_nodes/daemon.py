"""The part of a replica's process that `cmkms/daemon/` supplies: its node links, its chain watch and its status."""

from functools import partial

from msgspec.structs import replace

from cmkms import __version__
from cmkms.cluster.peers.messages import NodeInfo
from cmkms.diagnosis.chain_watch import ChainWatch, validator_report
from cmkms.diagnosis.status.chain import ChainStatuses
from cmkms.diagnosis.status.peers import peer_statuses
from cmkms.monitoring.status import NodeStatus
from cmkms.nodes.relay.late_copies import REPORT_SECONDS, is_late_copy
from cmkms.nodes.rpc.schedule import TICK_SECONDS
from tests.sim.two_nodes.link import Link
from tests.support.reports import conclude
from tests.support.votes import CHAIN


class Daemon:
    """A `NodeView` with a link to each relay, which feeds the production monitoring as `ChainNodes` does."""

    def __init__(self, links, relays, process):
        self._process = process
        self._links = [Link(links, relay, process, self._observe_request, self._check_links) for relay in relays]
        self._served = []
        process.later(0.0, self._start)  # The replica is built after its ports.

    def _start(self):
        process = self._process
        self._recent = process.ports.recent
        self._retirement = process.replica.key_rotation.retirement
        self._statuses = ChainStatuses(self._recent, process.ports.environment)
        self._watch = ChainWatch(CHAIN, self._recent, self._retirement, lambda _chain_id, _miss: None)
        self._check_links()
        self._keep_watching()

    # ------------------------------------------------------------------------------------------------------ `NodeView`

    def count_served(self):
        return len(self._served)

    def relay_round_trips(self):
        return [link.round_trip for link in self._served]

    def seen(self, chain_id):
        return tuple(link.seen(chain_id) for link in self._links)

    def node_info(self):
        return NodeInfo(nodes=self.seen(CHAIN))

    def membership_changed(self, _chain_ids):
        """Do nothing, because every replica stays a member."""

    # ------------------------------------------------------------------------------------------------------ monitoring

    def status(self):
        process = self._process
        key = process.open_key
        others = process.replica.others
        found = self._statuses.find(key, validator_report(key, [key], self._retirement))
        chain = replace(found.chain, connections=tuple(link.status() for link in self._links))
        leader, term = others.leader()
        replica = NodeStatus(
            id=process.host.name,
            version=__version__,
            uptime_seconds=process.host.clock() - key.opened_at,
            is_leader=process.holds,
            leader_id=leader,
            leader_addr="",
            term=term,
            peers=peer_statuses(process.peer_links(), others),
        )
        return conclude(replica, (), [replace(found, chain=chain)])

    def reset_connections(self):
        for link in self._links:
            if link.connection is not None:
                link.connection.reset()

    def _keep_watching(self):
        key = self._process.open_key
        self._watch.tick(self._recent.clock(), key, [key], self._links, chain_count=1)
        self._process.later(TICK_SECONDS, self._keep_watching)

    def _observe_request(self, event):
        if event.reason == "regression":
            self._process.later(REPORT_SECONDS, partial(self._record_unless_copy, event))
        else:
            self._recent.record_request(event)

    def _record_unless_copy(self, event):
        if not is_late_copy(event, self._recent.requests.of(CHAIN), self._recent.clock()):
            self._recent.record_request(event)

    def _check_links(self):
        key = self._process.open_key
        key.list_nodes([link.listed(CHAIN) for link in self._links])
        previously_served = self._served
        self._served = [link for link in self._links if link.is_served]
        for link in previously_served:
            if link not in self._served:
                self._recent.requests.node_disconnected(CHAIN, str(link.address))
        if previously_served and not self._served:
            key.node_disconnected()
