"""Every HTTP client and `cmkms doctor`, while DNS is slow, down or changing."""

import asyncio
import json
import socket
import ssl
from concurrent.futures import wait
from contextlib import closing
from types import SimpleNamespace
from urllib.parse import urlsplit

import pytest
from msgspec import Struct

from cmkms.cli.replica_client import fetch_status
from cmkms.common.background import in_background
from cmkms.common.dns import ResolveError, look_up
from cmkms.config.model import HostPort, Scheme, ValidatorAddress
from cmkms.core.errors import RefusedError, UnavailableError
from cmkms.diagnosis.doctor.network import diagnose_network
from cmkms.keys.stores.aws_client import KmsClient, Region
from cmkms.keys.stores.credentials import Issued
from cmkms.keys.stores.store import StoreTable
from cmkms.keys.stores.store_client import StoreClient
from cmkms.nodes.backends import Backends
from cmkms.nodes.rpc.node_rpc import NodeRpc
from tests.support.aws_kms import ACCESS_KEY_ID, REGION, SECRET_ACCESS_KEY, isolate
from tests.support.certificates import certify
from tests.support.dns import fake_dns
from tests.support.timeouts import eventually, within
from tests.support.web_server import web

DEADLINE_SECONDS = 0.5


class Named(Struct):
    KeyId: str


def node(name="first", tls=None, at=("127.0.0.1", 0)):
    """Serve a response that every client accepts, and that identifies the server."""
    status = {"node_info": {"id": name, "network": "c-1"}, "validator_info": {"address": name}}
    status["sync_info"] = {"latest_block_height": "7"}
    return web(lambda *_: (200, json.dumps({"result": status, "KeyId": name}).encode()), tls, at)


def rpc(url, _folder):
    client = NodeRpc(url)
    return lambda: client.status(within(DEADLINE_SECONDS)).node_info.id


def vault(url, folder):
    table = StoreTable("vault", folder, {"addr": url, "plain_http": "true"})
    client = StoreClient(table, "addr", "/v1", lambda _: Issued({}, None), RefusedError)
    return lambda: client.ask("GET", "/key", "the key", "", timeout=within(DEADLINE_SECONDS))[1]["KeyId"]


def aws(url, folder):
    login = {"access_key_id": ACCESS_KEY_ID, "secret_access_key": SECRET_ACCESS_KEY}
    table = StoreTable("aws-kms", folder, {"endpoint": url, "plain_http": "true", **login})
    client = KmsClient(Region(table, REGION), "key", within(DEADLINE_SECONDS))
    return lambda: client.call("get_public_key", Named, KeyId="key").KeyId


@pytest.fixture
def dns(monkeypatch):
    monkeypatch.setattr("cmkms.common.dns.PROMPT_SECONDS", within(0.1))
    with fake_dns("127.0.0.1") as dns:
        yield dns


@pytest.fixture(params=[rpc, vault, aws])
def client(request, dns, tmp_path, monkeypatch):
    """Return a function that creates a client for a server, which it dials by name."""
    isolate(monkeypatch, tmp_path)
    monkeypatch.setenv("no_proxy", "*")
    return lambda url: request.param(url.replace("127.0.0.1", dns.name), tmp_path)


def test_unresolvable_name_is_blamed_on_dns_until_it_resolves(dns, client):
    dns.answer = None
    with node() as url:
        ask = client(url)
        with pytest.raises(UnavailableError, match=f"cannot resolve the host name {dns.name}: .*DNS$"):
            ask()
        dns.answer = ["127.0.0.1"]
        assert ask() == "first"


@pytest.mark.parametrize("answer", [[], None], ids=["removed", "outage"])
def test_last_known_address_is_not_dialed(dns, client, answer):
    with node() as url:
        assert client(url)() == "first"
        dns.answer = answer
        with pytest.raises(UnavailableError, match=f"cannot resolve the host name {dns.name}"):
            client(url)()


