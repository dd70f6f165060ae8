"""Threshold signing with real processes: splitting an existing key, and resharing on a live chain."""

import asyncio
import json
import shutil
from pathlib import Path

import pytest

from judge.signer_cluster import CmkmsCluster, HomeSetup
from judge.signer_process import SignerProcessError
from tests.process.faults.cluster.machines import Machine, Machines
from tests.process.faults.cluster.operator import Operator
from tests.support.recovery_key import set_recovery_key
from tests.support.replica_processes import CHAIN, READY, eventually, signed, vote
from tests.support.timeouts import wait_until
from tests.support.votes import KEY

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]


class SharingMachine(Machine):
    """A host that reports on its key share."""

    @property
    def shown_key(self):
        """The public key that `cmkms key show` prints."""
        lines = self.run("key", "show").splitlines()
        return bytes.fromhex(next(line.split()[1] for line in lines if line.startswith("public_key")))

    @property
    def shares(self):
        """The names of the replica's share files."""
        return [path.name for path in self.home.glob("data/*/share-*")]


class SharingOperator(Operator):
    async def found(self, *names):
        """Bootstrap a cluster with a whole key, and split it."""
        await super().found(*names)
        await asyncio.gather(*(self.run(name, "change", CHAIN, "--shares", "--backed-up") for name in names))
        key_files = [self.machines[name].key_file for name in names]
        await eventually(lambda: not any(file.exists() for file in key_files), self.machines.logs, READY)

    async def add(self, present, new):
        """Start new hosts and add them to every peer list."""
        await asyncio.to_thread(self.machines.make_for_shares, *new, pub_key=self.machines[present[0]].shown_key)
        await asyncio.to_thread(self.machines.write_peer, present + new, on=present + new)
        self.machines.start(*new)
        await asyncio.to_thread(self.machines.restart, *present)
        await self.the_chain_goes_on()

    async def change_at(self, several, *members):
        """Run the same `cmkms cluster change` on several replicas and return their outputs."""
        words = [word for name in members for word in ("--member", name)]
        return await asyncio.gather(*(self.change(replica, *words) for replica in several))


@pytest.fixture
async def operator(tmp_path, node, oracle):
    with Machines(tmp_path, CHAIN, node.address, SharingMachine) as machines:
        operator = SharingOperator(machines, node)
        yield operator
        await operator.stop()
    assert oracle.violations == []


async def test_resharing_moves_key_to_new_hosts_while_chain_advances(operator):
    first = ("a", "b", "c")
    last = ("d", "e", "f")
    machines = operator.machines
    await operator.found(*first)
    key = machines["a"].shown_key
    await operator.add(first, last)
    for said in await operator.change_at(first, *first, *last):
        assert "are a, b, c, d, e, f (membership version 2)" in said
    operator.expect_smaller_majority()
    for said in await operator.change_at(("a", "d", "e", "f"), *last):
        assert "are d, e, f (membership version 3)" in said
    await asyncio.to_thread(machines.write_peer, last, on=last)
    await asyncio.gather(asyncio.to_thread(machines.stop, *first), asyncio.to_thread(machines.restart, *last))
    await operator.the_chain_goes_on()
    assert {machines[name].shown_key for name in last} == {key}
    assert [machines[name].shares for name in first] == [[], [], []]


async def test_lost_host_is_replaced_with_one_command_on_two_replicas(operator):
    machines = operator.machines
    await operator.found("a", "b", "c")
    machines["c"].kill()
    await asyncio.to_thread(machines.make_for_shares, "new", pub_key=machines["a"].shown_key, replica_id="c")
    machines["new"].write_peer([machines[name].line for name in ("a", "b", "new")])
    machines.start("new")
    for said in await asyncio.gather(*(operator.run(name, "add", machines["new"].line) for name in ("a", "b"))):
        assert f"init --shares --chain-id {CHAIN} --public-key {machines['a'].shown_key.hex()}" in said
        assert "are a, b, c" in said
    machines["a"].kill()
    await operator.the_chain_goes_on()


