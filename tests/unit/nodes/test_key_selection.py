"""Choosing which public key to give a node during key rotation. A node requests the key after every block."""

import asyncio
import threading
from contextlib import contextmanager
from functools import partial

import pytest
from msgspec.structs import replace

from cmkms.keys.ed25519 import Ed25519Key
from cmkms.nodes.key_choice import KeyStanding
from cmkms.privval import messages
from cmkms.privval.errors import RequestKind
from cmkms.signing.raw_bytes import RawBytes
from cmkms.signing.signing_key import UnsharedKey
from judge.protobuf import delimited
from judge.wire import PubKeyReply, PubKeyRequest, SignVoteRequest
from tests.support.fake_rpc import NodeState, serve
from tests.support.timeouts import eventually, within
from tests.support.votes import CHAIN, KEY
from tests.unit.nodes.link_harness import vote

NEW = Ed25519Key(b"n" * 32)
CHANGED = 12
"""The first height at which the new key is in the validator set."""


@pytest.fixture
def serve_both_keys(seat):
    """Return a function that serves `KEY` and `NEW`, given the RPC endpoints that decide between them.

    The keys share a signer, since votes are not verified.
    """
    seat.keys = keys = seat.context.served[CHAIN]
    (signing,) = keys.all

    def use(*rpcs, old=None, new=None):
        standings = {KEY: KeyStanding(KEY.address, **old or {"height": 1}), NEW: KeyStanding(NEW.address, **new or {})}
        raw_bytes = {key: RawBytes(CHAIN, frozenset({"block"}), UnsharedKey(key)) for key in standings}
        keys.use(
            [
                replace(signing, key=key, raw_bytes=raw_bytes[key], standing=partial(standings.get, key))
                for key in standings
            ],
            rpcs,
        )

    yield use
    keys.use((), ())


def rpc(newest, validators=lambda height: [NEW if height >= CHANGED else KEY], chain=CHAIN, before=lambda _path: None):
    """Serve the RPC of a node whose latest block is `newest`. `before` is called for every request."""

    def powers_at(height):
        return {key.address: 1 for key in validators(height)} if height <= newest + 1 else None

    def intercept(target):
        before(target)

    return serve(lambda: NodeState(chain_id=chain, height=newest, powers_at=powers_at), intercept=intercept)


async def public_key(peer):
    """Request the public key and return the key that the signer offers."""
    await peer.ask(PubKeyRequest(CHAIN))
    reply = await peer.answer()
    assert isinstance(reply, PubKeyReply)
    return {KEY.pub_key: KEY, NEW.pub_key: NEW}[reply.pub_key]


async def votes(peer, height):
    await peer.ask(SignVoteRequest(CHAIN, vote(height=height)))
    await peer.answer()


async def test_key_follows_the_validator_set_at_that_height(serve_both_keys, peer):
    with rpc(CHANGED) as url:
        serve_both_keys(url)
        await votes(peer, CHANGED - 2)
        assert [await public_key(peer) for _ in range(2)] == [KEY, NEW]


async def test_node_that_stops_voting_gets_the_other_key_without_an_rpc(serve_both_keys, peer):
    serve_both_keys()
    assert [await public_key(peer) for _ in range(3)] == [KEY] * 3, "a node that starts asks several times"
    await votes(peer, 10)
    assert [await public_key(peer) for _ in range(2)] == [KEY, NEW]
    await votes(peer, 12)
    assert await public_key(peer) is NEW


async def test_freshest_rpc_decides_for_a_node_that_has_just_started(serve_both_keys, peer):
    with rpc(CHANGED - 5) as stale, rpc(CHANGED) as fresh:
        serve_both_keys(stale, fresh)
        assert await public_key(peer) is NEW


async def test_rpc_that_is_behind_the_last_vote_is_ignored(serve_both_keys, peer):
    with rpc(CHANGED - 5) as stale:
        serve_both_keys(stale, new={"height": CHANGED})
        assert await public_key(peer) is NEW


async def test_replaced_key_is_not_offered_whatever_the_rpc_shows(serve_both_keys, peer):
    with rpc(CHANGED, lambda _height: [KEY]) as wrong:
        serve_both_keys(wrong, old={"height": 1, "is_replaced": True})
        assert {await public_key(peer) for _ in range(10)} == {NEW}


async def test_node_that_has_never_voted_recovers_from_a_wrong_rpc(serve_both_keys, peer):
    with rpc(CHANGED, lambda _height: [KEY]) as wrong:
        serve_both_keys(wrong)
        assert NEW in [await public_key(peer) for _ in range(7)]


@pytest.mark.parametrize(("validators", "new"), [([KEY, NEW], {"height": 5}), ([NEW], {"is_foreign": True})])
async def test_key_of_another_validator_is_not_chosen_for_being_in_the_set(serve_both_keys, peer, validators, new):
    with rpc(CHANGED, lambda _height: validators) as url:
        serve_both_keys(url, new=new)
        assert await public_key(peer) is KEY


