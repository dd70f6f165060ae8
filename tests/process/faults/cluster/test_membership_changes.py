"""Membership changes as described in docs/OPERATING.md, while a sole validator's chain keeps advancing.

Hosts are added, removed and replaced in two ways: with a single command on a running cluster, and by rewriting `peer`
everywhere and restarting, as configuration management tools do.
"""

import asyncio
import shutil
from contextlib import closing

import pytest

from cmkms.core.guard.activation_marker import read_expected_guard
from cmkms.core.guard.disk_operations import Disk
from cmkms.core.membership.files import roster_of
from cmkms.core.membership.signed_statements import PromiseRecord
from cmkms.replica.home.key_loading import load_key
from judge.signer_process import SignerProcessError
from tests.process.faults.cluster.machines import Machine, Machines
from tests.process.faults.cluster.operator import Operator
from tests.support.guard_homes import open_offline
from tests.support.operator import config_of
from tests.support.replica_processes import CHAIN, READY, eventually, warnings

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


async def test_cluster_grows_from_one_to_five_and_shrinks_to_three_without_restart(operator):
    machines = operator.machines
    three = ("node-0", "node-1", "node-2")
    await operator.found("node-0")
    await operator.add("node-0", "node-1", "node-2")
    pids = {name: machines[name].pid for name in three}
    await operator.add("node-1", "node-3", "node-4")
    operator.expect_smaller_majority()
    assert "the members for chain testnet-1 are node-1, node-3, node-4" in await operator.run(
        "node-3", "remove", "node-0", "node-2"
    )
    assert {name: machines[name].pid for name in three} == pids
    gone = [machines["node-0"], machines["node-2"]]
    # A removed replica has no peers left, so it must drop its node instead of holding requests forever.
    await eventually(lambda: all(warnings(replica, "serves no node") for replica in gone), machines.logs, READY)
    with pytest.raises(SignerProcessError, match=r"node-0 is not a member; .*the members are node-1, node-3, node-4"):
        await operator.run("node-0", "remove", "node-1")
    await operator.the_chain_goes_on()
    await asyncio.to_thread(machines.stop, "node-0", "node-2")
    await asyncio.to_thread(machines.restart, "node-1", "node-3", "node-4")
    machines["node-3"].kill()
    await operator.the_chain_goes_on()


async def test_two_hosts_can_be_added_concurrently(operator):
    await operator.found("node-0", "node-1", "node-2")
    await asyncio.gather(operator.add("node-0", "node-3"), operator.add("node-1", "node-4"))
    operator.machines["node-0"].kill()
    operator.machines["node-1"].kill()
    await operator.the_chain_goes_on()


def close_guard(home):
    """Put a guard in the state that follows its first promise in a membership change."""
    config = config_of(home)
    files = load_key(config, config.chains[0]).files
    with closing(open_offline(files, Disk())) as guard:
        roster = roster_of(files, read_expected_guard(files.marker_file), ())
        guard._store_promise(PromiseRecord(roster))


async def test_bare_majority_signs_again_after_restart_during_membership_change(operator):
    machines = operator.machines
    await operator.found("node-0", "node-1", "node-2")
    await operator.stop()
    await asyncio.to_thread(machines.stop, "node-0", "node-1", "node-2")
    for name in ("node-0", "node-1"):
        close_guard(machines[name].home)

    machines.start("node-0", "node-1")

    assert "can sign" in (await asyncio.to_thread(machines["node-0"].run, "cluster", "wait", "--timeout", "40")).lower()


async def test_lost_guard_is_replaced_while_its_replica_runs(operator):
    machines = operator.machines
    await operator.found("node-0", "node-1", "node-2")
    assert "nothing to replace" in await operator.run("node-0", "renew-guard", "node-2")
    with pytest.raises(SignerProcessError, match="is not a member; the members are node-0, node-1, node-2"):
        await operator.run("node-0", "renew-guard", "node-7")
    for lose in (lambda home: (home / "data" / CHAIN / "guard").unlink(), lambda home: shutil.rmtree(home / "data")):
        await asyncio.to_thread(machines.stop, "node-2")
        lose(machines["node-2"].home)
        machines.start("node-2")
        await eventually(lambda: machines["node-0"].sees_all, machines.logs, READY)
        with pytest.raises(SignerProcessError, match="Run `cmkms cluster renew-guard node-2` there"):
            await operator.run("node-0", "renew-guard", "--timeout", "2", "node-2")
        assert "the members for chain testnet-1 are node-0, node-1, node-2" in await operator.run(
            "node-2", "renew-guard", "node-2"
        )
    machines["node-1"].kill()
    await operator.the_chain_goes_on()