async def test_running_replacement_with_the_whole_key_joins_with_the_printed_command(tmp_path, node, oracle):
    with Machines(tmp_path, CHAIN, node.address) as machines:
        operator = Operator(machines, node)
        await operator.found("a", "b", "c")
        backup = Path(shutil.copy(machines["a"].key_file, tmp_path))
        split = ("change", CHAIN, "--shares", "--backed-up")
        await asyncio.gather(*(operator.run(name, *split) for name in ("a", "b", "c")))
        machines["c"].kill()
        await asyncio.to_thread(machines.make, "new", replica_id="c", key_file=backup)
        new = machines["new"]
        new.write_peer([machines[name].line for name in ("a", "b", "new")])
        machines.start("new")
        await eventually(lambda: "cmkms is up" in machines.logs().partition("--- new")[2], machines.logs, READY)
        key = json.loads(await asyncio.to_thread(machines["a"].run, "key", "show", "--json"))["public_key"]
        await asyncio.to_thread(new.run, "init", "--shares", "--chain-id", CHAIN, "--public-key", key)
        await asyncio.gather(*(operator.run(name, "add", new.line) for name in ("a", "b")))
        machines["a"].kill()
        await operator.the_chain_goes_on()
        await operator.stop()
    assert oracle.violations == []


def test_new_host_accepts_threshold_before_it_is_added(operator):
    machines = operator.machines
    names = ("a", "b", "new")
    machines.make_for_shares(*names, pub_key=KEY.pub_key)
    machines.write_peer(names, on=("new",))
    machines.start("new")
    wait_until(lambda: "cmkms is up" in machines.logs(), logs=machines.logs)
    assert "the threshold will be 3 once this replica has a share" in machines["new"].run("shares", "threshold", "3")


@pytest.mark.parametrize("has_consumer", [False, True], ids=["one chain", "another chain has the same key"])
async def test_running_cluster_splits_its_key(tmp_path, node, oracle, has_consumer):
    with CmkmsCluster(tmp_path, CHAIN, [node.address], home_setup=HomeSetup.CLUSTER_INIT) as cluster:
        node.knows(await asyncio.to_thread(cluster.initialize))
        set_recovery_key(cluster.homes.values())  # It does not count as a backup.
        cluster.start_all()
        await asyncio.to_thread(cluster.wait_ready, READY)
        await signed(node, vote(1))
        for replica in map(cluster.replica, cluster.members) if has_consumer else ():
            consumer = ("consumer-1", "--validator-addr", "tcp://127.0.0.1:1", "--key", str(replica.key_file))
            await asyncio.to_thread(replica.command, "chain", "add", *consumer, "--home", str(replica.home))
        replicas = [*map(cluster.replica, cluster.members)]

        def split(replica, *words):
            words = ("cluster", "change", CHAIN, "--shares", "--yes", *words, "--home", str(replica.home))
            return asyncio.to_thread(replica.command, *words)

        with pytest.raises(SignerProcessError, match="the key needs a backup"):
            await split(replicas[0])
        for answer in await asyncio.gather(*(split(replica, "--backed-up") for replica in replicas)):
            assert "2 of 3 replicas are needed to sign" in answer
            assert ("Another chain uses the same key" in answer) == has_consumer
        assert "this replica erases" in await split(replicas[0], "--backed-up"), "the command can be repeated"
        assert all(replica.key_file.exists() for replica in replicas), "the shares have not signed yet"

        await signed(node, vote(2))
        await eventually(lambda: not any(replica.key_file.exists() for replica in replicas), cluster.logs)
        assert len([*tmp_path.glob("**/consumer-1/priv_validator_key.json")]) == (3 if has_consumer else 0)
        cluster.kill("node-0")
        await signed(node, vote(3))
    assert oracle.violations == []


def test_rotation_to_shares_requires_a_recovery_key(tmp_path, node):
    with CmkmsCluster(tmp_path, CHAIN, [node.address], home_setup=HomeSetup.CLUSTER_INIT) as cluster:
        cluster.initialize()
        for home in cluster.homes.values():
            config = home / "config.toml"
            config.write_text(f'rpc = "http://127.0.0.1:1"\n{config.read_text()}')
        cluster.start_all()
        cluster.wait_ready(READY)
        replica = cluster.replica("node-0")
        with pytest.raises(SignerProcessError, match="cannot be rebuilt without a recovery key"):
            replica.command("key", "rotate", "--shares", "--yes", "--home", str(replica.home))
        assert "pending" not in replica.command("key", "show", "--home", str(replica.home))
