"""The privval connection to one node, which feeds bytes to the session and passes requests to a subclass.

The subclasses are a replica's signer (`signer_endpoint.py`) and the relay (`cmkms/nodes/relay/`). Requests are answered
one at a time, in order. An error closes this connection without affecting any other.
"""

import asyncio
import socket
import struct
import time
from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple, Protocol, cast

from msgspec import Struct

from cmkms.common.reports import RejectedBecause
from cmkms.common.tcp import kernel_round_trip, kernel_silence
from cmkms.config.model import Scheme, ValidatorAddress
from cmkms.core.errors import BrokenInvariantError, PeerError
from cmkms.core.votes.names import ChainId
from cmkms.keys.identity import Identity
from cmkms.monitoring.events import ConnectionEvent, ConnectionPhase
from cmkms.monitoring.link_watch import Pulse
from cmkms.monitoring.unhandled import run_callback
from cmkms.nodes.connection_errors import HUNG_UP, ConnectionProblem, ConnectionProblemKind, from_lost_connection
from cmkms.nodes.reply import ERROR_CODE
from cmkms.nodes.request_timing import RequestTiming
from cmkms.privval.errors import HandshakeError, RequestKind, WrongNodeError
from cmkms.privval.messages import (
    COMMON_RESPONSE_BYTES,
    MAX_RESPONSE_BYTES,
    PingRequest,
    Request,
    encode_error_response,
    encode_ping_response,
)
from cmkms.privval.noise import NoiseConnection, peer_id
from cmkms.privval.secret_connection import SecretConnection
from cmkms.privval.session import (
    Event,
    HandshakeDone,
    NotListedByRelay,
    RequestUndecodable,
    SendBytes,
    ValidatorSession,
)
from cmkms.problems.network import RelayRejects

HANDSHAKE_SECONDS: Final = 5.0
"""The time allowed from the node's first byte to its proof of identity. CometBFT allows 5 s per read.

There is no deadline for the first byte, because a node that is using another signer leaves this connection in its
listen backlog.
"""
SILENCE_SECONDS: Final = 15.0
"""The idle time after which a connection is considered dead. An idle node pings every 3.3 s."""
MAX_QUEUED_EVENTS: Final = 8
"""Upper bound on a node's queued requests. A real node sends only one at a time."""
MAX_RELAY_BACKLOG: Final = 1024
"""The same for a relay, which goes on with another replica's responses while this one is slow."""
_MAX_QUEUED_BYTES: Final = 8 * 1024 * 1024
"""Upper bound on the data that arrives while any request is queued."""
_MAX_UNSENT_BYTES: Final = MAX_RESPONSE_BYTES + 64 * 1024
"""Upper bound on the unread responses of a node that is sent large ones, which fits the largest when encrypted."""

_OPTIONS: Final = (
    # Close with RST, because after a FIN the node keeps the dead connection and wastes a 0.1 s retry on it. Set this up
    # front so that it also applies if the process is killed.
    (socket.SO_LINGER, struct.pack("ii", 1, 0), socket.SOL_SOCKET),
    (socket.SO_KEEPALIVE, 1, socket.SOL_SOCKET),
    # Probe every second, which tells a hung node from a dead link, even in a listen backlog, where nothing is read.
    (socket.TCP_KEEPIDLE, 1, socket.IPPROTO_TCP),
    (socket.TCP_KEEPINTVL, 1, socket.IPPROTO_TCP),
    (socket.TCP_KEEPCNT, 9, socket.IPPROTO_TCP),
    (socket.TCP_USER_TIMEOUT, 10_000, socket.IPPROTO_TCP),
    (socket.TCP_NODELAY, 1, socket.IPPROTO_TCP),
)


def set_options(stream: asyncio.Transport) -> None:
    """Configure a TCP connection to close with RST and to detect dead peers."""
    connection = stream.get_extra_info("socket")
    for option, value, level in _OPTIONS:
        connection.setsockopt(level, option, value)


class Moment(NamedTuple):
    """A point in time whose age is unaffected by a step of the wall clock."""

    unix: float
    monotonic: float

    @classmethod
    def now(cls) -> Moment:
        return cls(time.time(), time.monotonic())

    @property
    def age(self) -> float:
        return time.monotonic() - self.monotonic


class ConnectionObserver(Protocol):
    """Receives connection events."""

    def connection(self, event: ConnectionEvent) -> None:
        """Handle a connection event."""


