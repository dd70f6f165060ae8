"""Rolling upgrades from the previous release: existing homes keep signing, and the releases work together."""

import asyncio
import signal
from contextlib import suppress
from tempfile import TemporaryFile

import pytest

from cmkms.cli.replica_client import ask_status
from cmkms.core.guard.custody import Holder
from cmkms.core.guard.record_file import readable_record
from cmkms.replica.replica import HEARTBEAT_SECONDS
from judge.chain import block_id
from judge.errors import RemoteSignerError
from judge.guard_files import read_watermark
from judge.node import SimulatedNode
from judge.oracle import Oracle
from judge.signer_process import free_port, run_cmkms
from judge.values import MessageType, Time, Vote
from tests.support.liveness_markers import marker_path
from tests.support.relay_process import Relay
from tests.support.releases import NOW, PREVIOUS, command_of, fork
from tests.support.replica_processes import eventually
from tests.support.timeouts import within

pytestmark = pytest.mark.heavy

CHAIN = "testnet-1"
STOP_SECONDS = within(5.0)
WITHOUT_PROOF = "--sign-without-proof"
"""Lets the guards of a home without `rpc` resume after a reclaim."""
READY_SECONDS = str(within(15.0))


@pytest.fixture(scope="module")
def earlier(tmp_path_factory):
    """The command that runs the previous release."""
    return command_of(PREVIOUS, tmp_path_factory.mktemp("earlier"))


@pytest.fixture
def oracle():
    return Oracle([CHAIN])


@pytest.fixture
async def node(oracle):
    async with SimulatedNode("tcp://127.0.0.1:0", CHAIN, witness=oracle) as node:
        yield node


@pytest.fixture
def start(tmp_path):
    """Yield a function that starts a replica and returns its process, which is killed at teardown."""
    processes = []

    def start(program, home, *words):
        with (tmp_path / f"{home.name}.log").open("ab") as log:
            processes.append(fork(program, ["start", "--home", str(home), *words], log))
        return processes[-1]

    yield start
    for process in processes:
        process.kill()
        process.wait()


async def stop(process):
    process.send_signal(signal.SIGTERM)
    await eventually(lambda: process.poll() is not None, lambda: "the replica did not stop", STOP_SECONDS)


def run(program, *words):
    with TemporaryFile() as output:
        code = fork(program, words, output).wait()
        output.seek(0)
        assert code == 0, output.read().decode()


async def signs(node, height):
    vote = Vote(MessageType.PRECOMMIT, height, 0, block_id(height, 0), Time(1_700_000_000 + height), bytes(20))
    assert (await node.sign_vote(vote)).reply.vote.signature


async def upgrade(process, home, start):
    """Restart a replica with the code in this checkout, and wait until the whole cluster is ready."""
    await stop(process)
    start(NOW, home)
    await asyncio.to_thread(run_cmkms, "cluster", "wait", "--all", "--timeout", READY_SECONDS, "--home", str(home))


def make_homes(program, folder, node, count):
    """Create home directories for `count` replicas and a new key, using the release `program`."""
    homes = [folder / f"node-{number}" for number in range(count)]
    settings = ("--chain-id", CHAIN, "--validator-addr", node, "--http-addr", f"127.0.0.1:{free_port()}")
    if count == 1:
        run(program, "init", "--standalone", "--home", str(homes[0]), *settings)
        run(program, "key", "generate", "--home", str(homes[0]))
    else:
        nodes = [part for home in homes for part in ("--replica", f"{home.name}=127.0.0.1:{free_port()}")]
        run(program, "cluster", "init", *nodes, *settings, "--generate-key", "--out", str(folder / "all"))
        homes = [folder / "all" / home.name for home in homes]
    return homes


