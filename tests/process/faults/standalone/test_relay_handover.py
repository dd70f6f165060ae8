"""A relay that is told to hand over first answers the node's pending request, without hiding the loss of the node."""

import asyncio
import signal

import pytest

from cmkms.nodes.relay.dispatcher import MAX_RESPONSE_SECONDS
from tests.support.relay_process import accepted_by
from tests.support.replica_processes import eventually
from tests.support.standalone_replica import PATIENCE, signs, vote


@pytest.fixture
async def pending(replica, node, relay):
    """A vote that is waiting for a paused replica, while the relay has been told to hand over."""
    await replica.start(never_signed=True)
    await accepted_by(node, relay)
    assert await signs(node, vote(1))
    await asyncio.to_thread(relay.start_standby, PATIENCE)
    replica.process.send_signal(signal.SIGSTOP)
    pending = asyncio.create_task(signs(node, vote(2)))
    await asyncio.sleep(0.2)
    relay.process.send_signal(signal.SIGUSR1)
    yield pending
    pending.cancel()


@pytest.mark.parametrize("seconds", [0.2, pytest.param(3.0, marks=pytest.mark.slow)])
async def test_next_request_after_a_slow_vote_goes_to_the_successor(replica, node, relay, pending, seconds):
    following = asyncio.create_task(signs(node, vote(3)))  # The node sends it as soon as it has the response.
    await asyncio.sleep(seconds)
    replica.process.send_signal(signal.SIGCONT)
    assert await asyncio.gather(pending, following) == [True, True]
    await eventually(lambda: "handed over" in relay.logs(), relay.logs)
    assert (node.endpoint.accepted, len(replica.events("validator connected"))) == (1, 1)


@pytest.mark.slow
async def test_node_that_is_lost_meanwhile_is_not_hidden_from_the_replica(replica, node, relay, pending):
    await asyncio.sleep(0.2)
    pending.cancel()
    await node.stop()
    # The relay would give up after `MAX_RESPONSE_SECONDS` even if it had noticed nothing.
    await eventually(lambda: '"connections":0' in relay.logs(), relay.logs, MAX_RESPONSE_SECONDS - 1)
    replica.process.send_signal(signal.SIGCONT)
    await replica.logged("validator connection: reset")
