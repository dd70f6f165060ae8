"""The relay's HTTP server, for health checks, status and Prometheus metrics."""

from prometheus_client import CONTENT_TYPE_PLAIN_0_0_4
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response

from cmkms.config.model import HostPort
from cmkms.monitoring.http.app import serve_pages
from cmkms.monitoring.http.server import HttpServer
from cmkms.nodes.relay.monitor import RelayMonitor


def make_server(address: HostPort, monitor: RelayMonitor) -> HttpServer:

    def readyz(_request: Request) -> Response:
        problems = monitor.problems()
        return PlainTextResponse("\n".join(problems) or "ok", 503 if problems else 200)

    return HttpServer(
        serve_pages(
            Starlette(),
            address,
            {
                "/readyz": readyz,
                "/status": lambda _: Response(monitor.status(), media_type="application/json"),
                "/metrics": lambda _: Response(monitor.expose(), media_type=CONTENT_TYPE_PLAIN_0_0_4),
            },
        )
    )
