"""A session with one peer after the TLS handshake: the hello exchange, ordered messages, heartbeats and teardown.

An invalid message is ignored, but invalid framing closes the connection because nothing after it can be parsed. A
message that triggers a bug is dropped and logged (see `_handle`). Errors inside a guard and all other bugs are passed
to `fatal`, because the event loop would merely log them.

Everything that the peer causes, including its hello and its disconnection, runs in that peer's turns (`turns.py`).
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from statistics import median_low
from typing import Final, Protocol, TypeVar, cast

from cmkms.cluster.peers.frames import FrameReader, with_length
from cmkms.cluster.peers.handshake import SessionDeclinedError, check_hello, check_versions
from cmkms.cluster.peers.journal import LinkState, PeerJournal
from cmkms.cluster.peers.messages import (
    FIRST_OPTIONAL,
    MAX_FRAME_BYTES,
    MAX_HELLO_BYTES,
    Declined,
    DisableGuard,
    Echo,
    Goodbye,
    Hello,
    Message,
    PeerList,
    SignedSequence,
    WatermarkUpdate,
    decode,
    encode,
    versions_of,
)
from cmkms.cluster.peers.tls import proven_key
from cmkms.cluster.peers.turns import Turns
from cmkms.common.binary import PeerProtocolError
from cmkms.common.durations import Durations
from cmkms.common.tcp import kernel_round_trip
from cmkms.core.errors import GuardBugError, PeerError
from cmkms.core.guard.status import GuardPhase

HELLO_SECONDS: Final = 3.0
"""The time allowed from the end of the TLS handshake to a complete hello, which normally takes milliseconds."""
SILENCE_SECONDS: Final = 1.0
"""The minimum silence after which a session ends. A healthy peer sends a message at least every 300 ms."""
MAX_UNSENT_BYTES: Final = 4 * 1024 * 1024
"""Upper bound on the send buffer, enough for three maximum-size messages. A peer that falls further behind is stuck.
"""
MAX_BACKLOG_FRAMES: Final = 16
"""Upper bound on the data that awaits a peer's turn, in maximum-size frames. Only a flood gets this far ahead."""
CLOSE_SECONDS: Final = 0.5
"""How long to wait for the final message to be sent."""

_TYPE_OFFSET: Final = len(with_length(b""))
_TICK_SECONDS: Final = 0.2
_KEEPALIVE_SECONDS: Final = 0.1
"""The idle time after which the next tick sends a heartbeat."""

_MAX_ECHOES: Final = 8
"""Upper bound on unanswered echoes. One is sent on every tick, and earlier releases never respond."""

_Input = TypeVar("_Input")


def until_next(period: float, now: float) -> float:
    """Return the seconds until the next multiple of `period`, so that an idle process's timers all fire together."""
    wait = period - now % period
    return wait if wait > period / 4 else wait + period


class SessionOwner(Protocol):
    """The callbacks that a session needs from its owner."""

    journal: PeerJournal
    patience: float
    """How long a peer may be silent, if that is more than `SILENCE_SECONDS`."""

    def clock(self) -> float:
        """Return monotonic time in seconds, more precisely than the event loop does."""

    def hello(self) -> Hello:
        """Return this replica's hello."""

    def turns_of(self, member: str) -> Turns:
        """Return the scheduler for a member's work, which outlasts its sessions."""

    def member_with(self, key: bytes) -> str | None:
        """Return the member with this public key, or None for a new identity. Raises `PeerError` to reject it."""

    def identify(self, session: Session, member: str, *, signs: bool = False) -> None:
        """Associate the session with a member, or raise `SessionDeclinedError`."""

    def admit(self, session: Session, hello: Hello) -> None:
        """Raise `PeerError` unless the identified member may open this session."""

    def established(self, session: Session, hello: Hello) -> None:
        """Handle the completion of the hello exchange."""

    def received(self, session: Session, message: Message) -> None:
        """Handle a message. Raises `PeerError` if it is invalid."""

    def keep_alive(self, session: Session) -> None:
        """Send a heartbeat."""

    def ended(self, session: Session) -> None:
        """Handle the end of the session. The reason is in `session.why`."""

    def fatal(self, error: BaseException, /) -> None:
        """Terminate the process because of a bug."""


