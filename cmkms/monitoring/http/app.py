"""The HTTP routes of a replica or relay. No request changes anything, and no answer contains a secret."""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Final

from fastapi import Depends, FastAPI, Request, Response
from fastapi.responses import HTMLResponse, JSONResponse, PlainTextResponse
from prometheus_client import CONTENT_TYPE_PLAIN_0_0_4
from starlette.exceptions import HTTPException

from cmkms.config.model import HostPort
from cmkms.core.errors import OperatorError
from cmkms.monitoring.history import History
from cmkms.monitoring.http.page import Page
from cmkms.monitoring.metrics import Metrics
from cmkms.monitoring.recent_requests import RecentRequests
from cmkms.monitoring.status import NodeStatus, status_json

REST_RATIO: Final = 4.0
"""After a page that took 1 ms, the next one waits 4 ms, so pages use a fifth of the event loop at most. Without this,
thirty clients that request `/metrics` without a pause would delay every signature by 0.2 s."""

Handler = Callable[[Request], Response]
"""Makes a page, without blocking."""


def create_app(
    snapshot: Callable[[], NodeStatus], metrics: Metrics, recent: RecentRequests, history: History, address: HostPort
) -> FastAPI:
    """Make a replica's application. `snapshot` returns the present status; `address`: its own address."""
    # The page is loaded now, because an upgrade may replace the package while the replica runs.
    page = Page(recent, history)

    def status_of(request: Request) -> NodeStatus:
        try:
            return snapshot().only(request.query_params.get("chain"))
        except OperatorError as error:
            raise HTTPException(404, str(error)) from None

    def readyz(request: Request) -> Response:
        # For load balancers, and with `?all` for rolling restarts. It must never cause a restart.
        status = status_of(request)
        obstacles = status.obstacles() + (status.missing() if "all" in request.query_params else [])
        return PlainTextResponse("\n".join(obstacles) or "ok", 503 if obstacles else 200)

    return serve_pages(
        address,
        {
            "/": lambda request: HTMLResponse(page.render(status_of(request)), headers=page.headers),
            "/readyz": readyz,
            "/status": lambda request: Response(status_json(status_of(request)), media_type="application/json"),
            "/metrics": lambda _: Response(metrics.expose(snapshot()), media_type=CONTENT_TYPE_PLAIN_0_0_4),
        },
    )


def serve_pages(address: HostPort, pages: Mapping[str, Handler]) -> FastAPI:
    """Make an application with `/healthz` and these pages. The event loop makes one page after the other."""
    app = FastAPI(openapi_url=None, redirect_slashes=False, dependencies=[Depends(_host_check(address))])
    get = partial(app.api_route, methods=["GET", "HEAD"])
    throttle = _Throttle()

    @get("/healthz")
    @get("/livez")
    async def healthz() -> Response:
        # The answer shows that the event loop works, which also signs. It does not wait for other pages.
        return PlainTextResponse("ok")

    def add(path: str, handler: Handler) -> None:
        @get(path)
        async def page(request: Request) -> Response:
            return await throttle(request, handler)

    for path, handler in pages.items():
        add(path, handler)
    *others, last = sorted(["/healthz", "/livez", *pages])

    @app.exception_handler(404)
    async def not_found(request: Request, error: HTTPException) -> Response:
        if request.scope["path"] in pages:
            return JSONResponse({"error": error.detail}, 404)
        return JSONResponse({"error": f"no such path; there are {', '.join(others)} and {last}"}, 404)

    @app.exception_handler(HTTPException)
    async def refuse(_request: Request, error: HTTPException) -> Response:
        return JSONResponse({"error": error.detail}, error.status_code, error.headers)

    return app


class _Throttle:
    """Limits the share of the event loop that pages use."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()

    async def __call__(self, request: Request, handler: Handler) -> Response:
        """Make the page in turn, unless the client has disconnected."""
        await self._lock.acquire()
        begun = time.perf_counter()
        try:
            return Response() if await request.is_disconnected() else handler(request)
        finally:
            rest = REST_RATIO * (time.perf_counter() - begun)
            asyncio.get_running_loop().call_later(rest, self._lock.release)


def _host_check(address: HostPort) -> Callable[[Request], Awaitable[None]]:
    """Prevent web pages in the operator's browser from reading a signer on loopback by DNS rebinding."""
    hosts = {"localhost", "127.0.0.1", "::1", address.host.lower()}

    async def check(request: Request) -> None:
        host = re.sub(r":\d*$", "", request.headers.get("host", "")).strip("[]").lower()
        # Probes with HTTP/1.0 send no host. Browsers always do.
        if address.is_loopback and host not in hosts and "host" in request.headers:
            raise HTTPException(403, "this page is for this machine only: open it as localhost or 127.0.0.1")

    return check
