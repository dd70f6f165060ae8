"""A replica's HTTP routes: the status page, readiness, the JSON status and the metrics."""

from collections.abc import Callable

from fastapi import FastAPI, Request, Response
from fastapi.responses import HTMLResponse, PlainTextResponse
from prometheus_client import CONTENT_TYPE_PLAIN_0_0_4
from starlette.exceptions import HTTPException

from cmkms.common.steps import Steps
from cmkms.config.model import HostPort
from cmkms.core.errors import OperatorError
from cmkms.diagnosis.checks import obstacles, restart_obstacles
from cmkms.diagnosis.views.gauges import status_gauges
from cmkms.diagnosis.views.page import Page
from cmkms.monitoring.history import History
from cmkms.monitoring.http.app import Handler, serve_pages
from cmkms.monitoring.metrics import Metrics
from cmkms.monitoring.recent_activity import RecentActivity
from cmkms.monitoring.status import NodeStatus, encode_status


def create_app(
    snapshot: Callable[[], Steps[NodeStatus]],
    metrics: Metrics,
    recent: RecentActivity,
    history: History,
    address: HostPort,
) -> FastAPI:
    """Create a replica's HTTP application. `snapshot` returns the current status; `address` is where it listens."""
    # Load the template up front, because an upgrade may replace the package while the replica is running.
    page = Page(recent, history)

    def status_of(request: Request) -> Steps[NodeStatus]:
        status = yield from snapshot()
        try:
            return status.only(request.query_params.get("chain"))
        except OperatorError as error:
            raise HTTPException(404, str(error)) from None

    def readyz(request: Request) -> Steps[Response]:
        # A readiness probe for load balancers and, with `?all`, for rolling restarts. Never use it to trigger a
        # restart.
        status = yield from status_of(request)
        reasons = restart_obstacles(status) if "all" in request.query_params else obstacles(status)
        return PlainTextResponse("\n".join(reasons) or "ok", 503 if reasons else 200)

    def status_page(request: Request) -> Steps[Response]:
        status = yield from status_of(request)
        html = yield from page.render(status)
        return HTMLResponse(html, headers=page.headers)

    def json_status(request: Request) -> Steps[Response]:
        status = yield from status_of(request)
        document = yield from encode_status(status)
        return Response(document, media_type="application/json")

    def scrape(_request: Request) -> Steps[Response]:
        status = yield from snapshot()
        gauges = yield from status_gauges(status)
        text = yield from metrics.expose(gauges)
        return Response(text, media_type=CONTENT_TYPE_PLAIN_0_0_4)

    pages: dict[str, Handler] = {"/": status_page, "/readyz": readyz, "/status": json_status, "/metrics": scrape}
    return serve_pages(FastAPI(openapi_url=None), address, pages)
