"""A node asks for its key after each block, while the chain replaces the validator's key."""

import json

import pytest

from cmkms.keys.ed25519 import Ed25519Key
from cmkms.nodes.signer_endpoint import SigningContext
from judge.wire import PubKeyReply, PubKeyRequest, SignVoteRequest
from tests.unit.nodes.test_requests import vote
from tests.unit.signing.messages import CHAIN, KEY
from tests.web import web

NEW = Ed25519Key(b"n" * 32)
CHANGED = 12
"""The height from which the chain has the new key among its validators."""


@pytest.fixture
def keys(seat):
    """Both keys, with the same signer: only the answers about the key count here."""
    keys = seat.context.keys
    (old,) = keys.all
    new = SigningContext(old.observer, NEW, old.signer, old.raw_bytes, has_signed=lambda: False)
    old = SigningContext(old.observer, KEY, old.signer, old.raw_bytes, has_signed=lambda: True)
    seat.keys = keys
    return lambda *rpcs: keys.use((old, new), rpcs)


def validators(_method, path, _data):
    height = int(path.partition("&height=")[2] or 0)
    voter = {"address": (NEW if height >= CHANGED else KEY).address, "voting_power": "1"}
    return 200, json.dumps({"result": {"validators": [voter], "total": "1"}}).encode()


async def public_key(peer):
    """The key that the node gets now."""
    await peer.ask(PubKeyRequest(CHAIN))
    reply = await peer.answer()
    assert isinstance(reply, PubKeyReply)
    return {KEY.pub_key: KEY, NEW.pub_key: NEW}[reply.pub_key]


async def votes(peer, height):
    await peer.ask(SignVoteRequest(CHAIN, vote(height=height)))
    await peer.answer()


async def test_the_key_is_the_one_of_the_validator_set_at_that_height(keys, peer):
    with web(validators) as url:
        keys(url)
        await votes(peer, CHANGED - 2)
        assert [await public_key(peer) for _ in range(2)] == [KEY, NEW]


async def test_without_an_rpc_a_node_that_does_not_vote_gets_the_other_key(keys, peer):
    keys()
    assert [await public_key(peer) for _ in range(3)] == [KEY] * 3, "a node that starts asks several times"
    await votes(peer, 10)
    assert [await public_key(peer) for _ in range(2)] == [KEY, NEW]
    await votes(peer, 12)
    assert await public_key(peer) is NEW
