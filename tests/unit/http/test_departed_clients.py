"""A client that has left keeps nothing in memory: neither a queued request nor a reference cycle."""

import asyncio
import gc
import time
import weakref
from json import dumps

import pytest
from uvicorn.protocols.http.h11_impl import H11Protocol

from cmkms.common.tcp import listen
from cmkms.config.model import HostPort
from cmkms.monitoring.http import server as http_server
from cmkms.secrets.server.app import create_app
from tests.support.floods import HTTP_PORT, Client, flood
from tests.support.secrets.key_servers import holders
from tests.support.timeouts import eventually

CLIENTS = 2 * http_server.MAX_CONNECTIONS
WELL_FORMED = [kind for kind in HTTP_PORT if not kind.startswith("noise")]
"""h11's error for a malformed request is in a cycle of its own, which is left to the collector."""

pytestmark = pytest.mark.usefixtures("patient_exchange")


class Protocols:
    """Counts the protocol objects that the servers have created, each of which holds a connection's buffers."""

    def __init__(self):
        self.created = 0
        self.alive = weakref.WeakSet()

    def __call__(self, **arguments):
        self.created += 1
        self.alive.add(protocol := H11Protocol(**arguments))
        return protocol

    async def freed_after(self, address, client):
        await asyncio.to_thread(flood, str(address), client, CLIENTS)
        await eventually(lambda: self.created == CLIENTS and not self.alive)


@pytest.fixture
def protocols(monkeypatch):
    """Track the protocol objects, with the garbage collector off."""
    monkeypatch.setattr(http_server, "H11Protocol", tracked := Protocols())
    gc.disable()
    yield tracked
    gc.enable()


@pytest.mark.parametrize("kind", WELL_FORMED)
async def test_closed_connection_is_freed_without_a_collection(protocols, served, kind):
    await protocols.freed_after(served.address, HTTP_PORT[kind])


@pytest.fixture
def no_rest(monkeypatch):
    """Remove the pause after a page, which is a multiple of however long an endless one has run."""
    monkeypatch.setattr("cmkms.monitoring.http.app.REST_RATIO", 0.0)


@pytest.mark.usefixtures("no_rest")
async def test_requests_leave_the_queue_of_pages_with_their_clients(protocols, served):
    def never_finishes():
        while True:
            time.sleep(0.001)  # Let the thread that sends the flood run.
            yield

    served.snapshots = never_finishes
    await protocols.freed_after(served.address, HTTP_PORT["unread page"])
    served.snapshots = lambda: served.status
    assert (await served.client.get("/status")).status_code == 200


async def test_requests_leave_the_queue_of_a_key_server_with_their_clients(protocols, tmp_path):
    release = '[[release]]\napp_id = "shop"\nimage_digest = "sha256:shop"\n'
    key_server, *_ = holders(tmp_path, releases=release)
    key_server.catch_up.ready.clear()
    server = http_server.HttpServer(create_app(key_server))
    address = await server.start(await listen(HostPort("127.0.0.1", 0)))
    body = dumps({"app_id": "shop", "rsa_pubkey_tmp": "", "attestation": ""})
    request = f"POST /secrets HTTP/1.0\r\nContent-Length: {len(body)}\r\n\r\n{body}"
    try:
        await protocols.freed_after(address, Client(request.encode(), lingers=True))
    finally:
        await server.stop()
