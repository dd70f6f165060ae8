"""A relay passes its connections to its successor, and the guards are interrupted only if the node is really lost."""

import asyncio
import signal
from itertools import count
from tempfile import TemporaryDirectory

import pytest

from judge.node import SimulatedNode, witnesses
from tests.support.relay_process import accepted_by, behind_relay
from tests.support.releases import NOW, PREVIOUS, command_of
from tests.support.replica_processes import CHAIN, READY, events, eventually, signed, vote


@pytest.fixture
def transport():
    return "tcp"


@pytest.fixture
async def node(oracle, seen, transport):
    with TemporaryDirectory() as directory:  # A socket's path has to be short.
        address = f"unix://{directory}/privval.sock" if transport == "unix" else "tcp://127.0.0.1:0"
        async with SimulatedNode(address, CHAIN, witness=witnesses(oracle, seen.append)) as node:
            yield node
    assert oracle.violations == []


@pytest.fixture
async def relay(unborn, node):
    """A relay that all replicas have connected to, and through which height 1 was signed."""
    with behind_relay(unborn, node, unborn.members) as relay:
        await asyncio.to_thread(unborn.wait_ready, READY)
        await accepted_by(node, relay)
        await signed(node, vote(1))
        await eventually(lambda: relay.ready() and len(relay.connected()) == 3, relay.logs, READY)
        await all_have_logged_their_connection(unborn)
        yield relay


def connections(cluster):
    """Count the connections that the replicas have made to the relay."""
    logs = (events(cluster.replica(member)) for member in cluster.members)
    return sum(event["event"] == "validator connected" for log in logs for event in log)


async def all_have_logged_their_connection(cluster):
    """The relay lists a replica after the handshake, but the replica logs the connection only at the first ping."""
    await eventually(lambda: connections(cluster) == 3, cluster.logs, READY)


@pytest.mark.parametrize("transport", ["unix", pytest.param("tcp", marks=pytest.mark.slow)])
async def test_handover_under_load_closes_no_connection(unborn, node, relay):
    heights = count(2)
    for _ in range(2):
        await asyncio.to_thread(relay.start_standby, READY)
        handover = asyncio.create_task(asyncio.to_thread(relay.switch_to_standby, READY))
        while not handover.done():
            await node.sign_vote(vote(next(heights)))
        await handover
    await node.sign_vote(vote(next(heights)))
    await asyncio.to_thread(relay.wait_ready, READY)
    assert len(relay.connected()) == 3
    assert (node.endpoint.accepted, connections(unborn)) == (1, 3)

    await node.stop()
    await eventually(
        lambda: not any(status.serves(relay.address) for status in unborn.statuses().values()), unborn.logs
    )


@pytest.mark.slow
async def test_replica_that_owes_responses_keeps_its_connection(unborn, node, relay):
    standby = await asyncio.to_thread(relay.start_standby, READY)
    late = unborn.others(unborn.leader(), relay.first())[0]
    unborn.pause(late)
    await asyncio.sleep(1.2)  # The relay pings it once a second.
    assert await asyncio.to_thread(relay.process.wait_after, signal.SIGUSR1, READY) == 0
    unborn.resume(late)
    await node.sign_vote(vote(2))
    await asyncio.to_thread(relay.wait_ready, READY)
    assert (len(relay.connected()), connections(unborn)) == (3, 3), standby.tail()


@pytest.mark.slow
async def test_successor_keeps_only_the_replicas_that_it_lists(unborn, node, relay):
    await asyncio.to_thread(relay.admit, {member: unborn.homes[member] for member in ("node-0", "node-1")})
    await asyncio.to_thread(relay.hand_over, READY)
    await node.sign_vote(vote(2))
    await asyncio.to_thread(relay.wait_ready, READY)
    assert (relay.connected(), node.endpoint.accepted) == (["node-0", "node-1"], 1)
    await eventually(lambda: not unborn.statuses()["node-2"].serves(relay.address), unborn.logs)


@pytest.mark.slow
async def test_hung_successor_neither_hides_the_lost_node_nor_blocks_the_next_relay(unborn, node, relay):
    (await asyncio.to_thread(relay.start_standby, READY)).send_signal(signal.SIGSTOP)
    assert await asyncio.to_thread(relay.process.wait_after, signal.SIGUSR1, READY) == 0
    assert "did not take over" in relay.logs()
    await eventually(
        lambda: not any(status.serves(relay.address) for status in unborn.statuses().values()), unborn.logs
    )
    relay.start()
    await signed(node, vote(2))
    assert node.endpoint.accepted == 2


@pytest.mark.slow
async def test_successor_that_has_exited_is_passed_over_and_a_crash_is_survived(node, relay):
    (await asyncio.to_thread(relay.start_standby, READY)).kill_9()
    await asyncio.to_thread(relay.hand_over, READY)
    await node.sign_vote(vote(2))
    assert node.endpoint.accepted == 1
    await asyncio.to_thread(relay.start_standby, READY)
    relay.process.kill_9()
    await signed(node, vote(3))
    assert node.endpoint.accepted == 2


@pytest.mark.slow
async def test_relay_hands_over_to_and_from_the_previous_release(unborn, node):
    earlier = command_of(PREVIOUS, unborn.directory)
    unborn.replica("node-2").program = earlier
    heights = count(1)
    with behind_relay(unborn, node, unborn.members, earlier) as relay:
        await asyncio.to_thread(unborn.wait_ready, READY)
        await accepted_by(node, relay)
        await signed(node, vote(next(heights)))
        await eventually(lambda: len(relay.connected()) == 3, relay.logs, READY)
        await all_have_logged_their_connection(unborn)
        for relay.program in (NOW, earlier, NOW):
            await asyncio.to_thread(relay.hand_over, READY)
            await signed(node, vote(next(heights)))
        assert (node.endpoint.accepted, connections(unborn)) == (1, 3)

        await asyncio.to_thread(relay.admit, {"node-2": unborn.homes["node-2"]})
        await eventually(lambda: relay.ready() and relay.connected() == ["node-2"], relay.logs, READY)
        await signed(node, vote(next(heights)))
