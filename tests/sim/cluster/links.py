"""The simulated peer network: production sessions over simulated TCP, with seeded partitions and delays.

Dialing mirrors `cmkms/cluster/peers/network.py`. As with real TCP, a partition only delays messages. A connection ends
only when it times out or a live kernel closes it.
"""

from collections import Counter
from functools import partial
from itertools import combinations

from cmkms.cluster.peers.network import PROBE_AFTER_SECONDS, REDIAL_SECONDS
from tests.sim.cluster.reordering import Reordering
from tests.sim.cluster.tcp import Connection

DELAY_SECONDS = (0.0001, 0.001)
HANDSHAKE_SECONDS = (0.002, 0.006)
TIMEOUT_SECONDS = 0.2
"""How long TCP waits before it first resends a lost packet."""
RETRANSMISSION_SECONDS = (0.0, 1.2)
"""The range of retransmission delays. Linux starts at 0.2 s and backs off exponentially."""


class Links:
    """The links between `hosts`. Each is a (source, destination) pair, so the two directions are independent."""

    def __init__(self, hosts, events, random):
        self.hosts = hosts
        self.events = events
        self._random = random
        self._connections = []
        self._cuts = Counter()
        self.slow = {}
        """The minimum and maximum extra delay of each slow link, in seconds."""
        self.lossy = {}
        """The share of packets that each lossy link drops."""
        self.rough = False
        """Whether failures may drop messages in flight, and stalled messages wait for a retransmission."""
        self.strays = Reordering(random)
        self.sent = 0

    # ------------------------------------------------------------------------------------------------------- partitions

    @property
    def cut(self):
        return {way for way, times in self._cuts.items() if times > 0}

    def is_cut(self, way):
        return self._cuts[way] > 0

    def block(self, ways):
        for way in ways:
            self._cuts[way] = max(self._cuts[way], 1)

    def unblock(self, ways):
        """Restore these links in a deterministic order, however many times they were cut."""
        self._open(sorted(ways), times=1 << 30)

    def block_for_now(self, ways):
        """Add one more cut to these links, and return a function that undoes only that cut."""
        closed = list(ways)
        self._cuts.update(closed)
        return lambda: self._open(closed, times=1)

    def ways(self, one, other):
        return [(one, other), (other, one)]

    def around(self, name):
        return [way for other in self.hosts if other != name for way in self.ways(name, other)]

    def all_pairs(self):
        return list(combinations(sorted(self.hosts), 2))

    def _open(self, ways, *, times):
        for way in ways:
            was_cut = self.is_cut(way)
            self._cuts[way] = max(self._cuts[way] - times, 0)
            if was_cut and not self.is_cut(way):
                for connection in self._connections:
                    for end in connection.ends:
                        if end.out.route == way:
                            end.out.release()

    # ------------------------------------------------------------------------------------------------- latency and loss

    def slow_down(self, round_trip, ways=None):
        """Add `round_trip` seconds to these links, or to all of them."""
        ways = ways or [way for name in self.hosts for way in self.around(name)]
        self.slow.update(dict.fromkeys(ways, (round_trip / 2, round_trip / 2)))

    def latency(self, way):
        slow = self.slow.get(way)
        timeouts = 0
        while way in self.lossy and self._random.random() < self.lossy[way]:
            timeouts = 2 * timeouts + 1
        delay = self._random.uniform(*DELAY_SECONDS) + (self._random.uniform(*slow) if slow else 0.0)
        return delay + timeouts * TIMEOUT_SECONDS

    def round_trip(self, one, other):
        """Return the round-trip time that a kernel would measure."""
        return sum(DELAY_SECONDS[0] + self.slow.get(way, (0.0,))[0] for way in self.ways(one, other))

    def retransmission(self, way):
        """Return the delay of stalled data. Backoff can make it long enough for a new connection to overtake it."""
        return self.latency(way) + (self._random.uniform(*RETRANSMISSION_SECONDS) if self.rough else 0.0)

    def survivors(self, flying):
        return self._random.randint(0, flying) if self.rough and self._random.random() < 0.5 else flying

    def send(self, process, member, message):
        """Send a message, like `PeerNetwork.send`."""
        self.sent += 1
        return process.network.transmit(member, message)

    # ------------------------------------------------------------------------------------------------------ connections

    def started(self, process):
        """Have a new process dial the replicas whose IDs sort after its own."""
        for far in self.hosts:
            if process.host.name < far:
                self.dial_later(process, far)

    def dial_later(self, process, far):
        process.later(self._random.uniform(*REDIAL_SECONDS), partial(self._dial, process, far))

    def _dial(self, process, far):
        if not process.network.talks_to(far):
            return
        host = self.hosts[far]
        me = process.host.name
        peer = host.process
        open_both_ways = not (self.is_cut((me, far)) or self.is_cut((far, me)))
        if open_both_ways and host.powered and peer is None:
            process.network.unreachable(far, ConnectionRefusedError())
        if open_both_ways and peer is not None and not peer.stopped:
            delay = self._random.uniform(*HANDSHAKE_SECONDS) + self.latency((me, far)) + self.latency((far, me))
            self.events.later(delay, lambda: self._shake_hands(process, peer))
        else:
            self.dial_later(process, far)

    def _shake_hands(self, near, far):
        names = near.host.name, far.host.name
        in_the_way = any(self.is_cut(way) for way in self.ways(*names)) or near.stopped or far.stopped
        if in_the_way or not (near.alive and far.alive):
            if near.alive:
                self.dial_later(near, names[1])
            return
        connection = Connection(near, far, self)
        self._connections = [connection for connection in self._connections if not connection.over]
        self._connections.append(connection)
        far.run(lambda: connection.far.begin(dialed=False), connection.far)
        near.run(lambda: self._begin(connection, near, names[1]), connection.near)

    def _begin(self, connection, near, far):
        connection.near.begin(dialed=True)
        session = connection.near.session
        session.over.add_done_callback(lambda _: self.dial_later(near, far))

    def probe(self, process, far, tries=PROBE_AFTER_SECONDS):
        """Check whether a peer's port is still open, like `PeerNetwork._probe`."""
        pause, *rest = tries

        def look():
            host = self.hosts[far]
            ways = self.ways(process.host.name, far)
            if process.network.is_connected(far):
                return
            if host.powered and host.process is None and not any(self.is_cut(way) for way in ways):
                process.network.handlers.peer_refused(far)
            elif rest:
                self.probe(process, far, tuple(rest))

        process.later(pause + sum(self.latency(way) for way in self.ways(process.host.name, far)), look)

    def end(self, pair):
        """Break the connection between a pair of replicas."""
        for connection in self._connections:
            if connection.pair == pair and not connection.over:
                connection.mark_lost()

    def process_died(self, process, *, machine=False):
        """Close a dead process's sockets. Its peers notice immediately, unless the whole host went down."""
        for connection in self._connections:
            for end in connection.ends:
                if end.process is process:
                    end.die(machine=machine)