@pytest.mark.parametrize(
    "count",
    [pytest.param(1, id="a replica that is alone"), pytest.param(3, id="three replicas", marks=pytest.mark.slow)],
)
async def test_rolling_upgrade_keeps_signing(earlier, node, oracle, start, tmp_path, count):
    homes = await asyncio.to_thread(make_homes, earlier, tmp_path, node.address, count)
    running = {home: start(earlier, home, "--never-signed", CHAIN) for home in homes}
    await node.endpoint.wait_served(within(10.0))
    node.knows(await node.boot())
    await signs(node, 10)
    for height, home in enumerate(homes, 11):
        await upgrade(running[home], home, start)
        await signs(node, height)
    assert "is already active" in await asyncio.to_thread(run_cmkms, "cluster", "activate", "--home", str(homes[0]))
    assert oracle.violations == []


@pytest.mark.slow
async def test_earlier_release_signs_through_current_relay(earlier, node, oracle, start, request, tmp_path):
    relay = Relay(tmp_path / "relay", node.address)
    homes = {home.name: home for home in await asyncio.to_thread(make_homes, earlier, tmp_path, relay.address, 3)}
    await asyncio.to_thread(relay.initialize, homes)
    running = {name: start(earlier, home, "--never-signed", CHAIN) for name, home in homes.items()}
    request.addfinalizer(relay.kill_9)
    relay.start()
    waits = ("cluster", "wait", "--timeout", READY_SECONDS, "--home", str(homes["node-0"]))
    await asyncio.to_thread(run, earlier, *waits)
    await asyncio.to_thread(relay.wait_ready, within(10.0))
    node.knows(await node.boot())
    await signs(node, 10)
    running[await asyncio.to_thread(relay.first)].kill()
    await signs(node, 11)
    assert oracle.violations == []


@pytest.fixture
async def standalone(earlier, node, start, tmp_path):
    """The home of a stopped replica without `rpc`, which has signed height 10 with the earlier release."""
    [home] = await asyncio.to_thread(make_homes, earlier, tmp_path, node.address, 1)
    process = start(earlier, home, "--never-signed", CHAIN)
    await node.endpoint.wait_served(within(10.0))
    node.knows(await node.boot())
    await signs(node, 10)
    await stop(process)
    return home


@pytest.mark.slow
@pytest.mark.parametrize("is_upgraded", [False, True], ids=["older replica", "older command"])
async def test_command_of_either_release_confirms_a_height(earlier, standalone, node, oracle, start, is_upgraded):
    replica, command = (NOW, earlier) if is_upgraded else (earlier, NOW)
    home = ("--home", str(standalone))
    marker_path(read_watermark((standalone / "data" / CHAIN / "guard").read_bytes())).unlink()
    start(replica, standalone)
    with pytest.raises(AssertionError, match="allow-height"):
        await asyncio.to_thread(run, command, "cluster", "wait", "--timeout", READY_SECONDS, *home)
    await asyncio.to_thread(run, command, "chain", "allow-height", CHAIN, "11", "--confirm", CHAIN, *home)
    await asyncio.to_thread(run, command, "cluster", "wait", "--timeout", READY_SECONDS, *home)
    await signs(node, 11)
    assert oracle.violations == []


