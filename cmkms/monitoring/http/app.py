"""The HTTP application that replicas and relays share: liveness checks, error responses and throttling.

All routes are read-only, and no response contains a secret.
"""

import asyncio
import re
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Final

from fastapi import Depends, FastAPI, Request, Response
from fastapi.responses import JSONResponse, PlainTextResponse
from starlette.exceptions import HTTPException

from cmkms.common.report_queue import ReportQueue
from cmkms.common.steps import Steps, as_steps
from cmkms.config.model import HostPort

REST_RATIO: Final = 4.0
"""Pause after each response, as a multiple of the time it took to render.

A page that takes 1 ms delays the next by 4 ms, so pages use at most a fifth of the event loop. Without this rate
limiting, thirty clients polling `/metrics` in a tight loop would delay every signature by 0.2 s.
"""

Handler = Callable[[Request], Response | Steps[Response]]
"""Renders a response without blocking, and in steps if that can take long."""


def serve_pages(address: HostPort, pages: Mapping[str, Handler]) -> FastAPI:
    """Create an application that serves `/healthz`, `/livez` and `pages`. Pages are rendered one at a time."""
    app = FastAPI(openapi_url=None, redirect_slashes=False, dependencies=[Depends(_host_check(address))])
    get = partial(app.api_route, methods=["GET", "HEAD"])
    queue = ReportQueue[Response](REST_RATIO)

    @get("/healthz")
    @get("/livez")
    async def healthz() -> Response:
        # A response proves that the event loop, which also signs, is alive. This route bypasses the queue.
        return PlainTextResponse("ok")

    def add(path: str, handler: Handler) -> None:
        @get(path)
        async def page(request: Request) -> Response:
            name = (path, request.scope["query_string"])
            response = await queue.build(name, _render(handler, request), partial(_has_disconnected, request))
            return response or Response()

    for path, handler in pages.items():
        add(path, handler)

    @app.exception_handler(HTTPException)
    async def refuse(_request: Request, error: HTTPException) -> Response:
        return JSONResponse({"error": error.detail}, error.status_code, error.headers)

    return app


async def _has_disconnected(request: Request) -> bool:
    """Do what `Request.is_disconnected` does, but without importing anyio's backend on the event loop."""
    try:
        async with asyncio.timeout(0):
            message = await request.receive()
    except TimeoutError:
        return False
    return bool(message["type"] == "http.disconnect")


def _render(handler: Handler, request: Request) -> Steps[Response]:
    """Call the handler as part of the first step, so that its time is counted."""
    return (yield from as_steps(handler(request)))


def _host_check(address: HostPort) -> Callable[[Request], Awaitable[None]]:
    """Return a Host header check that protects a loopback listener from DNS rebinding through a browser."""
    hosts = {"localhost", "127.0.0.1", "::1", address.host.lower()}

    async def check(request: Request) -> None:
        host = re.sub(r":\d*$", "", request.headers.get("host", "")).strip("[]").lower()
        # HTTP/1.0 probes may omit the Host header, but browsers never do.
        if address.is_loopback and host not in hosts and "host" in request.headers:
            raise HTTPException(403, "this page is available only on this host; open it as localhost or 127.0.0.1")

    return check
