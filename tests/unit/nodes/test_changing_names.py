"""Dialing a node whose name has been removed or moved, so that another node may have its last address."""

import hashlib

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec.structs import replace

from cmkms.nodes import link as link_module
from cmkms.nodes.connection_errors import ConnectionProblemKind
from judge.wire import PingRequest
from tests.support.dns import fake_dns, look_up
from tests.support.node_peers import PeerGoneError
from tests.support.timeouts import within

CHANGES = pytest.mark.parametrize("answer", [[], ["127.0.0.2"]], ids=["removed", "moved"])


@pytest.fixture
def dns(monkeypatch):
    monkeypatch.setattr(link_module, "REDIAL_SECONDS", (0.005, 0.01))
    with fake_dns() as dns:
        look_up(dns, ["127.0.0.1"])
        yield dns


@pytest.fixture
def address(dns, listener):
    return replace(listener.address, host=dns.name)


async def is_served(peer):
    try:
        await peer.handshake()
        await peer.ask(PingRequest())
        await peer.answer()
    except PeerGoneError:
        return False
    return True


@CHANGES
async def test_node_at_the_former_address_is_not_served(seat, listener, dns, address, monkeypatch, answer):
    monkeypatch.setattr(link_module, "PROMPT_SECONDS", within(5))
    for module in ("dns", "tcp"):  # Only the lookup that follows the dial reveals the change.
        monkeypatch.setattr(f"cmkms.common.{module}.LOOK_UP_SECONDS", within(60))
    dns.answer = answer
    async with seat.dialling(address):
        assert not await is_served(await listener.accept())


async def test_node_is_served_once_its_name_returns(seat, listener, dns, address):
    look_up(dns, [])
    async with seat.dialling(address):
        assert dns.name in (await seat.trouble(ConnectionProblemKind.UNRESOLVED)).detail
        dns.answer = ["127.0.0.1"]
        assert await is_served(await listener.accept())


@CHANGES
@pytest.mark.parametrize("is_silent", [True, False], ids=["silence", "servfail"])
async def test_node_is_served_in_an_outage_until_dns_refutes_it(
    seat, listener, dns, address, monkeypatch, answer, is_silent
):
    monkeypatch.setattr(link_module, "PROMPT_SECONDS", 0.01)
    monkeypatch.setattr("cmkms.common.dns.LOOK_UP_SECONDS", 0.01)
    dns.answer = None
    if is_silent:
        dns.is_responding.clear()
    async with seat.dialling(address):
        assert await is_served(peer := await listener.accept())
        dns.answer = answer
        dns.is_responding.set()
        assert await peer.gone()


@pytest.mark.parametrize("is_ours", [True, False])
async def test_pinned_id_decides_at_the_address_of_a_removed_name(seat, listener, dns, address, is_ours):
    key = Ed25519PrivateKey.generate()
    node_id = hashlib.sha256(key.public_key().public_bytes_raw()).hexdigest()[:40]
    look_up(dns, [])
    async with seat.dialling(replace(address, node_id=node_id)):
        peer = await listener.accept()
        if is_ours:
            peer.identify(key)
        assert await is_served(peer) is is_ours
