"""Serve an ASGI application on the signer's event loop.

`uvicorn.Server` is unsuitable for a signer: it always installs signal handlers, cannot limit a connection's lifetime,
and answers `/healthz` with 503 once its connection limit is reached. We therefore accept connections with asyncio and
hand each one to uvicorn's HTTP/1.1 protocol, which we drive only through the standard `asyncio.Protocol` and ASGI
interfaces. That protocol's constructor is undocumented, so pyproject.toml puts an upper bound on uvicorn.

Each connection carries one request. `request.state.since` is the `time.monotonic()` at which it was accepted.
"""

import asyncio
import logging
import socket
import time
from collections.abc import Generator
from contextlib import contextmanager
from email.utils import formatdate
from typing import Final, cast

import uvicorn
import uvicorn.lifespan.off  # Otherwise, the first connection would import this on the event loop.
from starlette.types import ASGIApp, Message, Receive, Scope, Send
from uvicorn.protocols.http.h11_impl import H11Protocol
from uvicorn.server import ServerState

from cmkms.config.model import HostPort

MAX_CONNECTIONS: Final = 32
"""Upper bound on open connections, enough for Prometheus, a load balancer and a few browsers.

A new connection evicts the oldest, so that idle clients can neither exhaust our file descriptors nor make `/healthz`
fail and trigger a restart.
"""

EXCHANGE_SECONDS: Final = 10.0
"""Maximum lifetime of a connection. It matches Prometheus's default scrape timeout."""

MAX_HEADER_BYTES: Final = 16 * 1024
"""Size limit for the request line and headers. A browser with many cookies sends about 8 KiB."""

STOP_GRACE_SECONDS: Final = 0.4
"""How long `stop` waits for open connections before it aborts them."""

_BACKLOG: Final = 2048
"""The kernel's listen backlog. A key server sees bursts of a thousand clients."""

_HEADERS: Final = ((b"cache-control", b"no-store"), (b"x-content-type-options", b"nosniff"), (b"connection", b"close"))


@contextmanager
def while_connected(scope: Scope) -> Generator[None]:
    """Enclose a wait, so that the request is canceled if its connection closes first.

    Only connections are limited in number. Without this, a queue would fill with the requests of departed clients.
    """
    connection: _Connection = scope["state"]["connection"]
    if connection.lost.done():
        raise asyncio.CancelledError
    connection.waiting_request = asyncio.current_task()
    try:
        yield
    finally:
        connection.waiting_request = None


class HttpServer:
    """Serves an application on a listening socket between `start` and `stop`. It installs no signal handlers."""

    def __init__(
        self, app: ASGIApp, max_connections: int = MAX_CONNECTIONS, exchange_seconds: float | None = None
    ) -> None:
        """Initialize the server. `exchange_seconds` overrides the maximum lifetime of a connection."""
        # uvicorn logs a warning for every malformed request, so a port scanner could flood the log.
        logging.getLogger("uvicorn").setLevel(logging.ERROR)
        self._app = app
        self._config = uvicorn.Config(
            self._handle_request,
            interface="asgi3",
            http="h11",
            ws="none",
            lifespan="off",
            log_config=None,
            access_log=False,
            proxy_headers=False,
            h11_max_incomplete_event_size=MAX_HEADER_BYTES,
        )
        self._uvicorn_state = ServerState()
        self._connections = _Connections(max_connections, exchange_seconds or EXCHANGE_SECONDS)
        self._listener: asyncio.Server | None = None

    async def start(self, sock: socket.socket) -> HostPort:
        """Take ownership of a listening socket (see `tcp.listen`), serve on it, and return its address."""
        host, port = sock.getsockname()[:2]
        self._listener = await asyncio.get_running_loop().create_server(self._accept, sock=sock, backlog=_BACKLOG)
        return HostPort(host, port)

    async def stop(self) -> None:
        """Stop listening, and close every connection within `STOP_GRACE_SECONDS`."""
        if self._listener is not None:
            self._listener.close()
            await self._connections.close()

    def _accept(self) -> _Connection:
        # uvicorn copies this dictionary into the scope of each request, as `scope["state"]`.
        state: dict[str, object] = {"since": time.monotonic()}
        http = H11Protocol(config=self._config, server_state=self._uvicorn_state, app_state=state)
        state["connection"] = connection = _Connection(http, self._connections)
        return connection

    async def _handle_request(self, scope: Scope, receive: Receive, send: Send) -> None:
        connection: _Connection = scope["state"]["connection"]

        async def respond(message: Message) -> None:
            if connection.transport.is_closing():
                # After rejecting a malformed body with 400, uvicorn logs a second response as an error. Once it has
                # seen the connection close, it discards the response silently.
                await asyncio.wait({connection.lost})
            if message["type"] == "http.response.start":
                date = (b"date", formatdate(usegmt=True).encode())
                message = {**message, "headers": [date, *_HEADERS, *message.get("headers", ())]}
            await send(message)

        try:
            await self._app(scope, receive, respond)
        except asyncio.CancelledError:
            # A request is canceled by `while_connected` or if it outlasts `stop`. uvicorn would log that as a crash.
            if not connection.lost.done():
                raise


class _Connections:
    """The open connections of one server, bounded in number and lifetime."""

    def __init__(self, limit: int, lifetime_seconds: float) -> None:
        self._limit = limit
        self._lifetime_seconds = lifetime_seconds
        self._deadlines: dict[_Connection, asyncio.TimerHandle] = {}
        """Each connection's deadline timer, oldest first."""

    def add(self, connection: _Connection) -> None:
        loop = asyncio.get_running_loop()
        self._deadlines[connection] = loop.call_later(self._lifetime_seconds, connection.transport.abort)
        if len(self._deadlines) > self._limit:
            oldest = next(iter(self._deadlines))
            self.discard(oldest)
            oldest.transport.abort()

    def discard(self, connection: _Connection) -> None:
        if (deadline := self._deadlines.pop(connection, None)) is not None:
            deadline.cancel()

    async def close(self) -> None:
        """Give responses in flight a grace period, then abort the remaining connections."""
        while self._deadlines:
            await asyncio.wait({connection.lost for connection in self._deadlines}, timeout=STOP_GRACE_SECONDS)
            for connection in tuple(self._deadlines):
                connection.transport.abort()


class _Connection(asyncio.Protocol):
    """Registers itself with `connections` while it is open, and forwards its events to `http`."""

    transport: asyncio.Transport

    def __init__(self, http: asyncio.Protocol, connections: _Connections) -> None:
        self._http = http
        self._connections = connections
        self.lost: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.waiting_request: asyncio.Task[object] | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)
        self._connections.add(self)
        self._http.connection_made(transport)

    def connection_lost(self, exc: Exception | None) -> None:
        self._connections.discard(self)
        self.lost.set_result(None)
        self._http.connection_lost(exc)
        if self.waiting_request is not None:
            self.waiting_request.cancel()
        # The protocol's state refers to this object. In a cycle, its buffers would wait for a full garbage collection.
        del self._http

    def data_received(self, data: bytes) -> None:
        self._http.data_received(data)

    def eof_received(self) -> bool | None:
        return self._http.eof_received()

    def pause_writing(self) -> None:
        self._http.pause_writing()

    def resume_writing(self) -> None:
        self._http.resume_writing()
