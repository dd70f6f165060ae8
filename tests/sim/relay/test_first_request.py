"""A new relay process knows only its configured key, and must learn the node's key whichever request comes first."""

import asyncio

import pytest

from cmkms.core.votes.values import NIL_BLOCK, BlockID, PartSetHeader, Proposal, SignedMsgType, Timestamp, Vote
from cmkms.keys.ed25519 import Ed25519Key
from cmkms.nodes.relay.answers import KINDS
from cmkms.nodes.relay.dispatcher import KEY_SECONDS
from cmkms.privval.messages import (
    PingRequest,
    PubKeyRequest,
    SignProposalRequest,
    SignRawBytesRequest,
    SignVoteRequest,
    decode_response,
    encode_request,
)
from tests.sim.relay.world import CHAIN, KEY, OTHER_KEY, sign, simulated

THIRD_KEY = Ed25519Key(b"3" * 32)
KEYS = {bytes.fromhex(key.address): key for key in (KEY, OTHER_KEY, THIRD_KEY)}
HEIGHT = 20
BLOCK = BlockID(b"b" * 32, PartSetHeader(1, b"p" * 32))
NOW = Timestamp(1_700_000_000, 0)


def vote(key, kind=SignedMsgType.PREVOTE, block=BLOCK, extension=b""):
    unsigned = Vote(kind, HEIGHT, 0, block, NOW, extension)
    return SignVoteRequest(CHAIN, unsigned, skip_extension_signing=False, validator=bytes.fromhex(key.address))


PROPOSAL = SignProposalRequest(CHAIN, Proposal(HEIGHT, 0, -1, BLOCK, NOW))
REQUESTS = {
    "proposal": lambda _key: PROPOSAL,
    "prevote": vote,
    "nil prevote": lambda key: vote(key, block=NIL_BLOCK),
    "precommit": lambda key: vote(key, SignedMsgType.PRECOMMIT),
    "nil precommit": lambda key: vote(key, SignedMsgType.PRECOMMIT, NIL_BLOCK),
    "extension": lambda key: vote(key, SignedMsgType.PRECOMMIT, extension=b"prices"),
    "raw bytes": lambda _key: SignRawBytesRequest(CHAIN, b"a compact block", "compactBlock"),
    "public key": lambda _key: PubKeyRequest(CHAIN),
}


def believing_in(current):
    """Respond like a replica that holds every key, and whose RPC shows `current` in the validator set."""

    def answer(request):
        is_choice = isinstance(request, PubKeyRequest) and request.unvoted
        return sign(request, current if is_choice else KEYS.get(getattr(request, "validator", b""), current))

    return answer


async def send(world, request):
    """Send a request as the node, and return the response. An unanswered request fails the test."""
    answer, _ = await world.node.ask(encode_request(request), tries=3)
    assert answer is not None
    return answer


async def running(world, key):
    world.start()
    world.let_all_answer(believing_in(key))
    await asyncio.sleep(2)
    assert await send(world, PubKeyRequest(CHAIN)) == sign(PubKeyRequest(CHAIN), key)


async def restart(world):
    world.kill_relay()
    await asyncio.sleep(0.1)
    world.start_relay()


async def hand_over(world):
    world.hand_over()
    await asyncio.sleep(0.6)


async def restart_and_ping(world):
    await restart(world)
    await send(world, PingRequest())


@pytest.mark.parametrize("name", REQUESTS)
@pytest.mark.parametrize("replace_relay", [restart, hand_over, restart_and_ping])
@pytest.mark.parametrize(("listed", "online"), [(1, 1), (3, 3), (3, 2)])
@simulated
async def test_first_request_is_answered_with_the_current_key(world, name, replace_relay, listed, online):
    world.keep_replicas(listed)
    await running(world, KEY)
    for replica in world.replicas[online:]:
        replica.kill()
    for key in KEYS.values():
        world.let_all_answer(believing_in(key))
        await replace_relay(world)
        for request in (REQUESTS[name](key), PROPOSAL):
            assert await send(world, request) == sign(request, key)
        await asyncio.sleep(5)


@pytest.mark.parametrize("name", REQUESTS)
@pytest.mark.parametrize("false_key", [KEY, THIRD_KEY], ids=["configured", "unknown"])
@simulated
async def test_fastest_replica_cannot_substitute_another_key(world, name, false_key):
    await running(world, OTHER_KEY)
    world.let_all_answer(believing_in(OTHER_KEY), seconds=0.3)
    world.replicas[0].answer = lambda request: sign(request, false_key)
    world.replicas[0].seconds = 0.001
    await restart(world)
    request = REQUESTS[name](OTHER_KEY)
    assert await send(world, request) == sign(request, OTHER_KEY)


@simulated
async def test_vote_is_signed_by_the_key_it_names_while_the_replicas_would_choose_another(world):
    await running(world, THIRD_KEY)
    await restart(world)
    for request in (vote(OTHER_KEY), PROPOSAL):
        assert await send(world, request) == sign(request, OTHER_KEY)


@simulated
async def test_node_that_returns_from_another_signer_gets_its_proposal_signed_by_the_new_key(world):
    await running(world, KEY)
    world.node.stop()
    world.let_all_answer(lambda request: sign(request, OTHER_KEY))
    world.node.start()
    assert await send(world, PROPOSAL) == sign(PROPOSAL, OTHER_KEY)


async def restart_with_one_replica(world, key):
    await running(world, key)
    for replica in world.replicas[1:]:
        replica.kill()
    await restart(world)


@simulated
async def test_one_replica_can_serve_the_configured_key(world):
    await restart_with_one_replica(world, KEY)
    answer, seconds = await world.node.ask(encode_request(PROPOSAL))
    assert answer == sign(PROPOSAL)
    assert seconds < KEY_SECONDS + 1


@simulated
async def test_unconfirmed_key_costs_the_proposal_but_not_the_votes(world):
    await restart_with_one_replica(world, OTHER_KEY)
    assert "too few replicas agree" in decode_response(KINDS[SignProposalRequest], await send(world, PROPOSAL)).error
    for request in (vote(OTHER_KEY), PROPOSAL):
        assert await send(world, request) == sign(request, OTHER_KEY)
