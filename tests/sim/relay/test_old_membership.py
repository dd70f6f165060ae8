"""A relay uses no replica whose membership is older than a majority's, and that costs the other replicas nothing."""

import asyncio

import pytest

from cmkms.nodes.link import REDIAL_SECONDS
from cmkms.nodes.relay.dispatcher import HEDGE_SECONDS, LONE_REFUSAL_SECONDS
from cmkms.nodes.relay.membership_reports import GATHER_SECONDS
from cmkms.privval.memberships import KeyMembership
from cmkms.privval.messages import PubKeyRequest
from judge.wire import ErrorReply, decode_reply
from tests.sim.relay.world import ADDRESS, CHAIN, OTHER_KEY, PING_SECONDS, hold, refuse, sign, simulated

SIGNED = 0.005
"""The signing deadline in the absence of faults, in seconds."""
WARNING = "not using a replica that has an old membership; run `cmkms status` on it"
STANDALONE = KeyMembership(CHAIN, ADDRESS, 1, needed=1)


def of_three(number, chain_id=CHAIN, address=ADDRESS):
    return KeyMembership(chain_id, address, number, needed=2)


def report(world, *memberships):
    for replica, membership in zip(world.replicas, memberships, strict=True):
        replica.memberships = (membership,) if membership else ()


def let_only(world, signer):
    """Make the other replicas hold every vote, so that a signature can come only from `signer`."""
    for replica in world.replicas:
        replica.answer = sign if replica is signer else hold_votes


def hold_votes(request):
    return sign(request) if isinstance(request, PubKeyRequest) else hold(request)


async def start(world, *replicas):
    world.node.start()
    world.start_relay()
    for replica in replicas:
        replica.start()


async def up(world, *memberships):
    """Start everything and sign one block."""
    report(world, *memberships)
    world.start()
    await asyncio.sleep(2 * PING_SECONDS)  # The node's first ping lets the replicas in.
    await world.node.play(1)


async def is_signed(world, height, seconds=3):
    """Return True if the node gets a signature in time. It keeps asking afterward."""
    world.vote = asyncio.ensure_future(world.node.ask_vote(height))
    await asyncio.wait([world.vote], timeout=seconds)
    return world.vote.done() and not isinstance(decode_reply(world.vote.result()[0]), ErrorReply)


@simulated
async def test_outdated_replica_is_not_asked_but_stays_connected_and_is_told_why(world):
    await up(world, STANDALONE, of_three(2), of_three(2))
    stale, *others = world.replicas
    asked = []
    stale.answer = lambda request: asked.append(type(request)) or sign(request)
    for replica in others:
        replica.seconds = 2 * HEDGE_SECONDS
    for height in range(2, 8):
        await world.node.play(height)
        await asyncio.sleep(1)
    assert set(asked) == {PubKeyRequest}
    assert [replica.newer for replica in world.replicas] == [(KeyMembership(CHAIN, ADDRESS, 2),), (), ()]
    assert (world.log.events[WARNING], world.log.events["connection closed"]) == (1, 0)


@simulated
async def test_signature_of_a_replica_that_has_just_connected_is_discarded(world):
    await up(world, of_three(2), of_three(2), of_three(2))
    stale = world.replicas[0]
    stale.kill()
    stale.memberships = (STANDALONE,)
    let_only(world, stale)
    asyncio.get_running_loop().call_later(0.5, stale.start)  # It is sent the open request before it has reported.
    assert not await is_signed(world, 2)


@simulated
async def test_reports_count_while_their_replicas_are_disconnected_and_after_the_node_restarts(world):
    await up(world, STANDALONE, of_three(2), of_three(2))
    for replica in world.replicas[1:]:
        replica.kill()
    world.node.stop()
    await asyncio.sleep(5)
    world.node.start()
    assert not await is_signed(world, 2, seconds=30)
    assert world.order == ["node-0"]


@pytest.mark.parametrize("is_relay_new", [True, False], ids=["the relay restarts", "the node was down"])
@simulated
async def test_standalone_replica_that_connects_first_waits_for_the_reports_of_the_others(world, is_relay_new):
    await up(world, STANDALONE, None, None)
    stale, *others = world.replicas
    for replica in others:
        replica.kill()
    world.node.stop()
    if is_relay_new:
        world.hand_over()
    await asyncio.sleep(5)
    report(world, STANDALONE, of_three(2), of_three(2))
    let_only(world, stale)
    world.node.start()
    for replica in others:
        asyncio.get_running_loop().call_later(1, replica.start)
    assert not await is_signed(world, 2, seconds=4)


@simulated
async def test_wait_for_the_reports_starts_over_if_the_node_restarts_during_it(world):
    report(world, STANDALONE, None, None)
    await start(world, world.replicas[0])
    assert not await is_signed(world, 1, seconds=GATHER_SECONDS)
    world.vote.cancel()
    world.node.stop()
    await asyncio.sleep(5)
    world.node.start()
    assert not await is_signed(world, 2, seconds=GATHER_SECONDS)


@simulated
async def test_standalone_replica_signs_after_a_short_wait_if_the_other_listed_replicas_are_absent(world):
    report(world, STANDALONE, None, None)
    await start(world, world.replicas[0])
    for height in (1, 3):
        assert await is_signed(world, height, seconds=GATHER_SECONDS + 1.5)
        assert (await world.node.ask_vote(height + 1))[1] < SIGNED
        world.node.stop()
        world.node.start()
    assert not world.log.events[WARNING]


