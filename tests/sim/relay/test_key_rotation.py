"""Check that the relay gives the node the right public key during a key rotation."""

import asyncio

from cmkms.nodes.relay.dispatcher import HEDGE_SECONDS, MAX_RESPONSE_SECONDS
from cmkms.privval.messages import PubKeyRequest as ForwardedKeyRequest
from judge.wire import PubKeyRequest
from tests.sim.relay.world import CHAIN, KEY, OTHER_KEY, hold, sign, simulated

CHANGED = 5
"""The first height at which the new key votes."""


def _by_height(request):
    """Respond like a replica that can look up the validator set for each height."""
    if not isinstance(request, ForwardedKeyRequest):
        return sign(request)
    return sign(request, OTHER_KEY if request.height >= CHANGED else KEY)


async def _key(world):
    answer, _ = await world.node.ask(PubKeyRequest(CHAIN))
    return next(key for key in (KEY, OTHER_KEY) if key.pub_key in answer)


@simulated
async def test_all_replicas_learn_height_although_one_signs_all_votes(world):
    world.start()
    await asyncio.sleep(2)
    world.let_all_answer(_by_height)
    for height in range(1, CHANGED):
        await world.node.play(height)
    assert await _key(world) is OTHER_KEY


@simulated
async def test_key_reported_too_late_costs_one_height(world):
    world.start()
    await asyncio.sleep(2)
    for height in range(1, CHANGED):
        await world.node.play(height)
    world.let_all_answer(hold)
    assert await _key(world) is KEY
    world.let_all_answer(_by_height)
    await asyncio.sleep(MAX_RESPONSE_SECONDS)  # Until then, the replicas might only be slow.
    assert await _key(world) is OTHER_KEY


@simulated
async def test_fastest_replica_cannot_keep_node_on_old_key(world):
    world.start()
    await asyncio.sleep(2)
    world.let_all_answer(_by_height, seconds=0.02)
    world.replicas[0].answer = sign
    world.replicas[0].seconds = 0.001
    for height in range(1, CHANGED):
        await world.node.play(height)
    assert [await _key(world) for _ in range(4)][1:] == [OTHER_KEY] * 3


@simulated
async def test_lagging_node_gets_key_immediately_with_one_replica_connected(world):
    world.start()
    await asyncio.sleep(2)
    await world.node.play(1)
    for replica in world.replicas[1:]:
        replica.kill()
    await asyncio.sleep(0.1)

    waits = [(await world.node.ask(PubKeyRequest(CHAIN)))[1] for _ in range(5)]

    assert max(waits) < HEDGE_SECONDS
    world.let_all_answer(lambda request: sign(request, OTHER_KEY))
    assert await _key(world) is KEY
