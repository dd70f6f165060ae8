"""However slowly or oddly a server responds, a request to it ends, and a key store's next address is tried."""

import socket
import socketserver
import ssl
import threading
from contextlib import contextmanager, suppress

import pytest

from cmkms.core.errors import CmkmsError, UnavailableError
from cmkms.keys.stores import aws_client
from cmkms.keys.stores.store import StoreTable
from cmkms.secrets import client as secrets_client
from tests.support.certificates import certify
from tests.support.dns import fake_dns
from tests.support.http_clients import aws, rpc, secrets, status, trust, vault
from tests.support.timeouts import within
from tests.support.web_server import web

SECONDS = 0.25
BEGINNINGS = {
    "status line": b"HTTP/1.1 200 ",
    "headers": b"HTTP/1.1 200 OK\r\nX-Padding: ",
    "body": b"HTTP/1.1 200 OK\r\nContent-Length: 900\r\n\r\n",
    "chunk size": b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1;",
}


@contextmanager
def dripping(beginning=BEGINNINGS["headers"], tls=None, unix_path=None):
    """Yield the URL of a server that sends `beginning`, and then a byte at a time. The client must give up first."""
    has_ended = threading.Event()
    gave_up = []

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            with suppress(OSError), tls.wrap_socket(self.request, server_side=True) if tls else self.request as sock:
                sock.recv(4096)
                sock.sendall(beginning)
                for _ in range(int(within(5) / 0.05)):
                    if has_ended.wait(0.05):
                        return
                    sock.sendall(b"a")
                gave_up.append(self)

    server_type = socketserver.ThreadingUnixStreamServer if unix_path else socketserver.ThreadingTCPServer
    with server_type(unix_path or ("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.02,)).start()
        try:
            yield (
                f"unix://{unix_path}"
                if unix_path
                else f"http{'s' if tls else ''}://127.0.0.1:{server.server_address[1]}"
            )
        finally:
            has_ended.set()
            server.shutdown()
    assert not gave_up


@pytest.fixture
def authority(tmp_path, monkeypatch):
    authority, _ = certify(tmp_path, "127.0.0.1")
    trust(monkeypatch, authority)
    monkeypatch.setattr(aws_client, "REQUEST_SECONDS", SECONDS)
    return authority


@pytest.fixture
def healthy():
    """A healthy server, with the list of `requests` that it has received."""
    requests = []
    with web(lambda *request: requests.append(request) or (200, b"{}")) as url:
        yield url, requests


@pytest.mark.parametrize("part", BEGINNINGS)
@pytest.mark.parametrize("client", [rpc, vault])
def test_any_part_of_a_response_times_out(authority, client, part):
    with dripping(BEGINNINGS[part]) as url, pytest.raises(UnavailableError, match="timed out"):
        client(url, authority, SECONDS)


@pytest.mark.parametrize("client", [rpc, vault, aws, secrets])
def test_every_client_gives_up_over_tls(authority, client):
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(authority.with_name("server.pem"))
    with (
        dripping(tls=tls) as url,
        pytest.raises(UnavailableError, match=r"timed out|Timeout|no response within"),
    ):
        client(url, authority, SECONDS)


def test_dripping_status_page_times_out(authority):
    with dripping() as url, pytest.raises(UnavailableError, match="did not respond in time"):
        status(url, authority, SECONDS)


def test_dripping_proxy_times_out(authority, monkeypatch):
    with dripping() as proxy:
        monkeypatch.setenv("https_proxy", proxy)
        monkeypatch.setenv("no_proxy", "")
        with pytest.raises(UnavailableError, match="timed out"):
            vault("https://vault.test", authority, SECONDS)


def test_dripping_agent_and_launcher_time_out(authority, tmp_path_factory, monkeypatch):
    path = f"{tmp_path_factory.mktemp('agent')}/sock"  # `tmp_path` can be too long for a socket.
    monkeypatch.setattr(secrets_client, "_ATTEST_SECONDS", SECONDS)
    with dripping(unix_path=path) as url:
        with pytest.raises(UnavailableError, match="timed out"):
            vault(url, authority, SECONDS)
        with pytest.raises(UnavailableError, match="cannot get an attestation token"):
            secrets_client.confidential_space("audience", path)("nonce")


def test_dripping_source_of_aws_credentials_is_cut_off(authority, monkeypatch):
    with dripping() as url:
        for name in ("AWS_ACCESS_KEY_ID", "AWS_PROFILE", "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"):
            monkeypatch.delenv(name, raising=False)
        monkeypatch.setenv("HOME", str(authority.parent))
        monkeypatch.setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", url)
        monkeypatch.setattr("botocore.utils.ContainerMetadataFetcher.SLEEP_TIME", 0)
        monkeypatch.setattr(aws_client, "LOGIN_SECONDS", SECONDS)
        region = aws_client.Region(StoreTable("aws-kms", authority.parent, {"endpoint": url}), "us-east-1")
        with pytest.raises(CmkmsError, match="the source of the AWS credentials failed"):
            region.credentials.use(print)


def test_store_fails_over_from_a_dripping_address(authority, healthy):
    url, requests = healthy
    with dripping() as failing:
        vault(f"{failing},{url}", authority, within(0.25))
    assert len(requests) == 1


@pytest.mark.parametrize(
    "header",
    [
        ("Location", "http://[::1"),
        ("Location", "https://[vault]/v1"),
        ("Location", "http://vault:port/v1"),
        ("Location", "http://user:password@vault/v1"),
        ("Content-Length", "1, 2"),
        ("Transfer-Encoding", "chunked"),
    ],
    ids=str,
)
def test_store_fails_over_from_a_malformed_response(authority, healthy, header):
    url, requests = healthy
    with web(lambda *_: (307, b"moved", header)) as failing:
        vault(f"{failing},{url}", authority)
        with pytest.raises(UnavailableError) as raised:
            vault(failing, authority)
    assert len(requests) == 1
    assert "password" not in str(raised.value)


def test_store_fails_over_from_a_name_whose_lookup_hangs(authority, healthy, monkeypatch):
    url, requests = healthy
    monkeypatch.setattr("cmkms.common.dns.VALID_SECONDS", 0)
    monkeypatch.setenv("no_proxy", "*")
    with fake_dns("127.0.0.1") as dns:
        named = url.replace("127.0.0.1", dns.name)
        vault(named, authority)
        dns.is_responding.clear()
        vault(f"{named},{url}", authority, within(0.25))
    assert len(requests) == 2


@pytest.mark.parametrize("client", [rpc, vault])
def test_first_lookup_of_a_name_may_outlast_the_deadline(authority, healthy, monkeypatch, client):
    url, requests = healthy
    monkeypatch.setenv("no_proxy", "*")
    with fake_dns("127.0.0.1") as dns:
        dns.is_responding.clear()
        threading.Timer(within(0.15) + 0.1, dns.is_responding.set).start()
        client(url.replace("127.0.0.1", dns.name), authority, within(0.15))
    assert len(requests) == 1


@pytest.mark.parametrize("client", [rpc, vault])
def test_silent_address_leaves_time_for_the_next(authority, healthy, monkeypatch, client):
    url, requests = healthy
    port = int(url.rpartition(":")[2])
    monkeypatch.setenv("no_proxy", "*")
    # Once its queue is full, a listener ignores new connections, as a firewall does.
    with (
        socket.create_server(("127.0.0.0", port), backlog=0),
        socket.create_connection(("127.0.0.0", port)),
        fake_dns("127.0.0.0", "127.0.0.1") as dns,
    ):
        client(url.replace("127.0.0.1", dns.name), authority, within(0.3))
    assert len(requests) == 1
