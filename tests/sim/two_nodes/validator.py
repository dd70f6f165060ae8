"""A whole validator on the simulated chain: three replicas, a sentry, and one or two nodes behind their relays."""

from functools import partial
from typing import NamedTuple

from cmkms.diagnosis.verdict import Verdict
from tests.sim.cluster.cluster import Cluster
from tests.sim.two_nodes.alerts import Pager
from tests.sim.two_nodes.chain import Chain
from tests.sim.two_nodes.daemon import Daemon
from tests.sim.two_nodes.node import Node
from tests.sim.two_nodes.relay import Relay
from tests.sim.two_nodes.sentry import SENTRY, Sentry

HEALTHY = "healthy-host"
SPARE = "spare-host"
"""The host names in the nodes' addresses."""
_QUICK_SECONDS = 0.005
_SLOW_SECONDS = 0.04
"""The delays of the quicker and the slower node. They differ by more than their jitter."""
_SCRAPE_SECONDS = 3.0
_CONNECT_SECONDS = 0.5
_RESTART_SECONDS = 2.0


class Scrape(NamedTuple):
    """What the running replicas said while the chain was at `height`."""

    time: float
    height: int
    verdicts: list[Verdict]
    pages: list[str]
    """The critical alerts that were firing."""
    are_votes_missing: bool
    """Whether that was really so, according to the chain."""

    def is_named_by_all(self, host):
        """Return True if every replica reports a problem that names the node on this host."""
        return all(host in " ".join((*verdict.reasons, *verdict.others)) for verdict in self.verdicts)


class Validator:
    """A validator whose chain has just started. `spare` is the node that is to fail, or None if there is only one."""

    def __init__(self, folder, conditions, *, has_spare):
        self.cluster = cluster = Cluster(folder, seed=conditions.seed, sentries=0, threshold=conditions.threshold)
        self.events = cluster.events
        self.chain = Chain(self.events, conditions)
        delays = (_SLOW_SECONDS, _QUICK_SECONDS) if conditions.is_spare_quicker else (_QUICK_SECONDS, _SLOW_SECONDS)
        self.healthy = self._create_node(HEALTHY, delays[0], has_mishaps=True)
        self.spare = self._create_node(SPARE, delays[1], has_mishaps=False) if has_spare else None
        self.nodes = [node for node in (self.healthy, self.spare) if node is not None]
        self.scrapes = []
        self.leader_lost_at = None
        self._pager = Pager()

        relays = [node.relay for node in self.nodes]
        for host in cluster.hosts.values():
            host.settings = {"validator_addrs": tuple(relay.address for relay in relays), "rpc": (SENTRY,)}
            host.nodes = partial(Daemon, cluster.links, relays)
            host.rpc = partial(Sentry, self.chain)
            host.store_seconds = conditions.store_seconds
        cluster.up()
        for node in self.nodes:
            node.run(_start_and_vote(node))
        cluster.run(_CONNECT_SECONDS)
        self.chain.start()
        self.events.later(_SCRAPE_SECONDS, self._keep_scraping)

    def run_to(self, height, within):
        """Run until the chain begins this height, or for `within` seconds if it halts first."""
        began = self.chain.round(height, 0).began
        self.cluster.run(within, until=lambda: began.time is not None)

    def run_until_named(self, host, within):
        self.cluster.run(within, until=lambda: self.scrapes[-1].is_named_by_all(host))

    def restart_leader(self):
        name = self.cluster.leader
        daemon = self.cluster.process(name).ports.nodes
        self.leader_lost_at = self.chain.current.height
        self.cluster.kill(name)
        daemon.reset_connections()
        self.events.later(_RESTART_SECONDS, partial(self.cluster.start, name))

    def statuses(self):
        return [process.ports.nodes.status() for process in self.cluster.running]

    def _create_node(self, name, delay, *, has_mishaps):
        return Node(self.cluster, self.chain, Relay(self.cluster, name), delay=delay, has_mishaps=has_mishaps)

    def _keep_scraping(self):
        now = self.events.now
        statuses = self.statuses()
        found = [chain.verdict for status in statuses for chain in status.chains]
        pages = self._pager.scrape(now, statuses)
        self.scrapes.append(Scrape(now, self.chain.current.height, found, pages, self.chain.lacks_our_votes))
        self.events.later(_SCRAPE_SECONDS, self._keep_scraping)


def _start_and_vote(node):
    assert (yield from node.start_up())
    yield from node.follow_chain()
