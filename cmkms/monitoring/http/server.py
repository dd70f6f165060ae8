"""Runs an application with uvicorn on the event loop that signs.

It handles no signals and never ends the process. Each connection has one request, and clients can only hold a limited
number of connections for some seconds.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
import time
from collections.abc import Generator
from email.utils import formatdate
from typing import Final, cast

import uvicorn
from starlette.types import ASGIApp
from uvicorn.protocols.http.h11_impl import H11Protocol

from cmkms.config.model import HostPort

MAX_CONNECTIONS: Final = 32
"""Enough for Prometheus, a load balancer and a few people. A new connection closes the oldest, so that idle connections
cannot use up the file descriptors, or make `/healthz` fail and cause a restart. uvicorn's own limit would answer
`/healthz` with 503."""

EXCHANGE_SECONDS: Final = 10.0
"""The longest life of a connection. Prometheus also waits 10 s."""

MAX_HEADER_BYTES: Final = 16 * 1024
"""Request line and headers. A browser with many cookies sends about 8 KiB."""

STOP_GRACE_SECONDS: Final = 0.4
"""uvicorn pauses for 0.1 s while it stops. Answers that a client has not read by then are lost."""

_HEADERS: Final = [("cache-control", "no-store"), ("x-content-type-options", "nosniff"), ("connection", "close")]


class HttpServer:
    """Serves an application on a listening socket, from `start` to `stop`."""

    def __init__(
        self, app: ASGIApp, max_connections: int = MAX_CONNECTIONS, exchange_seconds: float | None = None
    ) -> None:
        """`exchange_seconds`: the longest life of a connection."""
        # uvicorn logs a warning for each connection of a port scanner. Only errors in answers matter.
        logging.getLogger("uvicorn").setLevel(logging.ERROR)
        limits = {"max_connections": max_connections, "seconds": exchange_seconds or EXCHANGE_SECONDS}
        self._server = _Server(
            uvicorn.Config(
                app,
                http=type("_Connection", (_Connection,), limits),
                ws="none",
                lifespan="off",
                log_config=None,
                access_log=False,
                server_header=False,
                proxy_headers=False,
                headers=_HEADERS,
                h11_max_incomplete_event_size=MAX_HEADER_BYTES,
            )
        )
        self._task: asyncio.Task[None] | None = None

    async def start(self, sock: socket.socket) -> HostPort:
        """Serve on a listening socket (`tcp.listen`), and return its address. The server closes the socket."""
        host, port = sock.getsockname()[:2]
        self._task = asyncio.create_task(self._server.serve(sockets=[sock]), name="http")
        return HostPort(host, port)

    async def stop(self) -> None:
        """Stop listening, and close every connection within 0.6 s."""
        if self._task is None:
            return
        self._server.stopping.set()
        await asyncio.wait({self._task}, timeout=STOP_GRACE_SECONDS)
        self._server.force_exit = True
        for connection in list(self._server.server_state.connections):
            connection.transport.abort()
        await asyncio.wait({self._task})


class _Server(uvicorn.Server):
    def __init__(self, config: uvicorn.Config) -> None:
        super().__init__(config)
        self.stopping = asyncio.Event()

    async def main_loop(self) -> None:
        """Wait until `stop`. uvicorn's loop wakes ten times a second for a clock that is not used here."""
        await self.stopping.wait()

    @contextlib.contextmanager
    def capture_signals(self) -> Generator[None]:
        # The replica handles SIGTERM, because it hands over first.
        yield


class _Connection(H11Protocol):
    """A connection with a limited life. A new connection can close it."""

    max_connections: int
    seconds: float

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override] # as H11Protocol does
        super().connection_made(transport)
        date = formatdate(usegmt=True).encode()
        self.server_state.default_headers = [(b"date", date), *self.config.encoded_headers]
        self.deadline = self.loop.call_later(self.seconds, transport.abort)
        self.app_state = {"since": time.monotonic()}  # `request.state.since`, to refuse old requests under load
        connections = cast("set[_Connection]", self.connections)
        if len(connections) > self.max_connections:
            oldest = min(connections, key=lambda connection: connection.deadline.when())
            connections.discard(oldest)
            oldest.transport.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        self.deadline.cancel()
        super().connection_lost(exc)

    def send_400_response(self, msg: str) -> None:
        # Without this, the handler would try to answer, too, and fill the log with stack traces.
        if self.cycle is not None:
            self.cycle.disconnected = True
        super().send_400_response(msg)
