"""However a connection attempt fails, the HTTP clients report the cause, and a key store's next address is tried."""

import errno
import os
import socket
from contextlib import closing

import pytest

from cmkms.core.errors import CmkmsError, UnavailableError
from cmkms.keys.stores.store import StoreTable
from cmkms.keys.stores.store_client import StoreClient
from cmkms.nodes.rpc.node_rpc import NodeRpc
from tests.support.web_server import web

FAILING_PORT = 9


@pytest.fixture(params=[errno.ECONNRESET, errno.EPIPE, errno.ECONNREFUSED], ids=errno.errorcode.get)
def reason(request, monkeypatch):
    """Fail connections to `FAILING_PORT`. A real reset needs the listener to close just as the handshake ends."""
    connect = socket.socket.connect

    def failing(sock, address):
        if address[1] == FAILING_PORT:
            raise OSError(request.param, os.strerror(request.param))
        connect(sock, address)

    monkeypatch.setattr(socket.socket, "connect", failing)
    return os.strerror(request.param)


@pytest.fixture(params=["http", "https"])
def url(request):
    return f"{request.param}://127.0.0.1:{FAILING_PORT}"


def call_store(home, addr):
    with closing(StoreClient(StoreTable("vault", home, {"addr": addr}), "addr", "/v1", None, CmkmsError)) as client:
        return client.call("GET", "/", headers={})


def test_store_reports_the_cause_and_fails_over(tmp_path, url, reason):
    with pytest.raises(UnavailableError, match=f"cannot connect: {reason}"):
        call_store(tmp_path, url)
    with web(lambda *_: (200, b"{}")) as standby:
        assert call_store(tmp_path, f"{url},{standby}") == (200, {})


def test_store_reports_a_unix_socket_of_the_wrong_type(tmp_path_factory):
    home = tmp_path_factory.mktemp("agent")  # `tmp_path` can be too long for a socket.
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as datagrams:
        datagrams.bind(f"{home}/sock")
        with pytest.raises(UnavailableError, match=f"cannot connect: {os.strerror(errno.EPROTOTYPE)}"):
            call_store(home, f"unix://{home}/sock")


def test_rpc_reports_the_cause(url, reason):
    with pytest.raises(CmkmsError, match=f"no response: {reason}"):
        NodeRpc(url).status()
