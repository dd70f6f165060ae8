"""A replica's reconnecting link to one relay. It reports what `NodeLink` does, but in virtual time."""

from cmkms.common.reports import LinkReport, ListedNode, NodeSeen
from cmkms.monitoring.chain_status import ConnectionStatus
from cmkms.monitoring.times import rfc3339
from cmkms.nodes.link import REDIAL_SECONDS
from tests.sim.two_nodes.connection import Connection


class Link:
    """Dials a relay until it listens. The callbacks are those of `Connection`."""

    def __init__(self, links, relay, process, observer, on_change):
        self._links = links
        self._relay = relay
        self._process = process
        self._observer = observer
        self._on_change = on_change
        self._clock = process.host.clock
        self.address = relay.address
        self.connection = None
        self._last_used = None
        """The latest connection that carried requests."""
        self._away_since = self._clock()
        self._dial_later()

    @property
    def is_served(self):
        return self.connection is not None and self.connection.is_served

    @property
    def round_trip(self):
        return self._links.round_trip(self._relay.name, self._process.host.name)

    def seen(self, chain_id):
        if self.connection is None or self.connection.complaint:
            return NodeSeen(chain_id, str(self.address), "away", int(self._clock() - self._away_since))
        state = "served" if self.connection.is_used else "waits"
        return NodeSeen(chain_id, str(self.address), state, int(self._clock() - self.connection.since))

    def listed(self, chain_id):
        return ListedNode(chain_id, str(self.address), self._relay.node_id if self._last_used else "")

    def measure(self, chain_id):
        if self._last_used is None:
            return None
        complaint = self._last_used.complaint
        return LinkReport(chain_id, str(self.address), self.round_trip, is_relay=True, complaint=complaint)

    def status(self):
        connection = self.connection
        age = self._clock() - (connection.since if connection else self._away_since)
        since = rfc3339(self._process.host.wall() - age)
        complaint = self._last_used.complaint if self._last_used else ""
        if connection is None:
            detail = complaint or "nothing is listening"
            return ConnectionStatus(str(self.address), "dialling", since, detail, reason="refused", diagnosis=detail)
        if not connection.is_used:
            return ConnectionStatus(str(self.address), "waiting", since)
        state = "refused" if complaint else "connected"
        relay = connection.preferred_replica
        return ConnectionStatus(str(self.address), state, since, complaint, self._relay.node_id, relay=relay)

    def _dial_later(self):
        self._process.later(self._process.host.random.uniform(*REDIAL_SECONDS), self._dial)

    def _dial(self):
        if not self._relay.is_listening:
            self._dial_later()
            return
        self.connection = Connection(self._links, self._relay, self._process, self._observer, self._handle_change)
        self._relay.accept(self.connection)

    def _handle_change(self):
        connection = self.connection
        if connection.is_used:
            self._last_used = connection
        if not connection.is_open:
            self.connection = None
            if not connection.complaint:  # A node that is turned away every time has been away since the first time.
                self._away_since = self._clock()
            self._dial_later()
        self._on_change()
