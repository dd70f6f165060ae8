"""What three replicas promise together, whichever of them is killed, stopped, paused or asked. Two nodes ask them.

One cluster for the whole file; each test goes higher, and leaves three replicas that can sign.
"""

import asyncio
import time
from contextlib import aclosing
from functools import partial
from operator import eq

import pytest
import pytest_asyncio

from judge.chain import ChainPlan, block_id, run_chain
from judge.errors import RemoteSignerError
from judge.values import HRS
from tests.support.attachment import SOME_TIME, TRANSPORTS, attached, prevote, proposal
from tests.support.timeouts import within

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.timeout(300)]

# Seconds. A takeover after kill -9 takes 0.15 by design, a node's own retry 0.1 more.
TAKEOVER_SECONDS = within(1.0)

# Seconds in which a replica must have ended after SIGTERM.
EXIT_SECONDS = within(2.0)

# Seconds in which a held request would have been answered if anything were wrong.
HELD_SECONDS = 1.0


@pytest_asyncio.fixture(loop_scope="module", scope="module")
async def running(tmp_path_factory):
    directory = tmp_path_factory.mktemp("cluster")
    addresses = (TRANSPORTS["tcp"], TRANSPORTS["unix"].format(directory))
    async with attached(directory, *addresses, replicas=3) as attachment:
        yield attachment


@pytest_asyncio.fixture(loop_scope="module")
async def cluster(running):
    yield running
    for member in running.cluster.alive:
        running.cluster.resume(member)
    await running.at_full_strength()


@pytest_asyncio.fixture(loop_scope="module")
async def height(cluster):
    return await cluster.next_height()


async def refuses_another_block(node, height):
    with pytest.raises(RemoteSignerError):
        await node.sign_vote(prevote(height, block=block_id(height, 7)))


async def play_until(cluster, done):
    """Run a chain at the first node until `done`, and a little longer; returns its steps."""
    steps = []
    after = 0
    async with aclosing(
        run_chain(cluster.node, ChainPlan(await cluster.next_height(), None, block_seconds=0.01))
    ) as chain:
        async for step in chain:
            steps.append(step)
            after += done.done()
            if after > 30:
                break
    done.result()
    cluster.reached(steps[-1].hrs.height)
    return steps


# ------------------------------------------------------------------------------------------------ three that are one


async def test_every_replica_knows_what_was_signed_last(cluster, height):
    await cluster.node.sign_vote(prevote(height))

    def all_know():
        statuses = cluster.cluster.statuses().values()
        return {status.last_signed for status in statuses} == {HRS(height, 0, 2)}

    await cluster.eventually(all_know, "all replicas know")


async def test_whichever_replica_the_node_is_served_by_signs_and_gives_the_same_answer(cluster, height):
    first = await cluster.node.sign_vote(prevote(height))
    for member in cluster.cluster.members:
        await cluster.serve_by(partial(eq, member))
        again = await cluster.node.sign_vote(prevote(height, time=SOME_TIME.later(5)))

        assert again.reply == first.reply
        await refuses_another_block(cluster.node, height)


async def test_two_nodes_that_ask_for_one_vote_at_different_times_get_one_signature(cluster):
    for _ in range(30):
        height = await cluster.next_height()
        asked = [prevote(height, time=SOME_TIME.later(number)) for number in range(len(cluster.nodes))]
        pairs = zip(cluster.nodes, asked, strict=True)
        answers = await asyncio.gather(*(node.sign_vote(vote) for node, vote in pairs))

        assert len({(answer.reply.vote.signature, answer.reply.vote.time) for answer in answers}) == 1


async def test_of_two_nodes_that_ask_for_different_blocks_one_is_served(cluster):
    for _ in range(30):
        height = await cluster.next_height()
        asked = [prevote(height, block=block_id(height, number)) for number in range(len(cluster.nodes))]
        pairs = zip(cluster.nodes, asked, strict=True)
        results = await asyncio.gather(*(node.sign_vote(vote) for node, vote in pairs), return_exceptions=True)

        assert sum(isinstance(result, RemoteSignerError) for result in results) == 1
        assert sum(not isinstance(result, BaseException) for result in results) == 1


