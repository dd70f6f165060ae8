"""Dialing a node whose name has been removed or moved, so that another node may have its last address."""

import hashlib

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec.structs import replace

from cmkms.common.dns import look_up
from cmkms.nodes import link as link_module
from cmkms.nodes.connection_errors import ConnectionProblemKind
from judge.wire import PingRequest
from tests.support.dns import fake_dns
from tests.support.node_peers import PeerGoneError


@pytest.fixture
def dns(monkeypatch):
    monkeypatch.setattr(link_module, "REDIAL_SECONDS", (0.005, 0.01))
    with fake_dns("127.0.0.1") as dns:
        look_up(dns.name)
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


@pytest.mark.parametrize("answer", [[], None], ids=["removed", "servfail"])
async def test_node_without_an_id_is_dialed_only_while_its_name_resolves(seat, listener, dns, address, answer):
    dns.answer = answer
    async with seat.dialling(address):
        assert dns.name in (await seat.trouble(ConnectionProblemKind.UNRESOLVED)).detail
        dns.answer = ["127.0.0.1"]
        assert await is_served(await listener.accept())


@pytest.mark.parametrize("is_ours", [True, False])
async def test_pinned_id_decides_at_the_address_of_a_removed_name(seat, listener, dns, address, is_ours):
    key = Ed25519PrivateKey.generate()
    node_id = hashlib.sha256(key.public_key().public_bytes_raw()).hexdigest()[:40]
    dns.answer = []
    async with seat.dialling(replace(address, node_id=node_id)):
        peer = await listener.accept()
        if is_ours:
            peer.identify(key)
        assert await is_served(peer) is is_ours
