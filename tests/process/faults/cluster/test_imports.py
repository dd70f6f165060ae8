"""A running replica or relay imports nothing, because that would delay a vote and could load another release's file."""

import asyncio
import sys

import httpx
import pytest

from judge.signer_process import free_port
from tests.process.faults.cluster.machines import Machine, Machines
from tests.process.faults.cluster.operator import Operator
from tests.support import late_imports
from tests.support.relay_process import Relay, accepted_by
from tests.support.replica_processes import CHAIN, READY, eventually

FOUNDERS = ("node-0", "node-1", "node-2")
REQUESTS = [
    *(("GET", path) for path in ("/", "/healthz", "/readyz?all", "/status", "/status?chain=x", "/metrics", "/nothing")),
    ("HEAD", "/status"),
    ("POST", "/status"),
]

pytestmark = pytest.mark.timeout(300)


@pytest.fixture
def imported(tmp_path):
    """The file in which every daemon records its imports."""
    (file := tmp_path / "imports").touch()
    return file


@pytest.fixture
def program(imported):
    return sys.executable, "-P", late_imports.__file__, str(imported)


@pytest.fixture
def relay(tmp_path, node, program):
    """A relay that has to resolve the name of its node's RPC endpoint, which is down."""
    relay = Relay(tmp_path / "relay", node.address, node_rpc=f"http://localhost:{free_port()}", program=program)
    yield relay
    relay.kill_9()


@pytest.fixture
def machines(tmp_path, relay, program):
    class RecordedMachine(Machine):
        home_flags = (*Machine.home_flags, "--rpc", f"https://localhost:{free_port()}")

        def start(self, **options):
            self.program = program
            super().start(**options)

    with Machines(tmp_path, CHAIN, relay.address, RecordedMachine) as machines:
        yield machines


@pytest.fixture
async def operator(node, oracle, relay, machines):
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


def query(machine):
    """Request every page, including those that fail, and the reports that a replica builds for commands."""
    machine.wait_healthy(READY)
    for method, path in REQUESTS:
        httpx.request(method, f"http://{machine.http_addr}{path}", timeout=READY)
    for command in ("status", "history", "cluster history", "guard show"):
        machine.run(*command.split())


async def replace_leader(operator, relay):
    """Kill the leader, and replace its host."""
    machines = operator.machines
    leader = (await asyncio.to_thread(machines["node-0"].status)).leader
    survivor = next(name for name in FOUNDERS if name != leader)
    machines[leader].kill()
    await operator.the_chain_goes_on()

    await asyncio.to_thread(machines.make, "new", replica_id=leader)
    new = machines["new"]
    new.write_peer([new.line, machines[survivor].line.partition("#")[0]])
    machines.start("new")
    await operator.run(survivor, "add", new.line)
    await eventually(lambda: relay.connected() == [*FOUNDERS], relay.logs, READY)


async def test_nothing_is_imported_to_sign_report_fail_over_or_change_members(operator, relay, imported):
    await asyncio.to_thread(query, operator.machines["node-0"])
    await replace_leader(operator, relay)
    await asyncio.to_thread(relay.hand_over, READY)
    await operator.the_chain_goes_on()
    assert imported.read_text() == ""


@pytest.mark.slow
async def test_nothing_is_imported_to_split_the_key_and_renew_its_shares(operator, imported):
    await asyncio.gather(*(operator.run(name, "change", CHAIN, "--shares", "--backed-up") for name in FOUNDERS))
    await asyncio.to_thread(operator.machines["node-0"].run, "shares", "renew")
    operator.machines["node-0"].kill()
    await operator.the_chain_goes_on()
    assert imported.read_text() == ""