class MixedCluster:
    """Three replicas, each of which runs either this checkout or the previous release."""

    def __init__(self, homes, node, start):
        self._homes = homes
        self._node = node
        self._start = start
        self._programs = {}
        self._processes = {}
        self._height = 10

    def start(self, number, program, *words):
        self._programs[number] = program
        self._processes[number] = self._start(program, self._homes[number], WITHOUT_PROOF, *words)

    async def stop(self, number):
        await stop(self._processes.pop(number))

    async def run(self, number, *words):
        await asyncio.to_thread(run, self._programs[number], *words, "--home", str(self._homes[number]))

    async def become(self, holder):
        """Wait until the guard of every running replica records this holder."""

        def stored():
            files = (self._homes[number] / "data" / CHAIN / "guard" for number in self._processes)
            return {readable_record(file).custody.holder for file in files}

        await eventually(lambda: stored() == {holder}, stored)

    async def export(self, number):
        await self._node.stop()
        await self.run(number, "state", "export")
        await self.become(Holder.EXPORTED)
        for running in self._processes:
            await self._sees_all_stopped(running)

    async def _sees_all_stopped(self, number):
        """Wait until a replica has seen every peer stop, without which it would not follow a single peer's reclaim."""

        def participants():
            [chain] = ask_status(str(self._homes[number])).chains
            return chain.participants

        await eventually(lambda: all(member.guard for member in participants()), participants)
        # The replica acts on a report at its next heartbeat. A response after that time shows that it has done so.
        await asyncio.sleep(1.5 * HEARTBEAT_SECONDS)
        assert all(member.guard for member in participants())

    async def reclaim(self, number):
        await self.run(number, "cluster", "activate", "--confirm", CHAIN)
        await self.become(Holder.OURS)

    async def resume(self):
        """Start the node, and check that at most one height is skipped."""
        await self._node.start()
        await self._node.endpoint.wait_served(within(10.0))
        with suppress(RemoteSignerError):
            await signs(self._node, self._height + 1)
        self._height += 2
        await signs(self._node, self._height)
        await self.run(0, "cluster", "wait", "--all", "--timeout", READY_SECONDS)


@pytest.fixture
async def mixed(earlier, node, oracle, start, tmp_path):
    """A cluster that has signed with the earlier release, and whose first replica has been upgraded."""
    cluster = MixedCluster(await asyncio.to_thread(make_homes, earlier, tmp_path, node.address, 3), node, start)
    for number in range(3):
        cluster.start(number, earlier, "--never-signed", CHAIN)
    await node.endpoint.wait_served(within(10.0))
    node.knows(await node.boot())
    await signs(node, 10)
    await cluster.stop(0)
    cluster.start(0, NOW)
    await cluster.run(0, "cluster", "wait", "--all", "--timeout", READY_SECONDS)
    yield cluster
    assert oracle.violations == []


@pytest.mark.slow
@pytest.mark.parametrize(("upgraded", "operator", "removed"), [(1, 0, 1), (1, 2, 0), (2, 1, 2), (2, 2, 0)])
async def test_membership_changes_in_a_mixed_cluster(mixed, node, upgraded, operator, removed):
    if upgraded == 2:
        await mixed.stop(1)
        mixed.start(1, NOW)
        await mixed.run(1, "cluster", "wait", "--all", "--timeout", READY_SECONDS)
    await mixed.stop(removed)
    await mixed.run(operator, "cluster", "remove", f"node-{removed}", "--yes")
    await node.endpoint.wait_served(within(10.0))
    await signs(node, 11)


@pytest.mark.slow
@pytest.mark.parametrize("upgraded", [1, 2])
async def test_either_release_exports_and_reclaims_in_a_mixed_cluster(mixed, upgraded):
    if upgraded == 2:
        await mixed.stop(1)
        mixed.start(1, NOW)
        await mixed.run(1, "cluster", "wait", "--all", "--timeout", READY_SECONDS)
    for exporting, reclaiming in ((2, 0), (0, 2), (2, 2), (0, 0)):
        await mixed.export(exporting)
        await mixed.reclaim(reclaiming)
        await mixed.resume()


async def test_replica_that_missed_a_reclaim_follows_it_with_either_release(mixed, earlier):
    await mixed.stop(1)
    mixed.start(1, NOW)
    await mixed.run(1, "cluster", "wait", "--all", "--timeout", READY_SECONDS)
    for program in (earlier, NOW):
        await mixed.export(0)
        await mixed.stop(2)
        await mixed.reclaim(0)
        mixed.start(2, program)
        await mixed.become(Holder.OURS)
        await mixed.resume()


@pytest.mark.slow
async def test_replica_can_be_downgraded_after_an_export_and_a_reclaim(mixed, earlier):
    await mixed.export(0)
    await mixed.reclaim(0)
    await mixed.stop(0)
    mixed.start(0, earlier)
    await mixed.resume()
