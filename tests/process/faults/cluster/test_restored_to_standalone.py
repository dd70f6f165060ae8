"""A host is restored to when it was a standalone replica, after the cluster behind its relay has grown to three."""

import asyncio
import json
import re
import shutil
import subprocess

import pytest

from cmkms.nodes.relay.dispatcher import LONE_REFUSAL_SECONDS
from judge.signer_process import CMKMS, environment
from tests.process.faults.cluster.machines import Machines
from tests.process.faults.cluster.operator import Operator
from tests.support.relay_process import accepted_by
from tests.support.replica_processes import CHAIN, READY, eventually, signed, vote
from tests.support.screens import unwrapped

MEMBERS = ("node-0", "node-1", "node-2")
CURRENT = MEMBERS[1:]
REASON = "its membership is out of date: it has version 1, but most of the relay's replicas have version 2"

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


@pytest.fixture
async def operator(tmp_path, node, oracle, relay):
    """The operator of a cluster in which node-0 has just been restored and started."""
    with Machines(tmp_path, CHAIN, relay.address) as machines:
        await asyncio.to_thread(machines.make, "node-0")
        restored = machines["node-0"]
        await asyncio.to_thread(machines.write_peer, ["node-0"], on=["node-0"])
        relay.initialize({"node-0": restored.home})
        relay.start()
        machines.start("node-0", never_signed=True)
        await accepted_by(node, relay)
        operator = Operator(machines, node)
        operator.begin(restored.pub_key())
        await operator.the_chain_goes_on()

        await asyncio.to_thread(machines.stop, "node-0")
        shutil.copytree(restored.home, tmp_path / "snapshot")
        restored.move()  # The members will not find it at the address in the snapshot, so it cannot catch up.
        machines.start("node-0")
        await operator.add("node-0", *CURRENT)
        await eventually(lambda: relay.connected() == [*MEMBERS], relay.logs, READY)

        await asyncio.to_thread(machines.stop, "node-0")
        await operator.the_chain_goes_on()
        shutil.rmtree(restored.home)
        shutil.copytree(tmp_path / "snapshot", restored.home)
        machines.start("node-0")
        await eventually(lambda: REASON in restored.log_tail(), machines.logs, READY)
        yield operator
        await operator.stop()
    assert oracle.violations == []


async def run(machine, *words):
    command = [*CMKMS, *words, "--home", machine.home]
    return await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, env=environment())


async def test_node_gets_no_response_from_the_restored_replica_even_after_a_handover(operator, relay, node):
    await operator.the_chain_goes_on()
    await operator.stop()
    await signed(node, vote(operator.height + 1))  # Let any request that was cut short finish.
    await asyncio.to_thread(operator.machines.stop, *CURRENT)
    await asyncio.to_thread(relay.hand_over, READY)
    await eventually(lambda: "has an old membership" in relay.logs(), relay.logs, READY)
    assert relay.connected() == ["node-0"]
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(node.sign_vote(vote(operator.height, block=1)), LONE_REFUSAL_SECONDS + 1)


async def test_restored_replica_says_why_it_is_turned_away_and_the_remedy_works(operator, relay):
    machines = operator.machines
    restored = machines["node-0"]
    for command in ("status", "doctor"):
        shown = unwrapped((await run(restored, command)).stdout)
        assert REASON in shown
        assert "docs/INCIDENTS.md#old-membership" in shown
        assert "former members" not in shown
    assert (await run(restored, "status", "--check")).returncode == 1

    await asyncio.to_thread(machines.stop, "node-0")
    shutil.rmtree(restored.home / "data")
    config = restored.home / "config.toml"
    config.write_text(re.sub(r"(?m)^raft_addr = .*", f'raft_addr = "{restored.raft_addr}"', config.read_text()))
    await asyncio.to_thread(machines.write_peer, MEMBERS, on=["node-0"])
    machines.start("node-0")
    await eventually(lambda: restored.sees_all, machines.logs, READY)
    await operator.run("node-0", "renew-guard", "node-0")

    await asyncio.to_thread(machines.stop, "node-1")
    await operator.the_chain_goes_on()
    status = json.loads((await run(restored, "status", "--json")).stdout)
    assert "relay-old-membership" not in status["chains"][0]["warnings"]