class Session(asyncio.Protocol):
    """The asyncio protocol for one peer connection.

    `member` is the authenticated peer. For a new peer without a fingerprint, it is empty until the hello arrives.
    `called` is the member that we dialed, or empty for an inbound connection.
    """

    def __init__(self, owner: SessionOwner, address: str, *, dialed: bool, called: str = "") -> None:
        self._owner = owner
        self._loop = loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        self._frames = FrameReader(MAX_HELLO_BYTES)
        self._own_hello: Hello | None = None
        self._silent_ticks = 0
        self._is_lost = False
        self._connection_error: Exception | None = None
        self._timer: asyncio.TimerHandle | None = None
        self.address = address
        self.dialed = dialed
        self.called = called
        self.member = ""
        self.key = b""
        self.up = False
        self.was_established = False
        self.why = ""
        """The reason that the session ended, or empty while it is open."""
        self.declined = False
        """Whether the session was declined because the hellos disagree."""
        self.departing = False
        """Whether the peer has sent a `Goodbye`."""
        self.accepts_updates = False
        """Whether the peer supports `WatermarkUpdate`, which is the smallest heartbeat."""
        self.accepts_peer_list = False
        self.received_at = self._last_sent_at = loop.time()
        self._echoes_sent_at = deque[float]()
        self.echoes: Final = Durations()
        self.round_trip: float | None = None
        """The current round-trip time in seconds. Earlier releases do not respond, so it stays None."""
        self.hello_done: asyncio.Future[None] = loop.create_future()
        """Resolves when the hellos have been exchanged or the session ends."""
        self.over: asyncio.Future[None] = loop.create_future()
        """Resolves when the connection is closed and its last message has been handled."""

    # ----------------------------------------------------------------------------------------------- called by the loop

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transports do not subclass `asyncio.Transport`.
        self._transport = stream = cast("asyncio.Transport", transport)
        self._run_callback(self._handle, self._start, stream)

    def data_received(self, data: bytes) -> None:
        if self.why:  # The session has ended.
            return
        self._silent_ticks = 0
        self.received_at = self._loop.time()
        self._frames.feed(data)
        self._work()
        if self._frames.unread > MAX_BACKLOG_FRAMES * self._frames.limit:
            self.end("it sends messages faster than this replica can handle them")

    def pause_writing(self) -> None:
        """End the session of a peer that has stopped reading. This is deferred because `write` is on the stack."""
        self._loop.call_soon(self._run_callback, self.end, "it has stopped reading from the connection")

    def connection_lost(self, exc: Exception | None) -> None:
        """End the session after the messages that have arrived, or when the silence timer expires."""
        self._transport = None
        self._is_lost = True
        self._connection_error = exc
        self._work()

    # ---------------------------------------------------------------------------------------------- called by the owner

    @property
    def kernel_round_trip(self) -> float:
        return kernel_round_trip(self._transport)

    def send(self, message: Message) -> bool:
        """Send a message, or return False if the session has ended. Any exception indicates a bug."""
        return self.write(with_length(encode(message)))

    def write(self, framed: bytes) -> bool:
        """Write a length-prefixed frame, or return False if the session has ended."""
        transport = self._transport
        if self.why or transport is None or transport.is_closing():
            return False
        if framed[_TYPE_OFFSET] < FIRST_OPTIONAL:  # A message that the peer may skip cannot replace a heartbeat.
            self._last_sent_at = self._loop.time()
        transport.write(framed)
        return True

    def end(self, reason: str) -> None:
        """End the session immediately, discarding unsent data. Only the first reason is kept."""
        if self._finish(reason):
            self.abort()

    def end_with(self, last_message: Message, reason: str) -> None:
        self.send(last_message)
        if self._finish(reason) and (transport := self._transport) is not None:
            transport.close()
            self._loop.call_later(CLOSE_SECONDS, transport.abort)

    def abort(self) -> None:
        """Close the connection without waiting for unsent data."""
        if self._transport is not None:
            self._transport.abort()

    # -------------------------------------------------------------------------------------------------------- internals

    def _start(self, transport: asyncio.Transport) -> None:
        transport.set_write_buffer_limits(high=MAX_UNSENT_BYTES)
        timeout_reason = f"no hello within {HELLO_SECONDS:.0f} s"
        self._timer = self._loop.call_later(HELLO_SECONDS, self._run_callback, self.end, timeout_reason)
        self.key = proven_key(transport.get_extra_info("ssl_object"))
        self.member = self._owner.member_with(self.key) or ""
        try:
            if self.called:
                self._owner.identify(self, self.called)
        except SessionDeclinedError as error:
            self._decline(error)
            return
        if self.dialed:
            self._send_hello()

    def _send_hello(self) -> Hello:
        """Send this replica's hello unless it has been sent already, and return it."""
        if self._own_hello is None:
            self._own_hello = self._owner.hello()
            self.send(self._own_hello)
        return self._own_hello

    def _work(self) -> None:
        self._owner.turns_of(self.member).run(self._step, self._loop.call_soon)

    def _step(self) -> bool:
        """Handle the next frame or, after the last one, the loss of the connection. Implements `turns.Step`."""
        unread_before = self._frames.unread
        if unread_before and not self.why:
            self._run_callback(self._handle_next_frame)
        has_consumed_frame = self._frames.unread < unread_before
        if has_consumed_frame:
            return self._is_lost or self._frames.unread > 0
        if self._is_lost:
            if not self.over.done():
                self.over.set_result(None)
            self._run_callback(self.end, self._explain_end(self._connection_error))
        return False

    def _handle_next_frame(self) -> None:
        if (frame := self._frames.next_frame()) is not None:
            self._handle(self._handle_message if self.up else self._handle_hello, frame)

    def _handle(self, handler: Callable[[_Input], None], argument: _Input) -> None:
        """Call a handler. An error drops the message or, before the hellos are exchanged, ends the session.

        A bug inside a guard terminates the process.
        """
        was_up = self.up
        try:
            handler(argument)
        except PeerError as error:
            if not was_up:
                raise
            self._owner.journal.connection(self.member, LinkState.MISUNDERSTOOD, str(error))
        except GuardBugError:
            raise
        except Exception as error:  # noqa: BLE001 - a peer must not be able to crash the process
            self._owner.journal.bug(self.member or self.address, error)
            if not was_up:
                self.end("internal error in cmkms")

    def _handle_message(self, frame: bytes) -> None:
        match message := decode(frame):
            case None:
                pass  # an optional message from a newer release
            case Hello():
                raise PeerProtocolError("received a second hello in the same session")
            case Declined(reason=reason):
                self._handle_declined(reason)
            case Echo(is_response=False):
                self.send(Echo(is_response=True))
            case Echo():
                if self._echoes_sent_at:
                    self.echoes.record(self._owner.clock() - self._echoes_sent_at.popleft())
                    self.round_trip = median_low(self.echoes)
            case _:
                kind = type(message)
                if kind is Goodbye:
                    self.departing = True
                elif kind is WatermarkUpdate:
                    self.accepts_updates = True
                elif kind is PeerList:
                    self.accepts_peer_list = True
                self._owner.received(self, message)

    def _handle_hello(self, frame: bytes) -> None:
        versions = versions_of(frame)
        if versions is None:  # The frame is not a hello.
            self._handle_refusal(decode(frame))
            return
        try:
            hello = self._checked_hello(frame, versions)
        except SessionDeclinedError as error:
            self._decline(error)
        else:
            self._establish(hello)

    def _checked_hello(self, frame: bytes, versions: tuple[int, int]) -> Hello:
        ours = self._own_hello or self._owner.hello()
        # Check before decoding, because another protocol version may use a different layout for the hello.
        check_versions(ours, versions, self.member or f"the replica at {self.address}")
        hello = decode(frame)
        if not isinstance(hello, Hello):
            raise PeerProtocolError("its first message was not a hello")
        if not self.member:
            signs = any(claim.phase is GuardPhase.ARMED for claim in hello.guards)
            self._owner.identify(self, hello.member_id, signs=signs)
        self._owner.admit(self, hello)
        check_hello(ours, hello, self.member)
        return hello

    def _decline(self, error: SessionDeclinedError) -> None:
        self.declined = True
        self.end_with(Declined(str(error)), str(error))

    def _handle_refusal(self, message: Message | None) -> None:
        match message:
            case DisableGuard() | SignedSequence():
                # A replaced process never receives a hello, but it still has to get these messages.
                self._owner.received(self, message)
            case Declined(reason=reason):
                self._handle_declined(reason)
            case _:
                raise PeerProtocolError("its first message was not a hello")

    def _establish(self, hello: Hello) -> None:
        self._send_hello()
        self._stop_timer()
        self._frames.limit = MAX_FRAME_BYTES
        self.up = self.was_established = True
        self._watch_silence()
        self._set_hello_done()
        self._owner.established(self, hello)

    def _handle_declined(self, reason: str) -> None:
        self.declined = True
        self.end(f"{self.member or self.address} declined the session: {reason}")

    def _watch_silence(self) -> None:
        """Send heartbeats, and end the session if the peer has gone silent.

        We count ticks rather than seconds, so that a pause in this process is not mistaken for the peer's silence.
        """
        self._silent_ticks += 1
        limit = max(SILENCE_SECONDS, self._owner.patience)
        if self._silent_ticks * _TICK_SECONDS > limit:
            self.end(f"silent: nothing received for {limit:.1f} s")
            return
        now = self._loop.time()
        if now - self._last_sent_at > _KEEPALIVE_SECONDS:
            self._owner.keep_alive(self)
        if len(self._echoes_sent_at) < _MAX_ECHOES:
            self._echoes_sent_at.append(self._owner.clock())
            self.send(Echo(is_response=False))
        self._timer = self._loop.call_later(until_next(_TICK_SECONDS, now), self._run_callback, self._watch_silence)

    def _finish(self, reason: str) -> bool:
        """Mark the session as ended and tell the owner. Return False if it had already ended."""
        if self.why:
            return False
        self.why = reason
        self.up = False
        self._stop_timer()
        self._set_hello_done()
        self._run_callback(self._owner.ended, self)
        return True

    def _set_hello_done(self) -> None:
        if not self.hello_done.done():
            self.hello_done.set_result(None)

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _explain_end(self, error: Exception | None) -> str:
        if self.departing:
            return "shut down gracefully"
        if not self.was_established:
            return (
                "closed the connection before sending a hello. If this persists, it does not recognize this replica: "
                "compare the output of `cmkms key show` on both. If this is a new host, run `cmkms cluster add LINE` "
                "on a replica that is signing, using the line that `cmkms identity show` prints here"
            )
        if error is None:
            return "closed the connection"
        return f"the connection was lost: {getattr(error, 'strerror', None) or error}"

    def _run_callback(self, callback: Callable[..., None], *args: object) -> None:
        """Run an event loop callback. A `PeerError` ends this session, and any other error terminates the process."""
        try:
            callback(*args)
        except PeerError as error:
            self.end(str(error))
        except Exception as error:  # noqa: BLE001 - the event loop would swallow it
            self.end("internal error in cmkms")
            self._owner.fatal(error)
