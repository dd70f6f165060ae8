"""Machines are added, removed and replaced exactly as in docs/OPERATING.md, and a sole validator's chain continues.

By one command while all run, and by `peer`, which programs write for all before a restart.
"""

import asyncio
import shutil
from contextlib import closing

import pytest

from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.expected_guard import read_expected_guard
from cmkms.core.membership.files import roster_of
from cmkms.core.membership.signed_statements import PromiseRecord
from cmkms.replica.home.key_loading import load_key
from judge.signer_process import SignerProcessError
from tests.support.guard_homes import open_offline
from tests.support.operator import config_of
from tests.support.replica_processes import CHAIN, READY, eventually, warnings

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


async def test_one_replica_grows_to_three_then_five_then_three_others_without_a_restart(operator):
    machines, three = operator.machines, ("node-0", "node-1", "node-2")
    await operator.found("node-0")
    await operator.add("node-0", "node-1", "node-2")
    pids = {name: machines[name].pid for name in three}
    await operator.add("node-1", "node-3", "node-4")
    assert "signed for by node-1, node-3, node-4" in await operator.run("node-3", "remove", "node-0", "node-2")
    assert {name: machines[name].pid for name in three} == pids
    gone = [machines["node-0"], machines["node-2"]]
    # After all others stopped connecting to it, a node there would wait in vain.
    await eventually(lambda: all(warnings(replica, "serves no node") for replica in gone), machines.logs, READY)
    with pytest.raises(SignerProcessError, match=r"node-0 is not a member; .*the members are node-1, node-3, node-4"):
        await operator.run("node-0", "remove", "node-1")
    await operator.the_chain_goes_on()
    await asyncio.to_thread(machines.stop, "node-0", "node-2")
    await asyncio.to_thread(machines.restart, "node-1", "node-3", "node-4")
    machines["node-3"].kill()
    await operator.the_chain_goes_on()


async def test_two_operators_can_add_machines_at_the_same_time(operator):
    await operator.found("node-0", "node-1", "node-2")
    await asyncio.gather(operator.add("node-0", "node-3"), operator.add("node-1", "node-4"))
    operator.machines["node-0"].kill()
    operator.machines["node-1"].kill()
    await operator.the_chain_goes_on()


def close_guard(home):
    """Leave a guard as it is after its first promise in a membership change."""
    config = config_of(home)
    files = load_key(config, config.chains[0]).files
    with closing(open_offline(files, Disk())) as guard:
        roster = roster_of(files, read_expected_guard(files.marker_file), ())
        guard._keep(PromiseRecord(roster))


async def test_a_bare_majority_that_restarts_during_a_change_signs_again(operator):
    machines = operator.machines
    await operator.found("node-0", "node-1", "node-2")
    await operator.stop()
    await asyncio.to_thread(machines.stop, "node-0", "node-1", "node-2")
    for name in ("node-0", "node-1"):
        close_guard(machines[name].home)

    machines.start("node-0", "node-1")

    assert "can sign" in (await asyncio.to_thread(machines["node-0"].run, "cluster", "wait", "--timeout", "40")).lower()


async def test_a_lost_guard_is_replaced_while_its_replica_runs(operator):
    machines = operator.machines
    await operator.found("node-0", "node-1", "node-2")
    assert "nothing to replace" in await operator.run("node-0", "replace", "node-2")
    with pytest.raises(SignerProcessError, match="is not a member; the members are node-0, node-1, node-2"):
        await operator.run("node-0", "replace", "node-7")
    for lose in (lambda home: (home / "data" / CHAIN / "guard").unlink(), lambda home: shutil.rmtree(home / "data")):
        await asyncio.to_thread(machines.stop, "node-2")
        lose(machines["node-2"].home)
        machines.start("node-2")
        await eventually(lambda: machines["node-0"].sees_all, machines.logs, READY)
        with pytest.raises(SignerProcessError, match="Run `cmkms cluster renew-guard node-2` there"):
            await operator.run("node-0", "replace", "--timeout", "2", "node-2")
        assert "signed for by node-0, node-1, node-2" in await operator.run("node-2", "replace", "node-2")
    machines["node-1"].kill()
    await operator.the_chain_goes_on()


async def test_a_mistyped_fingerprint_can_be_corrected_at_any_replica(operator):
    machines = operator.machines
    await operator.found("node-0", "node-1", "node-2")
    await asyncio.to_thread(machines.make, "node-3")
    line = machines["node-3"].line
    machines["node-3"].write_peer([line, machines["node-0"].line.partition("#")[0]])
    machines.start("node-3")
    slip = line[:-1] + ("0" if line[-1] != "0" else "1")
    with pytest.raises(SignerProcessError, match="`peer unreachable`"):
        await operator.run("node-0", "add", "--timeout", "3", slip)
    assert "signed for by node-0, node-1, node-2, node-3" in await operator.run("node-1", "add", line)
    machines["node-1"].kill()
    await operator.the_chain_goes_on()


async def test_a_lost_machine_is_replaced_by_one_command(operator):
    """With its old id and a new identity. It is typed at one replica, and all accept it when it signs."""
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
    # The old one starts again, and changes nothing.
    machines.start("node-2")
    machines.start("node-0")
    await operator.the_chain_goes_on()


async def test_all_replicas_find_a_machine_with_a_new_address(operator):
    """Its own line is corrected on it, and typed at one other replica."""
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


async def test_one_replica_grows_to_five_and_shrinks_to_one_by_commands(operator):
    await operator.found("node-0")
    await operator.grow(("node-0",), ("node-1", "node-2"))
    await operator.grow(("node-0", "node-1", "node-2"), ("node-3", "node-4"))
    await asyncio.to_thread(operator.machines.stop, "node-0", "node-4")
    await operator.the_chain_goes_on()
    operator.machines.start("node-0", "node-4")
    await operator.shrink(("node-1", "node-2", "node-3"), ("node-0", "node-4"))
    await operator.shrink(("node-2",), ("node-1", "node-3"))
