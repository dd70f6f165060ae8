"""A session with one peer after the TLS handshake: the hello exchange, ordered messages, heartbeats and teardown.

An invalid message is ignored, but invalid framing closes the connection because nothing after it can be parsed. A
message that triggers a bug is dropped and logged (see `_call_handler`). Errors inside a guard and all other bugs are
passed to `fatal`, because the event loop would merely log them.

Everything that the peer causes, including its hello and its disconnection, runs in that peer's turns (`turns.py`).
"""

import asyncio
from collections import deque
from collections.abc import Callable
from statistics import median_low
from typing import Final, Protocol, cast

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

_SESSION_MESSAGES: Final = frozenset({Hello, Declined, Echo, Goodbye})
"""The messages that concern the session itself."""
_MAX_ECHOES: Final = 8
"""Upper bound on unanswered echoes. One is sent on every tick."""


def until_next(period: float, now: float) -> float:
    """Return the seconds until the next multiple of `period`, so that an idle process's timers all fire together.

    A multiple that is at most a quarter of a period away is skipped, so that a timer never fires twice in quick
    succession.
    """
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

    def ended(self, session: Session) -> None:
        """Handle the end of the session. The reason is in `session.end_reason`."""

    def fatal(self, error: BaseException, /) -> None:
        """Terminate the process because of a bug."""


