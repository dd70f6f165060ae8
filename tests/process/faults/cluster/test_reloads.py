"""Edits that reach all hosts at once take effect in place, even with key shares."""

import asyncio
import json

import pytest

from cmkms.cli.commands.cluster.pending_chains import ask_history
from cmkms.cli.commands.cluster.starting_point import missing_request
from cmkms.cli.replica_client import ReplicaClient
from cmkms.problems.commands import NodeRunsOtherChain
from cmkms.replica.control.requests import GetMachines, SetPeers
from judge.errors import RemoteSignerError
from judge.node import SimulatedNode
from judge.signer_cluster import CmkmsCluster, HomeSetup
from judge.signer_process import run_cmkms
from tests.support.replica_processes import CHAIN, READY, eventually, vote

pytestmark = pytest.mark.timeout(180)

FORK = "testnet-2"


@pytest.fixture
async def shared(tmp_path, node, oracle):
    """A cluster with key shares that has signed height 1. Teardown checks that no replica has restarted."""
    with CmkmsCluster(tmp_path, CHAIN, [node.address], home_setup=HomeSetup.SHARES) as cluster:
        node.knows(await asyncio.to_thread(cluster.initialize))
        cluster.start_all()
        await asyncio.to_thread(cluster.wait_ready, READY)
        await node.sign_vote(vote(1))
        yield cluster
        assert logged(cluster, '"stopping"') == 0
    assert oracle.violations == []


def logged(cluster, text):
    return sum(log.read_text().count(text) for log in cluster.directory.glob("node-*/*.log"))


async def run(cluster, *words, member="node-0"):
    return await asyncio.to_thread(run_cmkms, *words, "--home", str(cluster.homes[member]))


async def test_edited_chain_keeps_signing_and_renewing_its_shares(shared, node):
    connections = node.endpoint.accepted
    for config in (home / "config.toml" for home in shared.homes.values()):
        config.write_text(f'raw_bytes = "celestia"\n{config.read_text()}')
    await eventually(lambda: logged(shared, "config.toml has changed") == 3, shared.logs)
    await node.sign_vote(vote(2))
    assert node.endpoint.accepted == connections
    await run(shared, "shares", "renew")
    await node.sign_vote(vote(3))


async def test_new_peer_list_leaves_an_active_key_open(shared, node):
    connections = node.endpoint.accepted
    for home in shared.homes.values():
        replica = ReplicaClient(str(home))
        lines = [*replica.call(GetMachines()).peers, f"node-3=127.0.0.1:1#{'ab' * 32}"]
        assert not replica.call(SetPeers(lines=lines)).is_restarting
        await eventually(lambda: replica.call(GetMachines()).peers == lines, shared.logs)  # noqa: B023 - awaited here
    await node.sign_vote(vote(2))
    assert node.endpoint.accepted == connections
    assert logged(shared, "the peer list has changed") == 0
    assert "node-3" in json.loads(await run(shared, "shares", "show", "--output=json"))["holders"]


@pytest.mark.parametrize("name", [FORK, pytest.param(f"{FORK}#2", marks=pytest.mark.slow)])
async def test_fork_shares_the_connection_but_not_the_guards(shared, node, name):
    address = node.address
    connections = node.endpoint.accepted
    for member in shared.members:  # Each opens its share after the ones before it have announced theirs.
        await run(shared, "chain", "add", name, "--validator-addr", address, member=member)
    await run(shared, "cluster", "activate", FORK, "--never-signed", "--yes")
    await node.sign_vote(vote(2))
    assert node.endpoint.accepted == connections
    assert f"{FORK}  can sign; on standby, because its node is running {CHAIN}" in await run(shared, "chain", "list")
    history = ask_history(ReplicaClient(str(shared.homes["node-0"]), FORK), FORK)
    assert missing_request(history) == NodeRunsOtherChain(CHAIN)
    await node.stop()

    async with SimulatedNode(address, FORK) as forked:
        await forked.boot()
        await forked.sign_vote(vote(1))
        with pytest.raises(RemoteSignerError):
            await forked.sign_vote(vote(2, block=1), chain_id=CHAIN)
        await forked.sign_vote(vote(2, block=1))
        for member in shared.members:
            advice = await run(shared, "chain", "remove", CHAIN, "--yes", member=member)
            assert f"shred -u {shared.homes[member]}/data/{CHAIN}/share-" in advice
        await forked.sign_vote(vote(3))
        assert forked.endpoint.accepted == 1