async def test_nodes_at_different_replicas_are_answered_alike(cluster, height):
    """One asks the holder of the lease, the other a replica that has to forward."""
    holder = await cluster.holder()
    second = await cluster.eventually(lambda: cluster.cluster.connected_to(cluster.nodes[1].address), "served")
    await cluster.serve_by(lambda replica: (replica == holder) != (second == holder))
    first, other = await asyncio.gather(
        cluster.nodes[0].sign_proposal(proposal(height)), cluster.nodes[1].sign_proposal(proposal(height))
    )

    assert first.reply == other.reply
    for node in cluster.nodes:
        with pytest.raises(RemoteSignerError):
            await node.sign_proposal(proposal(height, block=block_id(height, 7)))


# --------------------------------------------------------------------------------------------------- killed, kill -9


async def test_another_replica_takes_over_from_a_killed_holder(cluster, height):
    holder = await cluster.holder()
    await cluster.serve_by(lambda replica: replica != holder)
    cluster.cluster.kill(holder)

    answer = await cluster.node.sign_vote(prevote(height))
    assert answer.waited < TAKEOVER_SECONDS
    assert await asyncio.to_thread(cluster.cluster.wait_holder, 5.0, other_than=holder) != holder


async def test_a_cluster_killed_as_a_whole_remembers_what_it_signed(cluster, height):
    signed = await cluster.node.sign_vote(prevote(height))
    for member in cluster.cluster.members:
        cluster.cluster.kill(member)
    cluster.cluster.start_all()

    await refuses_another_block(cluster.node, height)
    with pytest.raises(RemoteSignerError):
        await cluster.node.sign_vote(prevote(height - 1))
    again = await cluster.node.sign_vote(prevote(height, time=SOME_TIME.later(1)))
    assert again.reply == signed.reply


# ------------------------------------------------------------------------------------------------ stopped in good order


async def test_a_holder_that_is_asked_to_stop_hands_over_and_no_request_is_lost(cluster):
    holder = await cluster.holder()
    await cluster.serve_by(lambda replica: replica != holder)

    async def stop():
        await asyncio.sleep(0.2)
        assert await asyncio.to_thread(cluster.cluster.terminate, holder) < EXIT_SECONDS

    steps = await play_until(cluster, asyncio.create_task(stop()))
    assert cluster.cluster.replica(holder).exit_code == 0
    assert {step.attempts for step in steps} == {1}
    assert max(step.waited for step in steps) < TAKEOVER_SECONDS


# ------------------------------------------------------------------------------------------------- paused, outnumbered


async def test_a_paused_holder_is_replaced_and_disturbs_nobody_when_it_wakes(cluster, height):
    holder = await cluster.holder()
    await cluster.serve_by(lambda replica: replica != holder)
    cluster.cluster.pause(holder)
    first = await cluster.node.sign_vote(prevote(height))
    cluster.cluster.resume(holder)
    steps = [step async for step in run_chain(cluster.node, ChainPlan(height + 1, heights=8))]

    assert first.waited < TAKEOVER_SECONDS
    assert max(step.waited for step in steps) < TAKEOVER_SECONDS


async def test_without_a_majority_a_request_waits_and_is_answered_once_there_is_one(cluster, height):
    serving = await cluster.served_by()
    one, other = cluster.cluster.others(serving)
    cluster.cluster.kill(one)
    cluster.cluster.kill(other)
    begun = time.monotonic()
    asking = asyncio.create_task(cluster.node.sign_vote(prevote(height)))
    done, _ = await asyncio.wait([asking], timeout=HELD_SECONDS)
    assert not done
    cluster.cluster.start(one)

    answer = await asking
    assert time.monotonic() - begun > HELD_SECONDS
    assert answer.reply.vote.time == SOME_TIME