async def test_mistyped_fingerprint_can_be_corrected_on_any_replica(operator):
    machines = operator.machines
    await operator.found("node-0", "node-1", "node-2")
    await asyncio.to_thread(machines.make, "node-3")
    line = machines["node-3"].line
    machines["node-3"].write_peer([line, machines["node-0"].line.partition("#")[0]])
    machines.start("node-3")
    slip = line[:-1] + ("0" if line[-1] != "0" else "1")
    with pytest.raises(SignerProcessError, match=r"does not match the fingerprint.*nothing was sent or changed"):
        await operator.run("node-0", "add", "--timeout", "3", slip)
    assert "the members for chain testnet-1 are node-0, node-1, node-2, node-3" in await operator.run(
        "node-1", "add", line
    )
    machines["node-1"].kill()
    await operator.the_chain_goes_on()


async def test_lost_host_is_replaced_with_one_command(operator):
    """The new host reuses the ID with a new identity. It is added on one replica, and the others accept it."""
    machines = operator.machines
    await operator.found("node-0", "node-1", "node-2")
    await asyncio.to_thread(machines.make, "new", replica_id="node-2")
    machines["new"].write_peer([machines["new"].line, machines["node-0"].line.partition("#")[0]])
    machines.start("new")
    with pytest.raises(SignerProcessError, match="node-2 is online and signing; stop it first"):
        await operator.run("node-0", "add", machines["new"].line)
    machines["node-2"].kill()
    assert "replaces the current member" in await operator.run("node-0", "add", machines["new"].line)
    machines["node-0"].kill()
    await operator.the_chain_goes_on()
    # The old host comes back, which has no effect.
    machines.start("node-2")
    machines.start("node-0")
    await operator.the_chain_goes_on()


async def test_address_change_propagates_to_all_replicas(operator):
    """The address is updated on the host itself and entered on just one other replica."""
    machines = operator.machines
    await operator.found("node-0", "node-1", "node-2")
    machines["node-2"].kill()
    machines["node-2"].move()
    machines.start("node-2")
    await operator.run("node-0", "add", machines["node-2"].line)
    await eventually(lambda: all(machines[name].sees_all for name in ("node-0", "node-1")), machines.logs, READY)
    await asyncio.to_thread(machines.restart, "node-1", "node-2")
    machines["node-0"].kill()
    await operator.the_chain_goes_on()


class ProvingMachine(Machine):
    """A host with the default settings, under which a guard with a doubt needs proof."""

    home_flags = ()


async def test_only_validator_shrinks_its_cluster_while_its_node_is_idle(tmp_path, node, oracle):
    with Machines(tmp_path, CHAIN, node.address, ProvingMachine) as machines:
        operator = Operator(machines, node)
        await operator.found(*(f"node-{number}" for number in range(5)))
        await operator.stop()
        run = machines["node-0"].run
        # `cluster remove` would refuse, because the guards could see no block.
        await asyncio.to_thread(run, "cluster", "change", "--yes", *(f"--member=node-{number}" for number in range(3)))
        await asyncio.to_thread(run, "chain", "allow-height", CHAIN, str(operator.height + 1), "--confirm", CHAIN)
        operator.resume()
        await operator.the_chain_goes_on()
        await operator.stop()
    assert oracle.violations == []


async def test_cluster_grows_to_five_and_shrinks_to_one_through_peer_lists(operator):
    await operator.found("node-0")
    await operator.grow(("node-0",), ("node-1", "node-2"))
    await operator.grow(("node-0", "node-1", "node-2"), ("node-3", "node-4"))
    await asyncio.to_thread(operator.machines.stop, "node-0", "node-4")
    await operator.the_chain_goes_on()
    operator.machines.start("node-0", "node-4")
    await operator.shrink(("node-1", "node-2", "node-3"), ("node-0", "node-4"))
    await operator.shrink(("node-2",), ("node-1", "node-3"))
