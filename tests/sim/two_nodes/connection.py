"""A replica's connection to a relay. It stands in for `SignerEndpoint`, which needs real sockets and clocks."""

from collections import deque
from functools import partial

from cmkms.monitoring.link_watch import Pulse
from cmkms.nodes.reply import ERROR_CODE, describe_wrong_chain, encode_answer, sign_event
from cmkms.privval.errors import RequestKind
from cmkms.privval.messages import (
    PingRequest,
    PubKeyRequest,
    decode_request,
    encode_error_response,
    encode_ping_response,
    encode_pub_key_response,
)
from cmkms.signing.pending_votes import PendingRequest
from tests.sim.cluster.tcp import Stream
from tests.support.votes import CHAIN, KEY


class Connection:
    """Both ends of one connection: a `ReplicaConnection` for the relay, and a server of one request at a time.

    `observer` is told of each finished request, and `on_change` is called when the connection is first used or ends.
    """

    def __init__(self, links, relay, process, observer, on_change):
        self.name = process.host.name
        self.identity = self.name.encode()
        self._relay = relay
        self._process = process
        self._observer = observer
        self._on_change = on_change
        self._clock = process.host.clock
        self._to_replica = Stream(links, (relay.name, self.name), self._deliver)
        self._to_relay = Stream(links, (self.name, relay.name), self._handle_answer)
        self._queue = deque()
        self._pending = None
        self._last_data_at = self._clock()
        self.since = self._clock()
        self.is_open = True
        self.preferred_replica = ""
        """The replica that the relay tries first, or empty until the relay has sent something."""
        self.complaint = ""

    # ------------------------------------------------------------------------------------------------- the relay's end

    def send(self, message):
        self._to_replica.push(message)

    def hang_up(self, _reason):
        self._to_replica.push(None)

    def _handle_answer(self, message):
        if message is None:
            self._relay.dispatcher.disconnected(self)
        else:
            self._relay.dispatcher.handle_answer(self, message)

    # ----------------------------------------------------------------------------------------------- the replica's end

    @property
    def is_used(self):
        return bool(self.preferred_replica)

    @property
    def is_served(self):
        return self.is_used and not self.complaint

    @property
    def pulse(self):
        if self._pending is not None:
            return None
        # An idle connection in the backlog still has its keepalives acknowledged.
        silence = self._clock() - self._last_data_at if self.is_used else 0.0
        return Pulse(silence, str(self._relay.address), self.since if self.is_served else None, self.is_used)

    def reset(self):
        """Close the socket, as the kernel also does for a process that has died."""
        self._to_relay.push(None)

    def _deliver(self, message):
        self._process.run(partial(self._read, message), self)

    def _read(self, message):
        if message is None:
            self._close()
        elif self.is_open:
            self._last_data_at = self._clock()
            self._queue.append(decode_request(message))
            self._serve_queue()

    def _serve_queue(self):
        while self._queue and self._pending is None:
            request = self._queue.popleft()
            if isinstance(request, PingRequest):
                self._answer_ping(request)
                continue
            self.complaint = "" if request.chain_id == CHAIN else describe_wrong_chain(request.chain_id, CHAIN)
            if isinstance(request, PubKeyRequest):
                self._send_pub_key()
            else:
                self._submit(request)

    def _answer_ping(self, ping):
        is_greeting = not self.is_used
        self.preferred_replica = ping.relay
        if is_greeting:
            self.since = self._clock()
            self._on_change()
        self._write(encode_ping_response())

    def _send_pub_key(self):
        if self.complaint:
            self._on_change()
            self._write(encode_error_response(RequestKind.PUB_KEY, ERROR_CODE, "another chain"))
        else:
            self._write(encode_pub_key_response(KEY.type_name, KEY.pub_key))

    def _submit(self, request):
        self._received_at = self._clock()
        self._pending = PendingRequest(request, self._respond, self._close, node_id=self._relay.node_id)
        self._process.open_key.signer.submit(self._pending)

    def _respond(self, answer):
        pending = self._pending
        self._pending = None
        self._write(encode_answer(pending.request, pending.sign_bytes, answer))
        self._process.later(0.0, partial(self._observer, self._event(pending, answer)))
        self._serve_queue()

    def _event(self, pending, answer):
        seconds = self._clock() - self._received_at
        return sign_event(pending.request, answer, CHAIN, str(self._relay.address), seconds)

    def _write(self, message):
        self._to_relay.push(message, lag=self._process.host.lag)

    def _close(self):
        if not self.is_open:
            return
        self.is_open = False
        self._queue.clear()
        if self._pending is not None:
            self._process.open_key.signer.withdraw(self._pending)
            self._observer(self._event(self._pending, None))
        self.reset()
        self._on_change()