async def test_each_key_change_is_logged_once(serve_both_keys, peer, seat):
    signer_log = seat.log
    offered = []
    with rpc(CHANGED + 1) as url:
        serve_both_keys(url)
        # After each vote, the node asks for the key of the next height.
        for next_height in (CHANGED - 2, CHANGED - 1, CHANGED, CHANGED + 1):
            await votes(peer, next_height - 1)
            offered.append(await public_key(peer))
    assert offered == [KEY, KEY, NEW, NEW]
    assert signer_log == ["offering a key to the node"] * 2


async def test_rpc_of_another_chain_is_ignored(serve_both_keys, peer):
    with rpc(CHANGED, chain="other-1") as foreign:
        serve_both_keys(foreign)
        await votes(peer, CHANGED - 1)
        assert await public_key(peer) is KEY


# ---------------------------------------------------------------------------------------- endpoints that do not respond


class Gate:
    """Holds an endpoint's requests while it is closed."""

    def __init__(self):
        self.is_open = threading.Event()
        self.paths = []

    def __call__(self, path):
        self.paths.append(path)
        self.is_open.wait()


@contextmanager
def hung(newest=CHANGED):
    gate = Gate()
    with rpc(newest, before=gate) as url:
        try:
            yield url, gate
        finally:
            gate.is_open.set()


@pytest.fixture
def endless_patience(monkeypatch):
    """Return a function after which a key request that waits for a hung endpoint is never answered."""

    def extend():
        monkeypatch.setattr("cmkms.nodes.validator_sets.PATIENCE_SECONDS", 3600)
        monkeypatch.setattr("cmkms.nodes.validator_sets._REQUEST_SECONDS", 3600)

    return extend


async def test_node_waits_only_once_for_hung_endpoints(serve_both_keys, peer, endless_patience):
    with hung() as (first, _), hung() as (second, _):
        serve_both_keys(first, second)
        assert await public_key(peer) is KEY
        endless_patience()
        for height in range(2, CHANGED - 1):
            await votes(peer, height)
            assert await public_key(peer) is KEY


async def test_node_waits_only_once_for_a_hung_resolver(serve_both_keys, peer, endless_patience, monkeypatch):
    gate = Gate()

    def resolve(host, *_):
        gate(host)
        raise OSError("no such host")

    monkeypatch.setattr("socket.getaddrinfo", resolve)
    serve_both_keys("http://sentry.invalid:26657")
    try:
        assert await public_key(peer) is KEY
        endless_patience()
        for height in range(2, 22):
            await votes(peer, height)
            assert await public_key(peer) is KEY
        assert gate.paths.count("sentry.invalid") < 10, "every request left a thread behind"
    finally:
        gate.is_open.set()


async def test_hung_endpoint_does_not_delay_a_working_one(serve_both_keys, peer, endless_patience):
    endless_patience()
    with hung() as (first, _), rpc(CHANGED) as second:
        serve_both_keys(first, second)
        await votes(peer, CHANGED - 1)
        assert await public_key(peer) is NEW


async def test_rotation_is_followed_once_an_endpoint_has_recovered(serve_both_keys, peer):
    with hung() as (url, gate):
        serve_both_keys(url)
        assert await public_key(peer) is KEY
        gate.is_open.set()

        async def offered():
            await votes(peer, CHANGED - 1)
            return await public_key(peer)

        async with asyncio.timeout(within(10)):
            while await offered() is not NEW:
                pass


async def test_failed_endpoint_is_probed_although_the_node_requests_nothing(serve_both_keys, peer):
    with hung() as (url, gate):
        serve_both_keys(url)
        await public_key(peer)
        await eventually(lambda: len(gate.paths) > 1)


# ------------------------------------------------------------------------------------- requests that do not name a key


async def exchange(peer, request, kind):
    await peer.write(delimited(messages.encode_request(request)))
    return messages.decode_response(kind, await peer.answer_bytes())


async def test_raw_bytes_are_signed_by_the_current_key_if_the_node_got_it_elsewhere(serve_both_keys, peer):
    serve_both_keys(new={"height": CHANGED})
    request = messages.SignRawBytesRequest(CHAIN, b"data", "block")
    signed = await exchange(peer, request, RequestKind.SIGN_RAW_BYTES)
    assert signed.signature == NEW.sign(messages.raw_sign_bytes(request))


async def test_relay_gets_the_key_that_a_vote_names_whatever_the_rpc_shows(serve_both_keys, peer):
    with rpc(CHANGED, lambda _height: [KEY]) as wrong:
        serve_both_keys(wrong)
        request = messages.PubKeyRequest(CHAIN, bytes.fromhex(NEW.address), CHANGED, unvoted=0)
        assert (await exchange(peer, request, RequestKind.PUB_KEY)).pub_key == NEW.pub_key


async def test_node_on_a_listed_chain_that_is_not_open_is_left_to_another_replica(seat, peer):
    seat.listed.append("fork-1")
    await peer.ask(PubKeyRequest("fork-1"))
    await eventually(lambda: seat.troubles)
    assert seat.troubles == ["closed"]
