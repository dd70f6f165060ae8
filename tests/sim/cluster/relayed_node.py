"""A node behind the relay's production `Dispatcher`, on a chain that makes blocks at a fixed pace without it."""

from collections import deque
from functools import partial
from types import SimpleNamespace

from msgspec.structs import replace

from cmkms.nodes.relay.answers import ValidatorKey
from cmkms.nodes.relay.dispatcher import Dispatcher
from cmkms.nodes.relay.relay import PING_SECONDS
from cmkms.nodes.reply import encode_answer
from cmkms.privval.errors import RequestKind
from cmkms.privval.messages import PingRequest, SignVoteRequest, decode_request, decode_response, encode_ping_response
from cmkms.signing.pending_votes import PendingRequest
from tests.sim.cluster.nodes import RECONNECT_SECONDS
from tests.sim.cluster.tcp import Stream
from tests.support.votes import KEY, precommit, prevote

RELAY = "relay"
"""The relay's name in `Links`."""
_ADDRESS = bytes.fromhex(KEY.address)


class _Connection:
    """A replica's connection to the relay. The replica responds to one request at a time."""

    def __init__(self, node, process):
        self.name = process.host.name
        self.identity = self.name.encode()
        self._node = node
        self._process = process
        links = node.cluster.links
        self._down = Stream(links, (RELAY, self.name), lambda data: process.run(partial(self._read, data), self))
        self._up = Stream(links, (self.name, RELAY), self._answered)
        self._queue = deque()
        self._pending = None
        self._is_open = True
        self._round_trip = partial(links.round_trip, RELAY, self.name)
        process.nodes += 1
        process.relays.append(self._round_trip)

    def send(self, message):
        self._down.push(message)

    def hang_up(self, _why):
        self._down.push(None)

    def _answered(self, message):
        if message is None:
            self._node.dispatcher.disconnected(self)
        else:
            self._node.dispatcher.handle_answer(self, message)

    def _read(self, message):
        if message is None:
            self._close()
        elif self._is_open:
            self._queue.append(decode_request(message))
            self._serve()

    def _serve(self):
        while self._queue and self._pending is None:
            if isinstance(request := self._queue.popleft(), PingRequest):
                self._up.push(encode_ping_response(), lag=self._process.host.lag)
            else:
                self._pending = PendingRequest(request, self._respond, self._close)
                self._process.open_key.signer.submit(self._pending)

    def _respond(self, answer):
        pending = self._pending
        self._pending = None
        self._up.push(encode_answer(pending.request, pending.sign_bytes, answer), lag=self._process.host.lag)
        self._serve()

    def _close(self):
        if not self._is_open:
            return
        process = self._process
        self._is_open = False
        process.nodes -= 1
        process.relays.remove(self._round_trip)
        if self._pending is not None:
            process.open_key.signer.withdraw(self._pending)
        process.open_key.node_disconnected()
        self._up.push(None)
        process.later(RECONNECT_SECONDS + 2 * self._round_trip(), partial(self._node.connect, process))


class SimulatedRelay:
    """The relay's `Dispatcher`, connected to every running replica, of which the leader comes first."""

    def __init__(self, cluster):
        self.cluster = cluster
        events = cluster.events
        observer = SimpleNamespace(answered=_ignore, refused=_ignore, refusal_sent=_ignore)
        key = ValidatorKey.of(KEY.pub_key)
        listed = [name.encode() for name in cluster.hosts]
        self.dispatcher = Dispatcher(key, listed, lambda: events.now, events.later, observer, _ignore)
        for process in sorted(cluster.running, key=lambda process: not process.holds):
            self.connect(process)
        self._keep_pinging()

    def connect(self, process):
        self.dispatcher.connected(_Connection(self, process))

    def ask(self, request, respond):
        """Send a node's request to the replicas. `respond` receives the encoded response."""
        if isinstance(request, SignVoteRequest):
            request = replace(request, validator=_ADDRESS)
        self.cluster.judge.asked(RELAY, request)
        self.dispatcher.ask(request, lambda answer: self.cluster.events.later(0.001, partial(respond, answer)))

    def _keep_pinging(self):
        self.dispatcher.ping()
        self.cluster.events.later(PING_SECONDS, self._keep_pinging)


class RelayedNode(SimulatedRelay):
    """Votes on every height in order, as a real node does. A precommit counts if it is signed before the next block."""

    def __init__(self, cluster, pace):
        super().__init__(cluster)
        self._pace = pace
        self.height = 1
        self._included = set()
        cluster.events.later(pace, self._make_block)
        self._vote(1)

    def missed(self, seconds):
        """Run the cluster, and return how many of the blocks in that time lack our precommit."""
        first = self.height
        self.cluster.run(seconds)
        return len({*range(first, self.height)} - self._included)

    def _make_block(self):
        self.height += 1
        self.cluster.events.later(self._pace, self._make_block)

    def _vote(self, height):
        def precommitted(answer):
            if self.height == height and decode_response(RequestKind.SIGN_VOTE, answer).error is None:
                self._included.add(height)
            self._vote(height + 1)

        if height > self.height:
            self.cluster.events.later(0.01, partial(self._vote, height))
        else:
            self.ask(prevote(height), lambda _answer: self.ask(precommit(height), precommitted))


def _ignore(*_):
    pass