class Session(asyncio.Protocol):
    """The asyncio protocol for one peer connection.

    `member` is the authenticated peer. For a new peer without a fingerprint, it is empty until the hello arrives.
    `dialed_member` is the member that we dialed, or empty for an inbound connection.
    """

    def __init__(self, owner: SessionOwner, address: str, *, dialed: bool, dialed_member: str = "") -> None:
        self._owner = owner
        self._loop = loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        self._frames = FrameReader(MAX_HELLO_BYTES)
        self._sent_hello: Hello | None = None
        """The hello with which we opened the session, if we dialed."""
        self._silent_ticks = 0
        self._is_connection_lost = False
        self._connection_error: Exception | None = None
        self._timer: asyncio.TimerHandle | None = None
        self.address = address
        self.dialed = dialed
        self.dialed_member = dialed_member
        self.member = ""
        self.key = b""
        self.is_established = False
        self.was_established = False
        self.end_reason = ""
        """The reason that the session ended, or empty while it is open."""
        self.declined = False
        """Whether the session was declined because the hellos disagree."""
        self.has_said_goodbye = False
        """Whether the peer has sent a `Goodbye`."""
        self.received_at = self._last_sent_at = loop.time()
        self._echoes_sent_at = deque[float]()
        self.echoes: Final = Durations()
        self.round_trip: float | None = None
        """The current round-trip time in seconds, or None until the first echo returns."""
        self.hello_done: asyncio.Future[None] = loop.create_future()
        """Resolves when the hellos have been exchanged or the session ends."""
        self.over: asyncio.Future[None] = loop.create_future()
        """Resolves when the connection is closed and its last message has been handled."""

    # ----------------------------------------------------------------------------------------------- called by the loop

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transports do not subclass `asyncio.Transport`.
        self._transport = stream = cast("asyncio.Transport", transport)
        self._run_callback(self._call_handler, self._begin_handshake, stream)

    def data_received(self, data: bytes) -> None:
        if self.end_reason:
            return
        self._silent_ticks = 0
        self.received_at = self._loop.time()
        self._frames.feed(data)
        self._schedule_work()
        if self._frames.unread > MAX_BACKLOG_FRAMES * self._frames.limit:
            self.end("it sends messages faster than this replica can handle them")

    def pause_writing(self) -> None:
        """End the session of a peer that has stopped reading. This is deferred because `write` is on the stack."""
        self._loop.call_soon(self._run_callback, self.end, "it has stopped reading from the connection")

    def connection_lost(self, exc: Exception | None) -> None:
        """End the session after the messages that have arrived, or when the silence timer expires."""
        self._transport = None
        self._is_connection_lost = True
        self._connection_error = exc
        self._schedule_work()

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
        if self.end_reason or transport is None or transport.is_closing():
            return False
        # An optional message, such as an echo, may not reach the peer's replica, so it does not postpone the heartbeat.
        if framed[_TYPE_OFFSET] < FIRST_OPTIONAL:
            self._last_sent_at = self._loop.time()
        transport.write(framed)
        return True

    def end(self, reason: str) -> None:
        """End the session immediately, discarding unsent data. Only the first reason is kept."""
        if self._mark_ended(reason):
            self.abort()

    def end_with(self, last_message: Message, reason: str) -> None:
        """Send a last message and end the session, allowing `CLOSE_SECONDS` for the message to leave."""
        self.send(last_message)
        was_open = self._mark_ended(reason)
        transport = self._transport
        if was_open and transport is not None:
            transport.close()
            self._loop.call_later(CLOSE_SECONDS, transport.abort)

    def abort(self) -> None:
        """Close the connection without waiting for unsent data."""
        if self._transport is not None:
            self._transport.abort()

    # ---------------------------------------------------------------------------------------------------- the handshake

    def _begin_handshake(self, transport: asyncio.Transport) -> None:
        """Identify the peer from its TLS certificate, start the hello timeout and, if we dialed, send our hello."""
        transport.set_write_buffer_limits(high=MAX_UNSENT_BYTES)
        timeout_reason = f"no hello within {HELLO_SECONDS:.0f} s"
        self._timer = self._loop.call_later(HELLO_SECONDS, self._run_callback, self.end, timeout_reason)
        self.key = proven_key(transport.get_extra_info("ssl_object"))
        self.member = self._owner.member_with(self.key) or ""  # The owner of a new key is not known yet.
        if self.dialed_member:  # Check that the member that we dialed is the one that responded.
            self._owner.identify(self, self.dialed_member)
        if self.dialed:
            self._sent_hello = self._owner.hello()
            self.send(self._sent_hello)

    def _finish_handshake(self, frame: bytes) -> None:
        """Establish the session if this frame is the hello of a peer that may open it. Raises `PeerError`."""
        versions = versions_of(frame)
        if versions is None:
            self._handle_rejection(decode(frame))
            return

        # Compare the versions before decoding, because another version may use a different layout for the hello.
        ours = self._sent_hello or self._owner.hello()
        check_versions(ours, versions, self.member or f"the replica at {self.address}")
        theirs = decode(frame)
        if not isinstance(theirs, Hello):
            raise PeerProtocolError("its first message was not a hello")

        # Find out which member it is, and whether that conflicts with another session or with our peer list.
        if not self.member:
            has_active_guard = any(report.phase is GuardPhase.ARMED for report in theirs.guards)
            self._owner.identify(self, theirs.member_id, signs=has_active_guard)
        self._owner.admit(self, theirs)
        check_hello(ours, theirs, self.member)

        # Only an admitted caller gets our hello, and may send full-size messages.
        if not self.dialed:
            self.send(ours)
        self._frames.limit = MAX_FRAME_BYTES
        self._stop_timer()
        self.is_established = True
        self.was_established = True
        self._tick()
        self._set_hello_done()
        self._owner.established(self, theirs)

    def _handle_rejection(self, message: Message | None) -> None:
        """Handle what a peer sends instead of a hello when it rejects this replica."""
        match message:
            case DisableGuard() | SignedSequence():
                # A peer that takes this process for a duplicate sends these to warn it, and then declines the session.
                self._owner.received(self, message)
            case Declined(reason=reason):
                self._handle_declined(reason)
            case _:
                raise PeerProtocolError("its first message was not a hello")

    # -------------------------------------------------------------------------------------------------------- internals

    def _schedule_work(self) -> None:
        self._owner.turns_of(self.member).run(self._handle_next_event, self._loop.call_soon)

    def _handle_next_event(self) -> bool:
        """Handle the next frame or, after the last one, the loss of the connection. Return True if more may remain."""
        try:
            frame = None if self.end_reason else self._frames.next_frame()
            if frame is not None:
                self._call_handler(self._handle_message if self.is_established else self._finish_handshake, frame)
                return self._is_connection_lost or self._frames.unread > 0
        except Exception as error:  # noqa: BLE001 - the event loop would swallow it
            self._fail(error)
        if self._is_connection_lost:
            if not self.over.done():
                self.over.set_result(None)
            self._run_callback(self.end, self._explain_end(self._connection_error))
        return False

    def _call_handler[Input](self, handler: Callable[[Input], None], argument: Input) -> None:
        """Call a handler. An error drops the message or, before the hellos are exchanged, ends the session.

        The peer is told why a session is declined. A bug inside a guard terminates the process.
        """
        was_established = self.is_established
        try:
            handler(argument)
        except SessionDeclinedError as error:
            self.declined = True
            self.end_with(Declined(str(error)), str(error))
        except PeerError as error:
            if not was_established:
                raise
            self._owner.journal.connection(self.member, LinkState.MISUNDERSTOOD, str(error))
        except GuardBugError:
            raise
        except Exception as error:  # noqa: BLE001 - a peer must not be able to crash the process
            self._owner.journal.bug(self.member or self.address, error)
            if not was_established:
                self.end("internal error in cmkms")

    def _handle_message(self, frame: bytes) -> None:
        message = decode(frame)
        if type(message) in _SESSION_MESSAGES:
            self._handle_session_message(message)
        elif message is not None:  # None stands for an optional message that we do not know.
            self._owner.received(self, message)

    def _handle_session_message(self, message: Message | None) -> None:
        match message:
            case Hello():
                raise PeerProtocolError("received a second hello in the same session")
            case Declined(reason=reason):
                self._handle_declined(reason)
            case Echo(is_response=False):
                self.send(Echo(is_response=True))
            case Echo():
                self._record_round_trip()
            case Goodbye():
                self.has_said_goodbye = True
                self._owner.received(self, message)

    def _record_round_trip(self) -> None:
        """Time an echo response against the oldest unanswered request, since responses arrive in order."""
        if self._echoes_sent_at:
            self.echoes.record(self._owner.clock() - self._echoes_sent_at.popleft())
            self.round_trip = median_low(self.echoes)

    def _handle_declined(self, reason: str) -> None:
        self.declined = True
        self.end(f"{self.member or self.address} declined the session: {reason}")

    def _tick(self) -> None:
        """End the session if the peer has gone silent, or else send an echo and any heartbeat that is due.

        This runs every `_TICK_SECONDS`. We count ticks rather than seconds, so that a pause in this process is not
        mistaken for the peer's silence.
        """
        self._silent_ticks += 1
        max_silence = max(SILENCE_SECONDS, self._owner.patience)
        if self._silent_ticks * _TICK_SECONDS > max_silence:
            self.end(f"silent: nothing received for {max_silence:.1f} s")
            return
        now = self._loop.time()
        if now - self._last_sent_at > _KEEPALIVE_SECONDS:
            self.send(WatermarkUpdate())
        if len(self._echoes_sent_at) < _MAX_ECHOES:
            self._echoes_sent_at.append(self._owner.clock())
            self.send(Echo(is_response=False))
        self._timer = self._loop.call_later(until_next(_TICK_SECONDS, now), self._run_callback, self._tick)

    def _mark_ended(self, reason: str) -> bool:
        """Mark the session as ended and tell the owner. Return False if it had already ended."""
        if self.end_reason:
            return False
        self.end_reason = reason
        self.is_established = False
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
        """Explain why the peer's side closed the connection."""
        if self.has_said_goodbye:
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
        try:
            callback(*args)
        except Exception as error:  # noqa: BLE001 - the event loop would swallow it
            self._fail(error)

    def _fail(self, error: Exception) -> None:
        """End this session. Any error but a `PeerError` also terminates the process."""
        if isinstance(error, PeerError):
            self.end(str(error))
        else:
            self.end("internal error in cmkms")
            self._owner.fatal(error)
