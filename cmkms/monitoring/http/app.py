"""The HTTP application that replicas and relays share: liveness checks, error responses and throttling.

All routes are read-only, and no response contains a secret.
"""

import re
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import JSONResponse, PlainTextResponse, Response

from cmkms.common.report_queue import ReportQueue
from cmkms.common.steps import Steps, as_steps
from cmkms.config.model import HostPort
from cmkms.monitoring.http.server import while_connected

REST_RATIO: Final = 4.0
"""Pause after each response, as a multiple of the time it took to render.

A page that takes 1 ms delays the next by 4 ms, so pages use at most a fifth of the event loop. Without this rate
limiting, thirty clients polling `/metrics` in a tight loop would delay every signature by 0.2 s.
"""

Handler = Callable[[Request], Response | Steps[Response]]
"""Renders a response without blocking, and in steps if that can take long."""


def serve_pages[App: Starlette](app: App, address: HostPort, pages: Mapping[str, Handler]) -> App:
    """Have `app` serve `/healthz`, `/livez` and `pages`, and return it. Pages are rendered one at a time."""
    queue = ReportQueue[Response](REST_RATIO)

    async def healthz(request: Request) -> Response:
        _check_host(address, request)
        # A response proves that the event loop, which also signs, is alive. This route bypasses the queue.
        return PlainTextResponse("ok")

    async def page(path: str, request: Request) -> Response:
        _check_host(address, request)
        name = (path, request.scope["query_string"])
        with while_connected(request.scope):
            return await queue.build(name, _render(pages[path], request))

    async def refuse(_request: Request, error: Any) -> Response:
        return JSONResponse({"error": error.detail}, error.status_code, error.headers)

    app.router.redirect_slashes = False
    app.add_route("/healthz", healthz)
    app.add_route("/livez", healthz)
    for path in pages:
        app.add_route(path, partial(page, path), name=path)
    app.add_exception_handler(HTTPException, refuse)
    return app


def _render(handler: Handler, request: Request) -> Steps[Response]:
    """Call the handler as part of the first step, so that its time is counted."""
    return (yield from as_steps(handler(request)))


def _check_host(address: HostPort, request: Request) -> None:
    """Check the Host header, to protect a loopback listener from DNS rebinding through a browser."""
    host = re.sub(r":\d*$", "", request.headers.get("host", "")).strip("[]").lower()
    is_local = host in {"localhost", "127.0.0.1", "::1", address.host.lower()}
    # HTTP/1.0 probes may omit the Host header, but browsers never do.
    if address.is_loopback and not is_local and "host" in request.headers:
        raise HTTPException(403, "this page is available only on this host; open it as localhost or 127.0.0.1")