class Connector(Struct, frozen=True):
    """The settings for connections to nodes, and a factory (`connect`) for their protocol objects."""

    chain_id: ChainId
    """The chain ID, used only to label events."""
    observer: ConnectionObserver
    identity_seed: bytes
    """The seed of the identity used for `tcp://` connections."""
    noise: Identity | None
    """The identity used for `noise://` connections, or None if there are none."""
    fatal: Callable[[BaseException], None]
    """Receives unexpected errors. A relay always exits, whereas a replica exits only if the error affects safety."""

    @property
    def relay_entry(self) -> str:
        """The entry in a relay's `replica` setting that admits this identity."""
        return Identity.from_seed(self.identity_seed).public_key.hex()

    def connect(self, address: ValidatorAddress) -> NodeConnection:
        raise NotImplementedError

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.chain_id!r})"


class NodeConnection(asyncio.Protocol):
    """The asyncio protocol for one node connection. `ended` resolves to the reason when it closes.

    A subclass handles requests in `_serve`, responds through `_answer_pending`, and discards the pending request in
    `_drop_pending` if the node disconnects.
    """

    def __init__(self, address: ValidatorAddress, caller: Connector) -> None:
        self.use_address(address)
        self._caller = caller
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        self._session = _session(address, caller)
        self._queued_requests: deque[Request | RequestUndecodable] = deque()
        self._queued_bytes = 0
        self._pending: object = None
        """The request that is awaiting a response, or None."""
        self._received_at = 0.0
        """When data last arrived, by `perf_counter`, or 0 if none has. `_last_data_at` uses the event loop's clock."""
        self._asked_at = 0.0
        """`_received_at` as of the latest request. A relay may send pings while that request is pending."""
        self._timing = RequestTiming(time.time() - time.monotonic())
        self._timer: asyncio.TimerHandle | None = None
        self._last_data_at = 0.0
        self._close_reason: ConnectionProblem | None = None
        self.ended: asyncio.Future[ConnectionProblem] = self._loop.create_future()
        self.state = ConnectionPhase.WAITING
        self.since = Moment.now()
        self.remote_id = ""
        self.requests = 0
        """The number of requests received so far, including pings."""
        self.chain_state = b""
        """The latest chain state that a relay has sent, still encoded."""
        self.relay = ""
        """The replica that the relay tries first, or empty if there is no relay."""
        self.relay_quorum = 0
        self.relay_list = b""
        """The digest of the relay's list, or empty unless there is a relay that follows the membership."""
        self.complaint = ""
        """The reason this node cannot be served (it is asking for another chain), or empty if it can."""

    # ----------------------------------------------------------------------------------------------- called by the loop

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Start the handshake. The node responds once it accepts the connection from its backlog."""
        # uvloop's transports do not subclass `asyncio.Transport`.
        stream = cast("asyncio.Transport", transport)
        self._transport = stream
        if self.address.scheme is not Scheme.UNIX:
            set_options(stream)
        self._start()

    def data_received(self, data: bytes) -> None:
        """Handle received bytes. Any error closes this connection, and a bug is also passed to `fatal`."""
        self._received_at = time.perf_counter()
        self._last_data_at = self._loop.time()
        self._queued_bytes = self._queued_bytes + len(data) if self._queued_requests else 0
        if self.state == ConnectionPhase.WAITING and self.address.scheme is not Scheme.UNIX:
            self._start_handshake_timer()
        try:
            for event in self._session.receive(data):
                if self._close_reason is not None:  # A rejected peer may have sent more than its handshake.
                    break
                self._handle_event(event)
        except WrongNodeError as error:
            self._end(_wrong_id(error.remote_id, self.address))
        except HandshakeError as error:
            self._end(ConnectionProblem(ConnectionProblemKind.PROTOCOL, f"the handshake failed: {error}"))
        except PeerError as error:
            self._end(ConnectionProblem(ConnectionProblemKind.PROTOCOL, str(error)))
        except Exception as error:  # noqa: BLE001 - the event loop would swallow it
            self._end(ConnectionProblem(ConnectionProblemKind.PROTOCOL, "internal error in cmkms"))
            self._caller.fatal(error)

    def pause_writing(self) -> None:
        self._end(
            ConnectionProblem(
                ConnectionProblemKind.NOT_READING, "the node is sending requests but not reading the responses"
            )
        )

    def connection_lost(self, exc: Exception | None) -> None:
        if not self.ended.done():
            self.ended.set_result(self._close_reason or self._explain_end(exc))
        self._stop_timer()
        self._queued_requests.clear()
        if self._pending is not None:
            run_callback(self._caller.fatal, self._drop_pending)

    # ---------------------------------------------------------------------------------------------- called by the owner

    @property
    def round_trip(self) -> float:
        """The estimated round-trip time to the node, in seconds."""
        return max(self.kernel_round_trip, self._timing.round_trip(time.monotonic()))

    @property
    def kernel_round_trip(self) -> float:
        return kernel_round_trip(self._transport)

    @property
    def pulse(self) -> Pulse | None:
        """How long the node has been silent, and since when it has been served.

        It is None while a relay awaits our response, because the relay sends no pings then and its silence means
        nothing.
        """
        if self.relay and self._pending is not None:
            return None
        silence = self._loop.time() - self._last_data_at
        # A node's TCP keepalive acknowledgments also count as a sign of life. A relay's do not, because the kernel
        # sends them even if the relay has hung.
        if not self.relay:
            silence = min(silence, kernel_silence(self._transport))
        is_served = self.state == ConnectionPhase.CONNECTED and not self.complaint
        served_since = self.since.monotonic if is_served else None
        return Pulse(silence, self._name, served_since, bool(self.relay))

    @property
    def node_id(self) -> str | None:
        """The remote ID if it outlasts a restart, as a relay's or a pinned one does, or else None."""
        return self.remote_id if self.relay or self.address.node_id else None

    def use_address(self, address: ValidatorAddress) -> None:
        self.address = address
        self._name = str(address)

    def hang_up(self) -> None:
        """Reset the connection. The node then tries its next signer after 0.1 s, compared with 0.2 s after a FIN."""
        self._end(HUNG_UP)

    # --------------------------------------------------------------------------------------------------- for subclasses

    def _start(self) -> None:
        if greeting := self._session.start():
            self._write(greeting)
        self._set_state(ConnectionPhase.WAITING)

    def _serve(self, request: Request) -> None:
        """Handle any request except a ping, by responding now or by setting `_pending` until a response is ready."""
        raise NotImplementedError

    def _handle_chain_state(self, packed: bytes) -> None:
        """Handle the chain state that a relay sends."""

    def _answer_ping(self, ping: PingRequest) -> bytes:  # noqa: ARG002 - a replica has more to tell a relay
        return encode_ping_response()

    def _drop_pending(self) -> None:
        """Discard `_pending` because the node has disconnected."""
        raise NotImplementedError

    def _answer_pending(self, message: bytes) -> None:
        self._pending = None
        self._send_message(message)

    def _handle_queued(self) -> None:
        while self._queued_requests and self._pending is None:
            self._handle_request(self._queued_requests.popleft())

    # --------------------------------------------------------------------------------------------------------- requests

    def _handle_event(self, event: Event) -> None:
        """Act on one event from the session. A request is handled now, or queued if another is still pending."""
        match event:
            case SendBytes(data=data):
                self._write(data)
                self._timing.responded(time.monotonic())
            case HandshakeDone(remote_id=remote_id):
                self._check_remote_id(remote_id)
            case NotListedByRelay():
                rejection = RelayRejects(self._caller.relay_entry)
                self._end(ConnectionProblem.of(ConnectionProblemKind.NOT_LISTED, rejection))
            case PingRequest(chain_state=state) if state and state != self.chain_state:
                # A relay's ping carries a new chain state. Use it at once, because the pending vote may be waiting for
                # it. Then handle the event again: its state is no longer new, so it counts as an ordinary ping.
                self.chain_state = state
                self._handle_chain_state(state)
                self._handle_event(event)
            case _ if self._pending is None:
                self._handle_request(event)
            case _:
                self._enqueue(event)

    def _enqueue(self, request: Request | RequestUndecodable) -> None:
        limit = MAX_RELAY_BACKLOG if self.relay else MAX_QUEUED_EVENTS
        if len(self._queued_requests) < limit and self._queued_bytes < _MAX_QUEUED_BYTES:
            self._queued_requests.append(request)
        elif self.relay:
            self._end(ConnectionProblem(ConnectionProblemKind.CLOSED, "this replica has fallen far behind the relay"))
        else:
            reason = "it sent many requests at once, but a node sends only one at a time"
            self._end(ConnectionProblem(ConnectionProblemKind.PROTOCOL, reason))

    def _handle_request(self, request: Request | RequestUndecodable) -> None:
        """Respond to a ping or an undecodable request, and pass any other request to the subclass."""
        if self._close_reason is not None:  # The connection is closing.
            return
        self.requests += 1
        # A relay identifies itself in its pings. Note that before reporting the connection, whose observer reads it.
        if isinstance(request, PingRequest):
            self.relay = request.relay
            self.relay_quorum = request.quorum
            self.relay_list = request.list_digest
        if self.state != ConnectionPhase.CONNECTED:
            self._set_connected()
        match request:
            case PingRequest(relay=relay):
                is_relay_greeting = bool(relay) and self.requests == 1
                if is_relay_greeting:
                    self._timing.greeted(time.monotonic())
                self._write(self._session.reply(self._answer_ping(request)))
            case RequestUndecodable(kind=kind, reason=reason):
                self._send_message(encode_error_response(kind, ERROR_CODE, reason))
                is_supported = isinstance(kind, RequestKind)
                self._report_refusal(RejectedBecause.UNDECODABLE.value if is_supported else "unsupported", reason)
            case _:
                self._asked_at = self._received_at
                self._timing.received(request, time.monotonic())
                self._serve(request)

    def _send_message(self, message: bytes) -> None:
        if len(message) > COMMON_RESPONSE_BYTES and self._transport is not None:
            self._transport.set_write_buffer_limits(high=_MAX_UNSENT_BYTES)
        self._write(self._session.reply(message))
        self._timing.responded(time.monotonic())

    def _write(self, data: bytes) -> None:
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(data)

    # ----------------------------------------------------------------------------------------------------------- states

    def _start_handshake_timer(self) -> None:
        self._set_state(ConnectionPhase.HANDSHAKING)
        timeout = ConnectionProblem(
            ConnectionProblemKind.HANDSHAKE_TIMEOUT, f"the handshake did not complete within {HANDSHAKE_SECONDS:.0f} s"
        )
        self._timer = self._loop.call_later(HANDSHAKE_SECONDS, self._end, timeout)

    def _check_remote_id(self, remote_id: str) -> None:
        self._stop_timer()
        self.remote_id = remote_id
        expected = self.address.node_id
        if expected is not None and expected != remote_id:
            self._end(_wrong_id(remote_id, self.address))

    def _set_connected(self) -> None:
        self._last_data_at = self._loop.time()
        self._set_state(ConnectionPhase.CONNECTED)
        self._watch_silence()

    def _watch_silence(self) -> None:
        """Close an established connection that has gone silent. A node that is awaiting a response is not silent."""
        quiet = self._loop.time() - self._last_data_at
        if self._pending is None and quiet >= SILENCE_SECONDS:
            self._end(
                ConnectionProblem(ConnectionProblemKind.SILENT, f"nothing received for {quiet:.0f} s, not even a ping")
            )
            return
        delay = max(1.0, SILENCE_SECONDS - quiet)
        self._timer = self._loop.call_later(delay, self._watch_silence)

    def _set_state(self, state: ConnectionPhase) -> None:
        self.state = state
        self.since = Moment.now()
        event = ConnectionEvent(self._caller.chain_id, self._name, state, remote_id=self.remote_id)
        self._caller.observer.connection(event)

    def _explain_end(self, error: Exception | None) -> ConnectionProblem:
        """Explain why the node's side ended the connection."""
        identity = self._caller.noise
        ended_after_handshake = bool(self.remote_id) and not self.requests
        if self.address.scheme is Scheme.NOISE and identity is not None and ended_after_handshake:
            # With Noise, a node completes the handshake even with a signer that it does not accept, and then hangs up.
            prefix = f"noise://{peer_id(identity.public_key)}@"
            hint = f"; check that the node's priv_validator_laddr starts with {prefix}"
            return ConnectionProblem(ConnectionProblemKind.WRONG_ID, "closed right after the handshake", hint)
        return from_lost_connection(error, has_sent=self._received_at > 0)

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _end(self, problem: ConnectionProblem) -> None:
        """Close this connection. Only the first reason is kept."""
        if self._close_reason is not None:
            return
        self._close_reason = problem
        self._stop_timer()
        if self._transport is not None:
            self._transport.abort()

    def _report_refusal(self, reason: str, detail: str) -> None:
        event = ConnectionEvent(self._caller.chain_id, self._name, self.state, reason, detail)
        self._caller.observer.connection(event)


def _session(address: ValidatorAddress, caller: Connector) -> ValidatorSession:
    match address.scheme:
        case Scheme.UNIX:
            return ValidatorSession()
        case Scheme.NOISE:
            if caller.noise is None or address.node_id is None:
                raise BrokenInvariantError("a noise:// address requires the IDs of both sides")
            return ValidatorSession(NoiseConnection(caller.noise.seed, address.node_id))
        case Scheme.TCP:
            return ValidatorSession(SecretConnection(caller.identity_seed))


def _wrong_id(remote_id: str, address: ValidatorAddress) -> ConnectionProblem:
    reason = f"the node's ID is {remote_id}, but the address specifies {address.node_id}"
    return ConnectionProblem(ConnectionProblemKind.WRONG_ID, reason)
