"""Tests for the relay's handling of individual faults, with a simulated network and virtual time."""

import asyncio

import pytest

from cmkms.nodes.relay.dispatcher import HEDGE_SECONDS, LONE_REFUSAL_SECONDS, MAX_RESPONSE_SECONDS
from cmkms.nodes.relay.listener import MAX_UNKNOWN_CALLERS
from judge.chain import block_id
from judge.values import MessageType, Time, Vote
from judge.wire import ErrorReply, PubKeyReply, PubKeyRequest, SignVoteRequest, decode_reply
from tests.sim.relay.loop import on
from tests.sim.relay.world import ADDRESS, CHAIN, KEY, LIES, LISTEN, Replica, hold, refuse, sign, simulated

SIGNED = 0.005
"""The signing deadline in the absence of faults, in seconds."""


async def up(world):
    """Start everything and sign one block."""
    world.start()
    await asyncio.sleep(2)
    await world.node.play(1)


@simulated
async def test_partitioned_replica_delays_signing_by_ten_milliseconds(world):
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


@pytest.mark.parametrize(("extension_bytes", "copies"), [(32, 3), (2**20, 1)])
@simulated
async def test_large_request_gets_more_time_before_every_replica_is_asked(world, extension_bytes, copies):
    await up(world)
    received = []
    for replica in world.replicas:
        replica.seconds = 3 * HEDGE_SECONDS
        replica.answer = lambda request: received.append(request) or sign(request)
    vote = Vote(
        MessageType.PRECOMMIT, 2, 0, block_id(2, 0), Time(1_700_000_002), ADDRESS, extension=bytes(extension_bytes)
    )

    answer, _ = await world.node.ask(SignVoteRequest(CHAIN, vote))

    assert not isinstance(decode_reply(answer), ErrorReply)
    assert len(received) == copies


@simulated
async def test_every_replica_knows_which_one_is_asked_first(world):
    await up(world)
    await asyncio.sleep(2)
    assert {replica.asked for replica in world.replicas} == {world.order[0]}


@simulated
async def test_killed_replica_causes_no_delay_and_rejoins_after_restart(world):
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
async def test_hung_replica_is_disconnected_and_can_reconnect(world):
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


@simulated
async def test_replicas_stay_connected_after_they_all_held_a_vote(world):
    await up(world)
    world.let_all_answer(sign, seconds=3.0)
    await world.node.ask_vote(2)
    world.let_all_answer(sign, seconds=0.1)
    await world.node.play(3)
    assert not world.log.events["connection closed"]


@pytest.mark.parametrize("idle", [0, 5], ids=["during a block", "between blocks"])
@pytest.mark.parametrize("delay", [0.3, 0.7, 1.2])
@simulated
async def test_replicas_stay_connected_when_their_links_slow_down(world, delay, idle):
    await up(world)
    world.network.delays = dict.fromkeys(world.order, delay)
    await asyncio.sleep(idle)
    for height in range(2, 10):
        assert max(await world.node.play(height)) < 2 * delay + HEDGE_SECONDS + SIGNED
        await asyncio.sleep(1)
    assert not world.log.events["connection closed"]


@simulated
async def test_distant_replica_does_not_extend_the_timeout_of_a_hung_one(world):
    await up(world)
    world.network.delays[world.order[-1]] = 0.7
    await asyncio.sleep(5)
    world.first.answer = hold
    await world.node.play(2)
    await asyncio.sleep(2.1)
    assert world.log.events["connection closed"] == 1


@pytest.mark.parametrize(("answer", "seconds", "refreshes"), [(sign, 0.001, 0), (sign, 0.1, 1), (refuse, 0.001, 1)])
@simulated
async def test_node_is_queried_whenever_a_guard_may_be_looking_for_a_new_block(world, answer, seconds, refreshes):
    await up(world)
    assert world.chain_state_wanted.is_set(), "the replicas have connected"
    world.chain_state_wanted.clear()
    world.let_all_answer(answer, seconds=seconds)
    await world.node.ask_vote(2)
    assert world.chain_state_wanted.is_set() == refreshes


