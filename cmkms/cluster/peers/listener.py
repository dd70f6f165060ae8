"""Accept peer connections and take each one through the TLS handshake and the hello.

A caller is unidentified until it has sent its hello. Such callers have a time limit, and when there are too many the
oldest is evicted, so stalled connections cannot lock out a real replica.
"""

import asyncio
import socket
import ssl
from collections.abc import Callable
from typing import Final

from msgspec import Struct

from cmkms.cluster.peers.session import Session
from cmkms.cluster.peers.sockets import HANDSHAKE_SECONDS, LOOP_HANDSHAKE_SECONDS, SHUTDOWN_SECONDS, set_options
from cmkms.common.tcp import given_to_loop
from cmkms.monitoring.unhandled import begin_job, run_callback

MAX_UNKNOWN_CALLERS: Final = 16
"""Upper bound on callers that have not sent a hello. A real replica needs only milliseconds."""

_EXHAUSTED_SECONDS: Final = 0.1
"""How long to pause accepting when the process has run out of file descriptors."""


class _UnknownCaller(Struct):
    """A caller that has not sent a hello. `session` is None until the TLS handshake completes."""

    sock: socket.socket
    host: str
    session: Session | None = None


class Listener:
    """Owns a listening socket until `close` is called.

    `on_rejected` receives the caller's IP address and either a reason or the TLS error.
    """

    def __init__(
        self,
        sock: socket.socket,
        tls_context: Callable[[], ssl.SSLContext],
        new_session: Callable[[str], Session],
        on_rejected: Callable[[str, str | ssl.SSLError], None],
        fatal: Callable[[BaseException], None],
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self.sock: Final = sock
        self._tls_context = tls_context
        self._new_session = new_session
        self._on_rejected = on_rejected
        self._fatal = fatal
        self._unknown_callers: dict[asyncio.Task[None], _UnknownCaller] = {}
        self._resume_timer: asyncio.TimerHandle | None = None
        self._start_accepting()

    def close(self) -> None:
        """Stop listening and drop every caller that has not sent a hello."""
        if self._resume_timer is not None:
            self._resume_timer.cancel()
        self._loop.remove_reader(self.sock.fileno())
        self.sock.close()
        for task in list(self._unknown_callers):
            task.cancel()

    def _start_accepting(self) -> None:
        self._loop.add_reader(self.sock.fileno(), run_callback, self._fatal, self._accept)

    def _accept(self) -> None:
        try:
            sock, address = self.sock.accept()
        except BlockingIOError, InterruptedError, ConnectionError:
            return
        except OSError:  # Probably out of file descriptors. The socket stays readable, so pause instead of spinning.
            self._loop.remove_reader(self.sock.fileno())
            self._resume_timer = self._loop.call_later(_EXHAUSTED_SECONDS, self._start_accepting)
            return
        if len(self._unknown_callers) >= MAX_UNKNOWN_CALLERS:
            self._evict_oldest_caller()
        host = str(address[0]).removeprefix("::ffff:")  # A dual-stack socket reports IPv4 addresses with this prefix.
        caller = _UnknownCaller(sock, host)
        task = begin_job(self._admit(caller), self._fatal)
        self._unknown_callers[task] = caller
        task.add_done_callback(lambda done: self._clean_up_caller(done, caller))

    def _evict_oldest_caller(self) -> None:
        oldest = next(iter(self._unknown_callers))
        oldest.cancel()
        reason = f"more than {MAX_UNKNOWN_CALLERS} connections have not sent a hello"
        self._on_rejected(self._unknown_callers.pop(oldest).host, reason)

    async def _admit(self, caller: _UnknownCaller) -> None:
        try:
            set_options(caller.sock)
            caller.session = await self._tls_handshake(caller)
            await caller.session.hello_done
        except TimeoutError:
            self._on_rejected(caller.host, f"no TLS handshake within {HANDSHAKE_SECONDS:.0f} s")
        except ssl.SSLError as error:
            self._on_rejected(caller.host, error)
        except OSError:
            # The caller hung up, as a peer does when it is only probing the port.
            pass

    async def _tls_handshake(self, caller: _UnknownCaller) -> Session:
        # Keep our own reference instead of using the return value, because uvloop wraps the protocol.
        session = self._new_session(caller.host)
        context = self._tls_context()
        with given_to_loop(caller.sock):
            async with asyncio.timeout(HANDSHAKE_SECONDS):
                await self._loop.connect_accepted_socket(
                    lambda: session,
                    caller.sock,
                    ssl=context,
                    ssl_handshake_timeout=LOOP_HANDSHAKE_SECONDS,
                    ssl_shutdown_timeout=SHUTDOWN_SECONDS,
                )
        return session

    def _clean_up_caller(self, task: asyncio.Task[None], caller: _UnknownCaller) -> None:
        """Stop tracking a caller. Close its connection if TLS failed or it was evicted before sending a hello."""
        self._unknown_callers.pop(task, None)
        if caller.session is None:
            caller.sock.close()
        elif task.cancelled() and not caller.session.is_established:
            caller.session.end("it sent no hello and was evicted to make room for a new connection")
