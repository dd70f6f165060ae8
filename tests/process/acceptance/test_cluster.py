"""Acceptance tests of a three-replica cluster with two nodes: consistency, failover and loss of quorum.

All tests share one cluster. Each test signs at a new height and leaves all three replicas able to sign.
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

# Failover after kill -9 takes 0.15 s by design, and the node's retry adds 0.1 s.
TAKEOVER_SECONDS = within(1.0)

# Time limit for a replica to exit after SIGTERM.
EXIT_SECONDS = within(2.0)

# Long enough that a request that was wrongly not held would have been answered.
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
    """Run a chain on the first node until shortly after `done` completes, and return its steps."""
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


# ---------------------------------------------------------------------------------------------------------- consistency


async def test_last_signature_is_replicated_to_every_replica(cluster, height):
    await cluster.node.sign_vote(prevote(height))

    def all_know():
        statuses = cluster.cluster.statuses().values()
        return {status.last_signed for status in statuses} == {HRS(height, 0, 2)}

    await cluster.eventually(all_know, "all replicas know")


async def test_every_replica_returns_the_same_signature(cluster, height):
    first = await cluster.node.sign_vote(prevote(height))
    for member in cluster.cluster.members:
        await cluster.serve_by(partial(eq, member))
        again = await cluster.node.sign_vote(prevote(height, time=SOME_TIME.later(5)))

        assert again.reply == first.reply
        await refuses_another_block(cluster.node, height)


async def test_same_vote_with_different_timestamps_from_two_nodes_gets_one_signature(cluster):
    for _ in range(30):
        height = await cluster.next_height()
        asked = [prevote(height, time=SOME_TIME.later(number)) for number in range(len(cluster.nodes))]
        pairs = zip(cluster.nodes, asked, strict=True)
        answers = await asyncio.gather(*(node.sign_vote(vote) for node, vote in pairs))

        assert len({(answer.reply.vote.signature, answer.reply.vote.time) for answer in answers}) == 1


async def test_only_one_of_two_conflicting_votes_is_signed(cluster):
    for _ in range(30):
        height = await cluster.next_height()
        asked = [prevote(height, block=block_id(height, number)) for number in range(len(cluster.nodes))]
        pairs = zip(cluster.nodes, asked, strict=True)
        results = await asyncio.gather(*(node.sign_vote(vote) for node, vote in pairs), return_exceptions=True)

        assert sum(isinstance(result, RemoteSignerError) for result in results) == 1
        assert sum(not isinstance(result, BaseException) for result in results) == 1


async def test_leader_and_follower_give_the_same_reply(cluster, height):
    """One node is connected to the leader and the other to a follower, which forwards the request."""
    leader = await cluster.leader()
    second = await cluster.eventually(lambda: cluster.cluster.connected_to(cluster.nodes[1].address), "served")
    await cluster.serve_by(lambda replica: (replica == leader) != (second == leader))
    first, other = await asyncio.gather(
        cluster.nodes[0].sign_proposal(proposal(height)), cluster.nodes[1].sign_proposal(proposal(height))
    )

    assert first.reply == other.reply
    for node in cluster.nodes:
        with pytest.raises(RemoteSignerError):
            await node.sign_proposal(proposal(height, block=block_id(height, 7)))


# -------------------------------------------------------------------------------------------------------------- crashes


async def test_failover_after_leader_is_killed(cluster, height):
    leader = await cluster.leader()
    await cluster.serve_by(lambda replica: replica != leader)
    cluster.cluster.kill(leader)

    answer = await cluster.node.sign_vote(prevote(height))
    assert answer.waited < TAKEOVER_SECONDS
    assert await asyncio.to_thread(cluster.cluster.wait_leader, 5.0, other_than=leader) != leader


async def test_sign_state_survives_killing_all_replicas(cluster, height):
    signed = await cluster.node.sign_vote(prevote(height))
    for member in cluster.cluster.members:
        cluster.cluster.kill(member)
    cluster.cluster.start_all()

    await refuses_another_block(cluster.node, height)
    with pytest.raises(RemoteSignerError):
        await cluster.node.sign_vote(prevote(height - 1))
    again = await cluster.node.sign_vote(prevote(height, time=SOME_TIME.later(1)))
    assert again.reply == signed.reply


# ---------------------------------------------------------------------------------------------------- graceful shutdown


async def test_graceful_shutdown_transfers_leadership_without_losing_requests(cluster):
    leader = await cluster.leader()
    await cluster.serve_by(lambda replica: replica != leader)

    async def stop():
        await asyncio.sleep(0.2)
        assert await asyncio.to_thread(cluster.cluster.terminate, leader) < EXIT_SECONDS

    steps = await play_until(cluster, asyncio.create_task(stop()))
    assert cluster.cluster.replica(leader).exit_code == 0
    assert {step.attempts for step in steps} == {1}
    assert max(step.waited for step in steps) < TAKEOVER_SECONDS


# --------------------------------------------------------------------------------------------------- hangs, quorum loss


async def test_paused_leader_is_replaced_and_resumes_without_disruption(cluster, height):
    leader = await cluster.leader()
    await cluster.serve_by(lambda replica: replica != leader)
    cluster.cluster.pause(leader)
    first = await cluster.node.sign_vote(prevote(height))
    cluster.cluster.resume(leader)
    steps = [step async for step in run_chain(cluster.node, ChainPlan(height + 1, heights=8))]

    assert first.waited < TAKEOVER_SECONDS
    assert max(step.waited for step in steps) < TAKEOVER_SECONDS


async def test_request_is_held_until_quorum_is_restored(cluster, height):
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
