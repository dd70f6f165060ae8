"""Fixtures for a running HTTP server that serves a status set by the test."""

import asyncio
from pathlib import Path

import httpx
import pytest
import pytest_asyncio

from cmkms.common.steps import as_steps
from cmkms.common.tcp import listen
from cmkms.config.model import HostPort
from cmkms.diagnosis.views.routes import create_app
from cmkms.monitoring.history import History
from cmkms.monitoring.http.server import HttpServer
from cmkms.monitoring.metrics import Metrics
from cmkms.monitoring.recent_activity import RecentActivity
from tests.support.statuses import STATUS
from tests.support.timeouts import within

_ESTABLISHED = "01"  # include/net/tcp_states.h


class RunningServer:
    """An HTTP server on loopback and a client for it."""

    def __init__(self):
        self.status = STATUS
        self.metrics = Metrics(["testnet-1"])
        self.snapshots = lambda: self.status
        self.history = History(Path("/nowhere"))
        self.recent = RecentActivity("a", ["testnet-1"], self.history.request)
        self.app = create_app(self.snapshot, self.metrics, self.recent, self.history, HostPort("127.0.0.1", 0))
        self.server = HttpServer(self.app)
        self._writers = []

    def snapshot(self):
        return as_steps(self.snapshots())

    async def start(self):
        self.address = await self.server.start(await listen(HostPort("127.0.0.1", 0)))
        self.client = httpx.AsyncClient(base_url=f"http://{self.address}", timeout=within(5), verify=False)  # noqa: S501 - no TLS; loading CAs takes 40 ms

    async def connect(self):
        reader, writer = await asyncio.open_connection(self.address.host, self.address.port)
        self._writers.append(writer)
        return reader, writer

    def open_connections(self):
        """Count the server's established connections in the kernel's TCP table."""
        ours = f":{self.address.port:04X}"
        rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
        return sum(row[1].endswith(ours) and row[3] == _ESTABLISHED for row in rows)

    async def stop(self):
        for writer in self._writers:
            writer.transport.abort()
        await self.client.aclose()
        await self.server.stop()


@pytest_asyncio.fixture
async def served():
    server = RunningServer()
    await server.start()
    yield server
    await server.stop()


@pytest.fixture
def fast_exchange(monkeypatch):
    """Shorten the request timeout so that a test can wait for it."""
    seconds = 0.4
    monkeypatch.setattr("cmkms.monitoring.http.server.EXCHANGE_SECONDS", seconds)
    return seconds


@pytest.fixture
def patient_exchange(monkeypatch):
    """Extend the request timeout so that it does not expire on a busy machine."""
    monkeypatch.setattr("cmkms.monitoring.http.server.EXCHANGE_SECONDS", within(25))
