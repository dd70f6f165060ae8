"""Choosing which public key to give a node during key rotation. A node requests the key after every block."""

import json
from functools import partial

import pytest
from msgspec.structs import replace

from cmkms.keys.ed25519 import Ed25519Key
from cmkms.nodes.voting_key import KeyStanding
from judge.wire import PubKeyReply, PubKeyRequest, SignVoteRequest
from tests.support.votes import CHAIN, KEY
from tests.support.web_server import web
from tests.unit.nodes.link_harness import vote

NEW = Ed25519Key(b"n" * 32)
CHANGED = 12
"""The first height at which the new key is in the validator set."""


@pytest.fixture
def keys(seat):
    """Return a function that installs both keys. They share a signer, since only public key replies matter."""
    seat.keys = keys = seat.context.keys
    (signing,) = keys.all

    def use(*rpcs, old=None, new=None):
        standings = {KEY: KeyStanding(KEY.address, **old or {"height": 1}), NEW: KeyStanding(NEW.address, **new or {})}
        keys.use([replace(signing, key=key, standing=partial(standings.get, key)) for key in standings], rpcs)

    return use


def rpc(newest, validators=lambda height: [NEW if height >= CHANGED else KEY]):
    """Serve the RPC of a node whose latest block is `newest`."""

    def answer(_method, path, _data):
        height = int(path.partition("&height=")[2] or newest + 1)
        rows = [{"address": key.address, "voting_power": "1"} for key in validators(height)]
        result = {"validators": rows, "total": len(rows), "sync_info": {"latest_block_height": newest}}
        result["node_info"] = {"network": CHAIN}
        return 200 if height <= newest + 1 else 500, json.dumps({"result": result}).encode()

    return web(answer)


async def public_key(peer):
    """Request the public key and return the key that the signer offers."""
    await peer.ask(PubKeyRequest(CHAIN))
    reply = await peer.answer()
    assert isinstance(reply, PubKeyReply)
    return {KEY.pub_key: KEY, NEW.pub_key: NEW}[reply.pub_key]


async def votes(peer, height):
    await peer.ask(SignVoteRequest(CHAIN, vote(height=height)))
    await peer.answer()


async def test_key_follows_the_validator_set_at_that_height(keys, peer):
    with rpc(CHANGED) as url:
        keys(url)
        await votes(peer, CHANGED - 2)
        assert [await public_key(peer) for _ in range(2)] == [KEY, NEW]


async def test_node_that_stops_voting_gets_the_other_key_without_an_rpc(keys, peer):
    keys()
    assert [await public_key(peer) for _ in range(3)] == [KEY] * 3, "a node that starts asks several times"
    await votes(peer, 10)
    assert [await public_key(peer) for _ in range(2)] == [KEY, NEW]
    await votes(peer, 12)
    assert await public_key(peer) is NEW


async def test_freshest_rpc_decides_for_a_node_that_has_just_started(keys, peer):
    with rpc(CHANGED - 5) as stale, rpc(CHANGED) as fresh:
        keys(stale, fresh)
        assert await public_key(peer) is NEW


async def test_rpc_that_is_behind_the_last_vote_is_ignored(keys, peer):
    with rpc(CHANGED - 5) as stale:
        keys(stale, new={"height": CHANGED})
        assert await public_key(peer) is NEW


async def test_replaced_key_is_not_offered_whatever_the_rpc_shows(keys, peer):
    with rpc(CHANGED, lambda _height: [KEY]) as wrong:
        keys(wrong, old={"height": 1, "is_replaced": True})
        assert {await public_key(peer) for _ in range(10)} == {NEW}


async def test_node_that_has_never_voted_recovers_from_a_wrong_rpc(keys, peer):
    with rpc(CHANGED, lambda _height: [KEY]) as wrong:
        keys(wrong)
        assert NEW in [await public_key(peer) for _ in range(7)]


@pytest.mark.parametrize(("validators", "new"), [([KEY, NEW], {"height": 5}), ([NEW], {"is_foreign": True})])
async def test_key_of_another_validator_is_not_chosen_for_being_in_the_set(keys, peer, validators, new):
    with rpc(CHANGED, lambda _height: validators) as url:
        keys(url, new=new)
        assert await public_key(peer) is KEY


async def test_each_key_change_is_logged_once(keys, peer, seat):
    with rpc(CHANGED + 1) as url:
        keys(url)
        for height in range(CHANGED - 3, CHANGED + 1):
            await votes(peer, height)
            assert await public_key(peer) is (NEW if height + 1 >= CHANGED else KEY)
    assert seat.log == ["offering a key to the node"] * 2
