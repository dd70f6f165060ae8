"""A real relay follows the membership by itself. For one that cannot, the commands print the edit."""

import asyncio
import re
import shutil
import subprocess

import httpx
import pytest

from judge.signer_process import CMKMS, environment
from tests.process.faults.cluster.machines import Machines
from tests.process.faults.cluster.operator import Operator
from tests.support.relay_process import Relay, accepted_by
from tests.support.releases import PREVIOUS, command_of
from tests.support.replica_processes import CHAIN, READY, eventually
from tests.support.screens import unwrapped

FOUNDERS = ("node-0", "node-1", "node-2")
WARNING = f'cmkms_warning{{chain_id="{CHAIN}",code="relay-unknown-replica"}} 1'

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


@pytest.fixture
def is_relay_old():
    return False


@pytest.fixture
def relay(tmp_path, node, is_relay_old):
    relay = Relay(tmp_path / "relay", node.address, program=command_of(PREVIOUS, tmp_path) if is_relay_old else CMKMS)
    yield relay
    relay.kill_9()


@pytest.fixture
async def operator(tmp_path, node, oracle, relay):
    with Machines(tmp_path, CHAIN, relay.address) as machines:
        await asyncio.to_thread(machines.make, *FOUNDERS[:1])
        await asyncio.to_thread(machines.make, *FOUNDERS[1:])
        await asyncio.to_thread(machines.write_peer, FOUNDERS, on=FOUNDERS)
        relay.initialize({name: machines[name].home for name in FOUNDERS})
        relay.start()
        machines.start(*FOUNDERS, never_signed=True)
        await accepted_by(node, relay)
        operator = Operator(machines, node)
        operator.begin(machines["node-0"].pub_key())
        await operator.the_chain_goes_on()
        yield operator
        await operator.stop()
    assert oracle.violations == []


def get(machine, path):
    return httpx.get(f"http://{machine.http_addr}{path}")


async def run(machine, *words):
    command = [*CMKMS, *words, "--home", machine.home]
    return await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, env=environment())


async def replace_host(operator, replica_id):
    """Return the new machine and the output of `cluster add`."""
    machines = operator.machines
    name = f"new-{replica_id}"
    machines[replica_id].kill()
    await asyncio.to_thread(machines.make, name, replica_id=replica_id)
    machines[name].write_peer([machines[name].line, machines["node-0"].line.partition("#")[0]])
    machines.start(name)
    return machines[name], await operator.run("node-0", "add", machines[name].line)


def edit_as_told(output, relay):
    config = relay.home / "config.toml"
    (setting,) = re.findall(r"replica = .*", output)
    config.write_text(re.sub(r"(?m)^replica = .*", setting, config.read_text()))


async def test_relay_follows_two_replacements_and_keeps_them_across_a_restart(operator, relay):
    for replica_id in FOUNDERS[1:]:
        _, output = await replace_host(operator, replica_id)
        assert output.splitlines()[-1] == f"{replica_id} can sign."
        assert "replica = " not in output
        assert relay.connected() == [*FOUNDERS]

    await operator.stop()
    await asyncio.to_thread(relay.stop)
    relay.start()
    await eventually(lambda: relay.ready() and relay.connected() == [*FOUNDERS], relay.logs, READY)


@pytest.mark.parametrize("is_relay_old", [True])
async def test_older_relay_needs_the_printed_edit_and_blocks_restarts_until_then(operator, relay):
    machines = operator.machines
    first, first_output = await replace_host(operator, "node-1")
    assert "node-1 is not connected to a node yet" in first_output
    await eventually(lambda: WARNING in get(first, "/metrics").text, machines.logs, READY)
    for command in ("status", "doctor"):
        shown = unwrapped((await run(first, command)).stdout)
        assert f'"node-1#{first.line.partition("#")[2]}"' in shown
        assert "`cmkms doctor`" not in shown
    assert (await run(first, "cluster", "wait", "--all")).returncode == 0  # Two replicas still reach the node.

    second, second_output = await replace_host(operator, "node-2")
    members = (machines["node-0"], first, second)
    await eventually(
        lambda: all("node-2: it cannot reach any node" in get(one, "/readyz?all").text for one in members),
        machines.logs,
        READY,
    )
    assert (await run(first, "cluster", "wait", "--all", "--timeout", "2")).returncode == 1

    edit_as_told(second_output, relay)
    await eventually(lambda: relay.connected() == [*FOUNDERS], relay.logs)
    for member in members:
        assert (await run(member, "cluster", "wait", "--all")).returncode == 0
        assert WARNING not in get(member, "/metrics").text
    machines["node-0"].kill()
    await operator.the_chain_goes_on()


@pytest.mark.parametrize(
    ("words", "remaining"),
    [
        (("remove", "node-2"), ["node-0", "node-1"]),
        (("change", "--member=node-0", "--member=node-1"), ["node-0", "node-1"]),
        (("remove", "node-1", "node-2"), ["node-0"]),  # The majority needs the word of a replica that is removed.
    ],
)
async def test_removed_replicas_are_shut_out(operator, relay, words, remaining):
    operator.expect_smaller_majority()
    assert "replica = " not in await operator.run("node-0", *words)
    assert [replica["id"] for replica in relay.replicas()] == remaining


async def test_removal_prints_the_edit_for_a_relay_that_is_offline(operator, relay):
    await operator.stop()
    await asyncio.to_thread(relay.stop)
    output = await asyncio.to_thread(operator.machines["node-0"].run, "cluster", "remove", "--yes", "node-2")
    edit_as_told(output, relay)
    relay.start()
    await eventually(lambda: relay.ready() and relay.connected() == ["node-0", "node-1"], relay.logs, READY)
    assert len(relay.replicas()) == 2


async def test_relay_follows_a_guard_renewal_that_brings_a_new_identity(operator, relay):
    machines = operator.machines
    await asyncio.to_thread(machines.stop, "node-2")
    shutil.rmtree(machines["node-2"].home / "data")
    machines.start("node-2")
    await eventually(lambda: machines["node-2"].sees_all, machines.logs, READY)
    assert "replica = " not in await operator.run("node-2", "renew-guard", "node-2")

    machines["node-2"].kill()
    members = ("node-0", "node-1", "new-node-2")
    await asyncio.to_thread(machines.make, "new-node-2", replica_id="node-2")
    await asyncio.to_thread(machines.write_peer, members, on=members)
    await asyncio.to_thread(machines.restart, "node-0", "node-1")
    machines.start("new-node-2")
    await eventually(lambda: all(machines[name].sees_all for name in members), machines.logs, READY)
    assert "replica = " not in await operator.run("node-0", "renew-guard", "node-2")
    await eventually(lambda: relay.connected() == [*FOUNDERS], relay.logs, READY)
