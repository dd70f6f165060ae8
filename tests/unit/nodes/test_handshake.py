"""The SecretConnection handshake over TCP: timeouts, node ID verification and invalid input."""

import hashlib

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from cmkms.config.model import ValidatorAddress
from cmkms.nodes import connection
from cmkms.nodes.connection_errors import ConnectionProblemKind
from judge.wire import PingReply, PingRequest

KEY_HEADER = b"\x22\x0a\x20"
"""The bytes that precede the 32 of the ephemeral key in the first message of a handshake."""


def node_id(key):
    return hashlib.sha256(key.public_key().public_bytes_raw()).digest()[:20].hex()


def pinned(address, pin):
    return ValidatorAddress(address.scheme, address.host, address.port, node_id=pin)


async def serve(peer):
    await peer.handshake()
    await peer.ask(PingRequest())
    assert await peer.answer() == PingReply()


async def test_stalled_handshake_times_out(seat, listener, monkeypatch):
    monkeypatch.setattr(connection, "HANDSHAKE_SECONDS", 0.2)
    async with seat.dialling(listener.address):
        peer = await listener.accept()
        await peer.send(KEY_HEADER)
        await seat.trouble(ConnectionProblemKind.HANDSHAKE_TIMEOUT)
        assert await peer.gone()
        await serve(await listener.accept())


async def test_node_with_expected_id_is_served(seat, listener):
    peer_key = Ed25519PrivateKey.generate()
    async with seat.dialling(pinned(listener.address, node_id(peer_key))):
        peer = await listener.accept()
        peer.identify(peer_key)
        await serve(peer)
    assert seat.troubles == []


async def test_node_with_wrong_id_is_disconnected(seat, listener):
    async with seat.dialling(pinned(listener.address, "ab" * 20)) as link:
        peer = await listener.accept()
        await peer.handshake_and_ask(PingRequest())
        assert await peer.gone()
        await seat.trouble(ConnectionProblemKind.WRONG_ID)
        assert link.status().requests == 0


async def test_signer_authenticates_with_its_identity_key(peer):
    assert peer.remote_key == Ed25519PrivateKey.from_private_bytes(b"i" * 32).public_key().public_bytes_raw()


@pytest.mark.parametrize(
    "hello",
    [b"GET / HTTP/1.1\r\nHost: x\r\n\r\n", b"\x16\x03\x01" + bytes(60), KEY_HEADER + bytes(32), b"\xff" * 40],
    ids=["http", "tls", "low order key", "noise"],
)
async def test_invalid_first_message_closes_only_its_connection(seat, listener, hello):
    async with seat.dialling(listener.address):
        peer = await listener.accept()
        await peer.send(hello)
        assert await peer.gone()
        await seat.trouble(ConnectionProblemKind.PROTOCOL)
        await serve(await listener.accept())


async def test_node_that_disconnects_during_handshake_is_redialed(seat, listener):
    async with seat.dialling(listener.address):
        peer = await listener.accept()
        await peer.receive()
        await peer.send(b"\x22")
        peer.close()
        await seat.trouble(ConnectionProblemKind.CLOSED)
        await serve(await listener.accept())
