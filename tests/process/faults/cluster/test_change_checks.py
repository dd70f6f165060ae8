"""`cluster add` and `remove` leave a signing cluster as it is if the new membership could not sign."""

import asyncio
import subprocess

import pytest

from judge.signer_process import CMKMS, environment, free_port
from tests.support.replica_processes import READY, eventually
from tests.support.screens import unwrapped
from tests.support.timeouts import within

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


def edit(machine, old, new):
    config = machine.home / "config.toml"
    assert old in config.read_text()
    config.write_text(config.read_text().replace(old, new))


async def refusal(machine, *words):
    command = [*CMKMS, "cluster", *words, "--yes", "--timeout", str(within(8)), "--home", machine.home]
    result = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, env=environment())
    assert result.returncode == 1
    assert "The membership was not changed" in unwrapped(result.stderr)
    return unwrapped(result.stderr)


@pytest.mark.parametrize("fault", ["no node", "no blocks"])
async def test_refused_joiner_leaves_a_standalone_replica_signing_and_joins_once_repaired(operator, node, fault):
    machines = operator.machines
    await operator.found("node-0")
    await asyncio.to_thread(machines.make, "node-1")
    member = machines["node-0"]
    joiner = machines["node-1"]
    joiner.write_peer([joiner.line, member.line.partition("#")[0]])
    right, wrong, expected = {
        "no node": (node.address, f"tcp://127.0.0.1:{free_port()}", "node-1 cannot reach a node"),
        "no blocks": ("sign_without_proof = true", "sign_without_proof = false", "node-1: it has no `rpc`"),
    }[fault]
    edit(joiner, right, wrong)
    machines.start("node-1")

    assert expected in await refusal(member, "add", joiner.line)
    await operator.the_chain_goes_on()
    await eventually(member.status, machines.logs, READY)
    assert [peer.id for peer in member.status().peers if peer.id != "node-0"] == []

    edit(joiner, wrong, right)
    await asyncio.to_thread(machines.restart, "node-1")
    assert "node-1 can sign." in await operator.run("node-0", "add", joiner.line)


async def test_only_replica_that_reaches_the_node_is_not_removed(operator, node):
    machines = operator.machines
    await operator.found("node-0", "node-1", "node-2")
    for name in ("node-0", "node-1"):
        await asyncio.to_thread(machines.stop, name)
        edit(machines[name], node.address, f"tcp://127.0.0.1:{free_port()}")
        machines.start(name)
        await eventually(lambda name=name: machines[name].sees_all, machines.logs, READY)
    await operator.the_chain_goes_on()

    assert "none of its replicas reaches a node" in await refusal(machines["node-0"], "remove", "node-2")
    await operator.the_chain_goes_on()
