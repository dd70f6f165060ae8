"""Accepts connections, and takes each through its TLS handshake and hello.

Until its hello, a caller is unknown: its time is limited, and a new caller replaces the oldest one. So callers that
never finish cannot lock a replica out.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Callable
from typing import Final

from msgspec import Struct

from cmkms.cluster.peers.session import Session
from cmkms.cluster.peers.sockets import HANDSHAKE_SECONDS, LOOP_HANDSHAKE_SECONDS, SHUTDOWN_SECONDS, accept_options

MAX_UNKNOWN_CALLERS: Final = 16
"""Callers without a hello. A replica is one of them for milliseconds."""

_EXHAUSTED_SECONDS: Final = 0.1
"""Pause before the next accept when the process has no file descriptor left."""


class ListenerCallbacks(Struct, frozen=True):
    """What the listener calls: for a TLS context, for a caller's session, and to report.

    `turned_away` gets the caller's IP address, the reason, and the TLS error if there was one.
    """

    context: Callable[[], ssl.SSLContext]
    session: Callable[[str], Session]
    turned_away: Callable[[str, str, ssl.SSLError | None], None]
    fatal: Callable[[BaseException], None]


class _UnknownCaller(Struct):
    """A caller without a hello. `session` is None until TLS is done."""

    sock: socket.socket
    host: str
    session: Session | None = None


class Listener:
    """Owns one listening socket until `close`."""

    def __init__(self, sock: socket.socket, callbacks: ListenerCallbacks) -> None:
        self._loop = asyncio.get_running_loop()
        self.sock: Final = sock
        self._callbacks = callbacks
        self._unknown: dict[asyncio.Task[None], _UnknownCaller] = {}
        self._pause: asyncio.TimerHandle | None = None
        self._loop.add_reader(sock.fileno(), self._ready)

    @property
    def port(self) -> int:
        port: int = self.sock.getsockname()[1]
        return port

    def close(self) -> None:
        """Stop listening, and drop every caller without a hello."""
        if self._pause is not None:
            self._pause.cancel()
        self._loop.remove_reader(self.sock.fileno())
        self.sock.close()
        for task in list(self._unknown):
            task.cancel()

    def _ready(self) -> None:
        try:
            self._accept()
        except Exception as error:  # noqa: BLE001 - the event loop would swallow a bug
            self._callbacks.fatal(error)

    def _accept(self) -> None:
        try:
            sock, address = self.sock.accept()
        except (BlockingIOError, InterruptedError, ConnectionError):
            return
        except OSError:
            reader = self.sock.fileno()
            self._loop.remove_reader(reader)
            self._pause = self._loop.call_later(_EXHAUSTED_SECONDS, self._loop.add_reader, reader, self._ready)
            return
        if len(self._unknown) >= MAX_UNKNOWN_CALLERS:
            self._replace_oldest(next(iter(self._unknown)))
        caller = _UnknownCaller(sock, str(address[0]).removeprefix("::ffff:"))
        task = self._loop.create_task(self._admit(caller))
        self._unknown[task] = caller
        task.add_done_callback(lambda done: self._finished(done, caller))

    def _replace_oldest(self, oldest: asyncio.Task[None]) -> None:
        oldest.cancel()
        why = f"more than {MAX_UNKNOWN_CALLERS} callers without a hello"
        self._callbacks.turned_away(self._unknown.pop(oldest).host, why, None)

    async def _admit(self, caller: _UnknownCaller) -> None:
        try:
            accept_options(caller.sock)
            caller.session = await self._shake_hands(caller)
            await caller.session.settled
        except TimeoutError:
            self._callbacks.turned_away(caller.host, f"no TLS handshake within {HANDSHAKE_SECONDS:.0f} s", None)
        except ssl.SSLError as error:
            self._callbacks.turned_away(caller.host, "", error)
        except OSError:
            # It hung up, as a peer does that only checks whether the port is open.
            pass

    async def _shake_hands(self, caller: _UnknownCaller) -> Session:
        # Not the return value: uvloop wraps the protocol.
        session = self._callbacks.session(caller.host)
        async with asyncio.timeout(HANDSHAKE_SECONDS):
            await self._loop.connect_accepted_socket(
                lambda: session,
                caller.sock,
                ssl=self._callbacks.context(),
                ssl_handshake_timeout=LOOP_HANDSHAKE_SECONDS,
                ssl_shutdown_timeout=SHUTDOWN_SECONDS,
            )
        return session

    def _finished(self, task: asyncio.Task[None], caller: _UnknownCaller) -> None:
        self._unknown.pop(task, None)
        if caller.session is None:
            caller.sock.close()
        elif task.cancelled() and not caller.session.up:
            caller.session.end("it sent no hello, and a new caller needs its place")
        if not task.cancelled() and (error := task.exception()) is not None:
            self._callbacks.fatal(error)
