"""Fault isolation between two chains on one cluster, which share a leader but have separate guards and quorums."""

import asyncio
import re
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from itertools import count

import pytest
from typer.testing import CliRunner

from cmkms.cli import app
from cmkms.cli.open_chains import require_active
from cmkms.core.errors import OperatorError
from cmkms.core.files import make_private_dir
from cmkms.core.guard.custody import Custody, Holder
from cmkms.core.guard.record_file import readable_record
from cmkms.keys.ed25519 import Ed25519Key
from cmkms.keys.file import write_key_file
from judge.node import SimulatedNode
from judge.oracle import Oracle
from judge.signer_cluster import CmkmsCluster, HomeSetup
from judge.signer_process import run_cmkms
from tests.support.replica_processes import CHAIN, READY, eventually, make_cluster, vote

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

CHAINS = (CHAIN, "testnet-2")
KEYS = {chain: Ed25519Key(bytes([number]) * 32) for number, chain in enumerate(CHAINS, start=1)}


@dataclass
class TwoChainCluster:
    """A cluster and one node for each chain."""

    cluster: CmkmsCluster
    nodes: dict[str, SimulatedNode]
    heights: dict[str, count[int]] = field(default_factory=lambda: {chain: count(1) for chain in CHAINS})

    async def sign(self, *chains):
        """Request the next height concurrently on the given chains, or on all of them by default."""
        asked = [self.nodes[chain].sign_vote(vote(next(self.heights[chain]))) for chain in chains or CHAINS]
        await asyncio.gather(*asked)

    async def restart(self, member):
        """Start a killed replica and wait until it is healthy."""
        self.cluster.start(member)
        replica = self.cluster.replica(member)
        await eventually(replica.healthy, self.cluster.logs)


def configure(cluster, nodes):
    """Configure both chains in every home, each with its own key."""
    for member in cluster.members:
        home = cluster.replica(member).home
        text = (home / "config.toml").read_text()
        whole = [line for line in text.splitlines() if not line.startswith(("chain_id", "validator_addr"))]
        for chain in CHAINS:
            folder = home / "priv" / chain
            make_private_dir(folder)
            write_key_file(folder / "priv_validator_key.json", KEYS[chain])
            whole += ["[[chain]]", f'id = "{chain}"', f'validator_addr = ["{nodes[chain].address}"]']
            whole += [f'key = "priv/{chain}/priv_validator_key.json"']
        (home / "config.toml").write_text("\n".join(whole) + "\n")


@pytest.fixture
async def pair(tmp_path):
    oracle = Oracle(CHAINS)
    async with AsyncExitStack() as stack:
        nodes = {
            chain: await stack.enter_async_context(SimulatedNode("tcp://127.0.0.1:0", chain, witness=oracle))
            for chain in CHAINS
        }
        cluster = stack.enter_context(make_cluster(tmp_path, nodes[CHAIN].address))
        await asyncio.to_thread(configure, cluster, nodes)
        cluster.start_all(never_signed=())
        first = cluster.replica(cluster.members[0])
        begin = ("cluster", "activate", "--never-signed", "--yes", "--home", str(first.home))
        await asyncio.to_thread(first.command, *begin)
        await asyncio.to_thread(cluster.wait_ready, READY)
        for chain, node in nodes.items():
            assert await node.boot() == KEYS[chain].pub_key
        yield TwoChainCluster(cluster, nodes)
    assert oracle.violations == []
    assert oracle.signed


async def test_both_chains_keep_signing_with_their_own_keys_after_failover(pair):
    await pair.sign()
    for _ in range(3):
        leader = await asyncio.to_thread(pair.cluster.wait_leader, READY)
        pair.cluster.kill(leader)
        await pair.sign()
        await pair.restart(leader)
        await asyncio.to_thread(pair.cluster.wait_ready, READY)
    await pair.sign()


async def test_lost_guard_of_one_chain_does_not_affect_another(pair):
    """Each chain loses its guard on a different replica, and each still has a quorum."""
    await pair.sign()
    lost = dict(zip(CHAINS, pair.cluster.members, strict=False))
    for chain, member in lost.items():
        pair.cluster.kill(member)
        (pair.cluster.replica(member).home / "data" / chain / "guard").unlink()
        await pair.restart(member)
    await pair.sign()
    for chain, member in lost.items():
        # With this replica down, the chain has two guards left and the other chain only one.
        await asyncio.to_thread(pair.cluster.terminate, member)
        assert pair.cluster.replica(member).exit_code == 0
        await pair.sign(chain)
        await pair.restart(member)
        await pair.sign()


async def test_renewing_the_guards_of_all_chains_takes_one_restart(pair):
    await pair.sign()
    member, _, _ = pair.cluster.members
    replica = pair.cluster.replica(member)
    pair.cluster.kill(member)
    for chain in CHAINS:
        (replica.home / "data" / chain / "guard").unlink()
    await pair.restart(member)

    said = await asyncio.to_thread(run_cmkms, "cluster", "renew-guard", member, "--yes", "--home", str(replica.home))

    assert all(f"done: the members for chain {chain}" in said for chain in CHAINS)
    assert replica.log_file.read_text().count('"stopping"') == 1
    await pair.sign()