@pytest.mark.parametrize(
    ("listed", "needed"), [(1, 1), (2, 1), (2, 2), (3, 2)], ids=["1 of 1", "1 of 2", "2 of 2", "2 of 3"]
)
@simulated
async def test_member_signs_at_once_although_no_other_has_reached_the_relay(world, listed, needed):
    world.keep_replicas(listed)
    world.replicas[0].memberships = (KeyMembership(CHAIN, ADDRESS, 1, needed),)
    await start(world, world.replicas[0])
    assert await is_signed(world, 1, seconds=REDIAL_SECONDS[1] + 0.1)


@simulated
async def test_refusal_of_an_outdated_replica_never_reaches_the_node(world):
    await up(world, of_three(1), of_three(1), of_three(1))
    let_only(world, None)
    world.replicas[0].answer = refuse
    for replica in world.replicas[1:]:
        replica.kill()
    world.hand_over()  # A relay that has just started expects the other replicas to follow.
    await asyncio.sleep(0.6)
    assert not await is_signed(world, 2, seconds=0.1)  # The refusal arrives before the newer reports.
    report(world, of_three(1), of_three(2), of_three(2))
    for replica in world.replicas[1:]:
        replica.answer = sign
        replica.seconds = LONE_REFUSAL_SECONDS + 0.5
        replica.start()
    assert not isinstance(decode_reply((await world.vote)[0]), ErrorReply)


@simulated
async def test_replica_that_is_late_in_a_change_costs_nothing_and_raises_no_warning(world):
    await up(world, of_three(1), of_three(1), of_three(1))
    late = world.first
    for replica in world.replicas:
        replica.memberships = (of_three(1 if replica is late else 2),)
    await asyncio.sleep(1)  # This is one round of pings.
    assert max(await world.node.play(2)) < SIGNED
    late.memberships = (of_three(2),)
    let_only(world, late)
    assert (await world.node.ask_vote(3))[1] < HEDGE_SECONDS + SIGNED
    world.let_all_answer(sign)
    assert "connection closed" not in world.log.events
    await asyncio.sleep(3)
    assert (world.log.events[WARNING], late.newer) == (0, ())


@simulated
async def test_replica_that_catches_up_signs_the_open_request(world):
    await up(world, of_three(1), of_three(2), of_three(2))
    stale = world.replicas[0]
    let_only(world, stale)
    assert not await is_signed(world, 2, seconds=2.5)
    stale.memberships = (of_three(2),)
    await asyncio.wait_for(world.vote, 1 + SIGNED)
    await asyncio.sleep(2)
    assert stale.newer == ()


@pytest.mark.parametrize(
    "others",
    [
        pytest.param((of_three(2**64 - 1), of_three(2)), id="one lies high"),
        pytest.param((of_three(1), of_three(2)), id="one lies low"),
        pytest.param((of_three(9), None), id="one has not reported"),
        pytest.param((of_three(9, chain_id="fork-1"),) * 2, id="another chain"),
        pytest.param((of_three(9, address=bytes.fromhex(OTHER_KEY.address)),) * 2, id="another key"),
    ],
)
@simulated
async def test_replica_is_used_unless_a_majority_is_ahead_with_the_same_key(world, others):
    await up(world, of_three(2), *others)
    let_only(world, world.replicas[0])
    assert await is_signed(world, 2, seconds=HEDGE_SECONDS + SIGNED)


@simulated
async def test_replica_that_is_behind_only_with_another_key_is_used(world):
    await up(world, of_three(1), of_three(1), of_three(1))
    for replica, number in zip(world.replicas, (1, 5, 5), strict=True):
        replica.memberships += (of_three(number, address=bytes.fromhex(OTHER_KEY.address)),)
    await asyncio.sleep(3)
    let_only(world, world.replicas[0])
    assert await is_signed(world, 2, seconds=HEDGE_SECONDS + SIGNED)


@simulated
async def test_replica_of_an_earlier_release_is_used_whatever_the_others_report(world):
    await up(world, None, of_three(5), of_three(5))
    let_only(world, world.replicas[0])
    assert await is_signed(world, 2, seconds=HEDGE_SECONDS + SIGNED)


@simulated
async def test_rebuilt_cluster_is_used_once_a_quorum_of_it_has_reported(world):
    await up(world, of_three(5), of_three(5), of_three(5))
    world.replicas[2].kill()
    report(world, of_three(1), of_three(1), None)
    await asyncio.sleep(1)
    assert max(await world.node.play(2)) < SIGNED


@simulated
async def test_reports_are_forgotten_with_their_replicas_but_survive_a_change_of_name(world):
    await up(world, STANDALONE, of_three(2), of_three(2))
    stale = world.replicas[0]
    for replica in world.replicas[1:]:
        replica.kill()
    world.relay.replica_list.edit({replica.identity.public_key: f"new-{replica.name}" for replica in world.replicas})
    assert not await is_signed(world, 2)
    world.relay.replica_list.edit({stale.identity.public_key: "node-0", b"1" * 32: "node-1", b"2" * 32: "node-2"})
    await asyncio.wait_for(world.vote, SIGNED)