def test_new_address_is_followed_past_one_that_refuses(dns, client):
    with node() as url, node("second", at=("127.0.0.2", urlsplit(url).port)):
        assert client(url)() == "first"
        dns.answer = ["::1", "127.0.0.2"]
        assert client(url)() == "second"


@pytest.mark.parametrize("is_for_name", [True, False])
def test_certificate_is_checked_against_the_name(dns, client, tmp_path, monkeypatch, is_for_name):
    authority, certificate = certify(tmp_path, dns.name if is_for_name else "127.0.0.1")
    for variable in ("SSL_CERT_FILE", "AWS_CA_BUNDLE"):
        monkeypatch.setenv(variable, str(authority))
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    announced = set()
    tls.load_cert_chain(certificate)
    tls.sni_callback = lambda _socket, name, _context: announced.add(name)
    with node(tls=tls) as url:
        ask = client(url)
        in_background("client", ask).exception()  # A failure makes a client reload its certificate authorities.
        if is_for_name:
            assert ask() == "first"
        else:
            with pytest.raises(UnavailableError, match=r"certificate is not trusted|the TLS connection failed"):
                ask()
    assert announced == {dns.name}


def test_rpc_deadline_excludes_the_lookup(dns):
    dns.is_responding.clear()
    with node() as url:
        response = in_background("client", rpc(url.replace("127.0.0.1", dns.name), None))
        wait([response], within(DEADLINE_SECONDS))
        dns.is_responding.set()
        assert response.result() == "first"


@pytest.mark.parametrize("is_recent", [True, False])
def test_slow_lookup_delays_no_poll_after_a_recent_answer(dns, monkeypatch, is_recent):
    monkeypatch.setattr("cmkms.common.dns.VALID_SECONDS", within(60) if is_recent else 0)
    with node() as url:
        ask = rpc(url.replace("127.0.0.1", dns.name), None)
        assert ask() == "first"
        dns.is_responding.clear()
        response = in_background("client", ask)
        assert bool(wait([response], within(5) if is_recent else 0.3).done) is is_recent
        dns.is_responding.set()
        assert response.result() == "first"


def test_sentry_behind_a_second_address_is_detected(dns):
    dns.answer = ["127.0.0.1", "::1", "127.0.0.2"]
    with node("OWN") as url, node("SENTRY", at=("127.0.0.2", urlsplit(url).port)):
        client = NodeRpc(url.replace("127.0.0.1", dns.name))
        backends = Backends(client, {"OWN"})
        backends.classify()
    assert backends.has_sentry


def test_status_command_names_dns(dns):
    dns.answer = None
    with pytest.raises(UnavailableError, match=f"cannot resolve the host name {dns.name}"):
        fetch_status(None, f"{dns.name}:8080")


def test_malformed_name_does_not_resolve():
    with pytest.raises(ResolveError, match="longer than 63 characters"):
        look_up(f"{'a' * 64}.test")


async def test_doctor_waits_for_a_slow_lookup(dns, monkeypatch):
    monkeypatch.setattr("cmkms.diagnosis.doctor.network.stored_members", lambda _config: {})
    monkeypatch.setattr("cmkms.diagnosis.doctor.network._DIAL_SECONDS", 0.1)
    monkeypatch.setattr("cmkms.diagnosis.doctor.network._FIRST_BYTES_SECONDS", 0.01)
    dns.is_responding.clear()
    with closing(socket.create_server(("127.0.0.1", 0))) as listener:
        address = ValidatorAddress(Scheme.NOISE, dns.name, listener.getsockname()[1])
        config = SimpleNamespace(
            chains=[SimpleNamespace(validator_addrs=[address])], http_addr=HostPort("127.0.0.1", 0)
        )
        findings = asyncio.create_task(diagnose_network(config))
        await eventually(lambda: dns.asked)
        await asyncio.sleep(0.15)
        dns.is_responding.set()
        assert "the port accepts connections" in str((await findings)[1])
