"""The relay's behaviour during single faults of replicas, with simulated network and time."""

import asyncio

import pytest

from cmkms.nodes.relay.dispatch import HEDGE_SECONDS, HELD_SECONDS, LONE_REFUSAL_SECONDS
from cmkms.nodes.relay.listener import MAX_UNKNOWN_CALLERS
from cmkms.nodes.relay.relay import SILENT_SECONDS
from judge.wire import ErrorReply, PubKeyReply, PubKeyRequest, decode_reply
from tests.sim.relay.loop import on
from tests.sim.relay.world import CHAIN, KEY, LIES, LISTEN, Replica, hold, refuse, sign, simulated

SIGNED = 0.005
"""The limit for a signature without a fault (s)."""


async def up(world):
    """Start everything, and make a block."""
    world.start()
    await asyncio.sleep(2)
    await world.node.play(1)


@simulated
async def test_an_unplugged_machine_costs_ten_milliseconds(world):
    await up(world)
    took = []
    for height in range(2, 12):
        victim = world.first
        victim.unplug()
        took.append(await world.node.play(height))
        victim.plug_in()
        await asyncio.sleep(10)
    for first, *others in took:
        assert HEDGE_SECONDS <= first < HEDGE_SECONDS + SIGNED
        assert max(others) < SIGNED


@simulated
async def test_every_replica_knows_which_one_is_asked_first(world):
    await up(world)
    await asyncio.sleep(2)
    assert {replica.asked for replica in world.replicas} == {world.order[0]}


@simulated
async def test_a_killed_replica_costs_nothing_and_is_used_again_later(world):
    await up(world)
    victim = world.first
    victim.kill()
    await asyncio.sleep(0.01)
    took = await world.node.play(2)
    assert victim.name not in world.order
    victim.start()
    await asyncio.sleep(1)
    assert victim.name in world.order
    assert max(took) < SIGNED


@simulated
async def test_a_hanging_replica_is_disconnected_and_may_return(world):
    await up(world)
    victim = world.first
    victim.answer = hold
    await world.node.play(2)
    await asyncio.sleep(3)
    assert world.log.events["connection closed"] == 1
    victim.answer = sign
    await asyncio.sleep(1)
    assert len(world.order) == 3
    assert max(await world.node.play(3)) < SIGNED


@pytest.mark.parametrize("lie", LIES)
@simulated
async def test_a_false_answer_of_one_replica_never_reaches_the_node(world, lie):
    await up(world)
    liar = world.first
    liar.answer = lie
    took = [seconds for height in range(2, 20) for seconds in await world.node.play(height)]
    assert world.node.oracle.refused == 0
    assert max(took) < HEDGE_SECONDS + SIGNED


@simulated
async def test_a_single_refusal_waits_for_another_replicas_signature(world):
    await up(world)
    world.let_all_answer(sign, seconds=2.0)
    world.first.answer, world.first.seconds = refuse, 0.001
    assert 2.0 < (await world.node.play(2))[1] < LONE_REFUSAL_SECONDS


@simulated
async def test_a_single_refusal_is_passed_on_after_a_timeout(world):
    await up(world)
    world.let_all_answer(hold)
    world.first.answer = refuse
    answer, seconds = await world.node.ask_vote(2)
    assert isinstance(decode_reply(answer), ErrorReply)
    assert seconds == pytest.approx(LONE_REFUSAL_SECONDS, abs=SIGNED)


@simulated
async def test_refusals_of_most_replicas_are_passed_on_immediately(world):
    await up(world)
    for replica in world.replicas[:2]:
        replica.answer = refuse
    world.replicas[2].answer = hold
    answer, seconds = await world.node.ask_vote(2)
    assert isinstance(decode_reply(answer), ErrorReply)
    world.let_all_answer(sign)
    answer, _ = await world.node.ask_vote(2)
    assert not isinstance(decode_reply(answer), ErrorReply)
    assert seconds < HEDGE_SECONDS + SIGNED


@simulated
async def test_a_vote_that_no_replica_can_sign_waits_until_one_can(world):
    await up(world)
    world.let_all_answer(hold)
    asked = asyncio.create_task(world.node.ask_vote(2))
    await asyncio.sleep(30)
    assert not asked.done()
    world.let_all_answer(sign)
    _, seconds = await asked
    assert 30 < seconds < 30 + HELD_SECONDS + 2


@simulated
async def test_a_node_that_starts_before_its_replicas_gets_the_key_from_the_first_one(world):
    world.node.start()
    world.start_relay()
    asked = asyncio.create_task(world.node.ask(PubKeyRequest(CHAIN), tries=1))
    await asyncio.sleep(2)
    assert not asked.done()
    world.replicas[1].start()
    answer, _ = await asked
    assert decode_reply(answer) == PubKeyReply(KEY.pub_key, KEY.pub_key, "ed25519")


@simulated
async def test_replicas_detect_a_stopped_and_a_silent_node(world):
    await up(world)
    assert {replica.state for replica in world.replicas} == {"connected"}
    world.node.hangs = True
    world.node.stop()
    await asyncio.sleep(SILENT_SECONDS + 1)
    assert {replica.state for replica in world.replicas} == {"dialling"}
    world.node.start()
    await asyncio.sleep(1)
    assert {replica.state for replica in world.replicas} == {"waiting"}
    world.node.hangs = False
    await world.node.play(2)
    assert world.order


@simulated
async def test_a_killed_relay_is_replaced_by_the_next_within_a_second(world):
    await up(world)
    world.kill_relay()
    await asyncio.sleep(0.1)
    world.start_relay()
    assert max(await world.node.play(2)) < 1.0


@simulated
async def test_unknown_callers_neither_answer_nor_block_replicas(world):
    stranger = Replica(world, "stranger", 99)
    world.node.start()
    world.start_relay()
    stranger.start()
    for _ in range(2 * MAX_UNKNOWN_CALLERS):
        await asyncio.sleep(0.01)
        await on("stranger", world.loop.create_connection(asyncio.Protocol, *LISTEN.split(":")))
    asked = asyncio.create_task(world.node.ask(PubKeyRequest(CHAIN), tries=1))
    await asyncio.sleep(2)
    assert not asked.done()
    for replica in world.replicas:
        replica.start()
    await asked
    await asyncio.sleep(1)
    assert len(world.order) == 3
    assert max(await world.node.play(1)) < SIGNED