@pytest.mark.parametrize("lie", LIES)
@simulated
async def test_false_response_from_one_replica_never_reaches_node(world, lie):
    await up(world)
    liar = world.first
    liar.answer = lie
    took = [seconds for height in range(2, 20) for seconds in await world.node.play(height)]
    assert world.node.oracle.refused == 0
    assert max(took) < HEDGE_SECONDS + SIGNED


@simulated
async def test_single_refusal_waits_for_signature_from_another_replica(world):
    await up(world)
    world.let_all_answer(sign, seconds=2.0)
    world.first.answer = refuse
    world.first.seconds = 0.001
    assert 2.0 < (await world.node.ask_vote(2))[1] < LONE_REFUSAL_SECONDS


@simulated
async def test_single_refusal_is_forwarded_after_timeout(world):
    await up(world)
    world.let_all_answer(hold)
    world.first.answer = refuse
    answer, seconds = await world.node.ask_vote(2)
    assert isinstance(decode_reply(answer), ErrorReply)
    assert seconds == pytest.approx(LONE_REFUSAL_SECONDS, abs=SIGNED)


@simulated
async def test_single_refusal_is_forwarded_immediately_if_no_other_replica_is_connected(world):
    await up(world)
    world.let_all_answer(refuse)
    for replica in world.replicas[1:]:
        replica.kill()
    answer, seconds = await world.node.ask_vote(2)
    assert isinstance(decode_reply(answer), ErrorReply)
    assert seconds < SIGNED


@simulated
async def test_single_refusal_is_forwarded_once_the_other_replicas_have_disconnected(world):
    await up(world)
    world.let_all_answer(hold)
    world.replicas[0].answer = refuse
    for seconds, replica in zip((0.5, 1.0), world.replicas[1:], strict=True):
        world.loop.call_later(seconds, replica.kill)
    answer, seconds = await world.node.ask_vote(2)
    assert isinstance(decode_reply(answer), ErrorReply)
    assert seconds == pytest.approx(1.0, abs=SIGNED)


@simulated
async def test_first_replica_to_connect_cannot_refuse_for_those_that_follow(world):
    first, *others = world.replicas
    first.answer = refuse
    world.node.start()
    world.start_relay()
    first.start()
    for replica in others:
        world.loop.call_later(1.0, replica.start)
    answer, _ = await world.node.ask_vote(2)
    assert not isinstance(decode_reply(answer), ErrorReply)


@simulated
async def test_majority_refusal_is_forwarded_immediately(world):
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
async def test_vote_is_held_until_a_replica_can_sign(world):
    await up(world)
    world.let_all_answer(hold)
    asked = asyncio.create_task(world.node.ask_vote(2))
    await asyncio.sleep(30)
    assert not asked.done()
    world.let_all_answer(sign)
    _, seconds = await asked
    assert 30 < seconds < 30 + MAX_RESPONSE_SECONDS + 2


@simulated
async def test_node_started_before_replicas_gets_key_from_first_to_connect(world):
    world.node.start()
    world.start_relay()
    asked = asyncio.create_task(world.node.ask(PubKeyRequest(CHAIN), tries=1))
    await asyncio.sleep(2)
    assert not asked.done()
    world.replicas[1].start()
    answer, _ = await asked
    assert decode_reply(answer) == PubKeyReply(KEY.pub_key, KEY.pub_key, "ed25519")


@simulated
async def test_replicas_detect_stopped_and_unresponsive_node(world):
    await up(world)
    assert {replica.state for replica in world.replicas} == {"connected"}
    world.node.hangs = True
    world.node.stop()
    await asyncio.sleep(0.05)
    assert {replica.state for replica in world.replicas} == {"dialling"}
    world.node.start()
    await asyncio.sleep(1)
    assert {replica.state for replica in world.replicas} == {"waiting"}
    world.node.hangs = False
    await world.node.play(2)
    assert world.order


@simulated
async def test_restarted_relay_resumes_signing_within_one_second(world):
    await up(world)
    world.kill_relay()
    await asyncio.sleep(0.1)
    world.start_relay()
    assert max(await world.node.play(2)) < 1.0


@simulated
async def test_unknown_clients_can_neither_respond_nor_block_replicas(world):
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