async def test_export_and_missed_reclaim_of_one_chain_do_not_affect_another(pair):
    await pair.sign()
    (kept, moved) = CHAINS
    (first, _, last) = pair.cluster.members
    home = ("--home", str(pair.cluster.replica(first).home))

    def custodies():
        guards = (member / "data" / moved / "guard" for member in pair.cluster.homes.values())
        return {readable_record(guard).custody for guard in guards}

    await pair.nodes[moved].stop()
    await asyncio.to_thread(run_cmkms, "state", "export", moved, *home)
    await eventually(lambda: custodies() == {Custody(1, Holder.EXPORTED)}, custodies)
    await pair.sign(kept)
    pair.cluster.kill(last)
    await asyncio.to_thread(run_cmkms, "cluster", "activate", moved, "--confirm", moved, *home)
    await pair.restart(last)
    await eventually(lambda: custodies() == {Custody(2)}, custodies)
    await pair.sign(kept)


async def test_member_is_removed_only_from_a_replica_that_can_change_both_chains(pair):
    await pair.sign()
    first, second, leaving = pair.cluster.members
    home = pair.cluster.replica(first).home
    key = f"priv/{CHAINS[1]}/priv_validator_key.json"

    async def remove(at):
        words = ["cluster", "remove", leaving, "--yes", "--home", str(pair.cluster.replica(at).home)]
        return await asyncio.to_thread(CliRunner().invoke, app, words)

    pair.cluster.kill(first)
    (home / key).rename(home / "hidden")
    await pair.restart(first)
    refused = await remove(first)
    assert (refused.exit_code, f"{CHAINS[1]} is not open" in refused.stderr) == (2, True)

    (home / "hidden").rename(home / key)
    await asyncio.to_thread(pair.cluster.wait_ready, READY)
    done = await remove(second)
    assert (done.exit_code, done.stdout.count("done: the members")) == (0, 2)
    await pair.sign()


async def test_removal_warns_of_a_chain_that_only_the_other_replicas_serve(pair):
    await pair.sign()
    first, second, leaving = pair.cluster.members
    home = ("--home", str(pair.cluster.replica(first).home))
    await asyncio.to_thread(run_cmkms, "chain", "remove", CHAINS[1], "--yes", *home)
    ran = await asyncio.to_thread(CliRunner().invoke, app, ["cluster", "remove", leaving, "--yes", *home])
    assert re.search(f"{CHAINS[1]}.* is not configured on this replica.* on {second}", ran.stderr)


async def test_chain_that_is_active_only_on_the_peers_blocks_a_change_unless_they_are_leaving(pair):
    await pair.sign()
    first, second, third = pair.cluster.members
    home = str(pair.cluster.replica(first).home)
    active = {CHAINS[0]}
    with pytest.raises(OperatorError, match=f"{CHAINS[1]} is active on {second} but not on this replica"):
        await asyncio.to_thread(require_active, home, active, distrusted={third})
    await asyncio.to_thread(require_active, home, active, distrusted={second, third})


async def test_chain_with_locked_shares_does_not_stop_a_chain_with_a_whole_key_and_recovers(tmp_path):
    shared, whole = CHAINS
    oracle = Oracle(CHAINS)
    key_file = tmp_path / "whole.json"
    passphrase = tmp_path / "passphrase"
    write_key_file(key_file, KEYS[whole])
    passphrase.touch(0o600)
    passphrase.write_text("correct horse")
    async with AsyncExitStack() as stack:
        nodes = {
            chain: await stack.enter_async_context(SimulatedNode("tcp://127.0.0.1:0", chain, witness=oracle))
            for chain in CHAINS
        }
        cluster = stack.enter_context(
            CmkmsCluster(tmp_path, shared, [nodes[shared].address], home_setup=HomeSetup.SHARES)
        )
        nodes[shared].knows(await asyncio.to_thread(cluster.initialize))
        nodes[whole].knows(KEYS[whole].pub_key)
        homes = [("--home", str(home)) for home in cluster.homes.values()]
        for home in homes:
            await asyncio.to_thread(run_cmkms, "shares", "seal", "--by", f"file:{passphrase}", *home)
            add = ("chain", "add", whole, "--validator-addr", nodes[whole].address, "--key", str(key_file))
            await asyncio.to_thread(run_cmkms, *add, *home)
        cluster.start_all(never_signed=())
        await asyncio.to_thread(run_cmkms, "cluster", "activate", "--never-signed", "--yes", *homes[0])
        pair = TwoChainCluster(cluster, nodes)
        await pair.sign()

        for member in cluster.members:
            await asyncio.to_thread(cluster.terminate, member)
        hidden = passphrase.rename(tmp_path / "hidden")
        for member in cluster.members:
            await pair.restart(member)
        await pair.sign(whole)
        assert str(passphrase) in await asyncio.to_thread(run_cmkms, "status", shared, *homes[0])
        hidden.rename(passphrase)
        await asyncio.to_thread(cluster.wait_ready, READY)
        await pair.sign()
    assert oracle.violations == []
