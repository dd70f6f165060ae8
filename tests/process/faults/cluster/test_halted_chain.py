"""The manual's procedures for a halted chain: restarting the replicas, and confirming a skipped height."""

import asyncio

import pytest

from judge.errors import RemoteSignerError
from judge.signer_process import SignerProcessError, run_cmkms
from tests.support.liveness_markers import forget_markers
from tests.support.relay_process import behind_relay
from tests.support.replica_processes import CHAIN, READY, eventually, sign_without_proof, signed, vote

pytestmark = pytest.mark.slow

SKIPPED = 5
NODE_ASSUMED_SECONDS = 4
"""Longer than the guards take a node's last request as a sign that it is still connected."""


async def run(cluster, member, *words):
    return await asyncio.to_thread(run_cmkms, *words, "--home", str(cluster.homes[member]))


@pytest.fixture(params=["direct", "relay"])
def started(request, unborn, node):
    """Three replicas that have just started, and that dial the node either directly or through a relay."""
    if request.param == "relay":
        with behind_relay(unborn, node, unborn.members):
            yield unborn
    else:
        unborn.start_all()
        yield unborn


async def stop_node(cluster, node):
    """Stop the node, and wait until the replicas have noticed."""

    def states():
        chains = (chain for status in cluster.statuses().values() for chain in status.chains)
        return {connection.state for chain in chains for connection in chain.connections}

    await node.stop()
    await eventually(lambda: states() == {"dialling"}, cluster.logs)
    await asyncio.sleep(NODE_ASSUMED_SECONDS)


async def start_node(node):
    await node.start()
    await node.endpoint.wait_served(READY)
    await node.boot()


@pytest.mark.parametrize("outage", ["restart", "reboot"])
async def test_skipped_height_is_signed_after_a_confirmation_and_then_a_restart_of_the_node(started, node, outage):
    await asyncio.to_thread(started.wait_ready, READY)
    await signed(node, vote(1))
    for member in started.members:
        started.kill(member)
    if outage == "reboot":
        forget_markers(started)
        sign_without_proof(started)
    started.start_all()
    await asyncio.to_thread(started.wait_ready, READY)
    with pytest.raises(RemoteSignerError, match=f"height {SKIPPED} is skipped"):
        await signed(node, vote(SKIPPED))

    await run(started, "node-0", "chain", "allow-height", CHAIN, str(SKIPPED), "--confirm", CHAIN)
    await stop_node(started, node)
    await start_node(node)
    await signed(node, vote(SKIPPED))


async def test_replicas_restart_in_turn_during_a_halt_but_only_a_plain_wait_returns(started, node):
    await asyncio.to_thread(started.wait_ready, READY)
    await signed(node, vote(1))
    await stop_node(started, node)
    for member in started.members:
        await asyncio.to_thread(started.terminate, member)
        # The others can sign, so on them the command does not wait for this replica.
        await run(started, started.others(member)[0], "cluster", "wait")
        started.start(member)
        await run(started, member, "cluster", "wait")
        with pytest.raises(SignerProcessError, match="no node is connected"):
            await run(started, member, "cluster", "wait", "--all", "--timeout", "1")
    await start_node(node)
    await signed(node, vote(2))
