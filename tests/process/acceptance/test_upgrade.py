"""Rolling upgrades from earlier releases: existing homes keep signing without operator intervention."""

import asyncio
import json
import signal
from contextlib import suppress
from functools import cache
from tempfile import TemporaryFile

import pytest

from cmkms.cli.replica_client import ask_status
from cmkms.core.guard.custody import Holder
from cmkms.core.guard.record_file import readable_record
from cmkms.replica.replica import HEARTBEAT_SECONDS
from judge.chain import block_id
from judge.errors import RemoteSignerError
from judge.node import SimulatedNode
from judge.oracle import Oracle
from judge.signer_process import SignerProcessError, free_port, run_cmkms
from judge.values import MessageType, Time, Vote
from tests.support.relay_process import Relay
from tests.support.releases import NOW, Build, command_of, fork, previous_and
from tests.support.replica_processes import eventually
from tests.support.sentry_rpc import sentry
from tests.support.timeouts import within

CHAIN = "testnet-1"
STOP_SECONDS = within(5.0)
WITHOUT_PROOF = "--sign-without-proof"
"""Makes this checkout treat a home without `rpc` as the earlier builds do."""
READY_SECONDS = str(within(15.0))


@pytest.fixture(scope="module")
def program_of(tmp_path_factory):
    """Return a function that returns the command of a build, which is extracted only once."""
    return cache(lambda build: command_of(build, tmp_path_factory.mktemp("earlier")))


@pytest.fixture
def earlier(program_of, build):
    """The command of the build that the test is parametrized with."""
    return program_of(build)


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


async def upgrade(process, home, start, *words):
    """Restart a replica with the code in this checkout, and wait until the whole cluster is ready."""
    await stop(process)
    start(NOW, home, *words)
    await asyncio.to_thread(run_cmkms, "cluster", "wait", "--all", "--timeout", READY_SECONDS, "--home", str(home))


def make_homes(program, folder, node, count, chain=CHAIN):
    """Create home directories for `count` replicas and a new key, using the release `program`."""
    homes = [folder / f"node-{number}" for number in range(count)]
    settings = ("--chain-id", chain, "--validator-addr", node, "--http-addr", f"127.0.0.1:{free_port()}")
    if count == 1:
        run(program, "init", "--alone", "--home", str(homes[0]), *settings)
        run(program, "key", "generate", "--home", str(homes[0]))
    else:
        nodes = [part for home in homes for part in ("--node", f"{home.name}=127.0.0.1:{free_port()}")]
        run(program, "cluster", "init", *nodes, *settings, "--generate-key", "--out", str(folder / "all"))
        homes = [folder / "all" / home.name for home in homes]
    return homes


@pytest.mark.parametrize(
    "count",
    [pytest.param(1, id="a replica that is alone"), pytest.param(3, id="three replicas", marks=pytest.mark.slow)],
)
@previous_and(Build.GUARD_RECORD_V1)
async def test_rolling_upgrade_keeps_signing(earlier, node, oracle, start, tmp_path, count, build):
    # Only the previous release leaves a liveness marker that shows the restart to be a quick one.
    words = () if build is Build.PREVIOUS else (WITHOUT_PROOF,)
    homes = await asyncio.to_thread(make_homes, earlier, tmp_path, node.address, count)
    running = {home: start(earlier, home, "--never-signed", CHAIN) for home in homes}
    await node.endpoint.wait_served(within(10.0))
    node.knows(await node.boot())
    await signs(node, 10)
    for height, home in enumerate(homes, 11):
        await upgrade(running[home], home, start, *words)
        await signs(node, height)
    assert "is already active" in await asyncio.to_thread(run_cmkms, "cluster", "begin", "--home", str(homes[0]))
    assert oracle.violations == []


@pytest.mark.slow
async def test_peer_list_change_requires_all_replicas_to_be_upgraded(program_of, node, start, tmp_path):
    program = program_of(Build.GUARD_RECORD_V1)
    homes = await asyncio.to_thread(make_homes, program, tmp_path, node.address, 3)
    running = {home: start(program, home, "--never-signed", CHAIN) for home in homes}
    await node.endpoint.wait_served(within(10.0))
    node.knows(await node.boot())
    await signs(node, 10)
    add = ("cluster", "add", f"new=127.0.0.1:1#{'ab' * 32}", "--yes")
    for home in homes[:-1]:
        await upgrade(running[home], home, start, WITHOUT_PROOF)
        with pytest.raises(
            SignerProcessError, match=r"peer list cannot be changed until you upgrade .* from an older release"
        ):
            await asyncio.to_thread(run_cmkms, *add, "--home", str(home))


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 3])
async def test_chain_id_that_looks_like_a_rotated_key_id_keeps_signing(program_of, start, tmp_path, count):
    chain = "net#2"
    program = program_of(Build.WITHOUT_KEY_IDS)
    async with SimulatedNode("tcp://127.0.0.1:0", chain, witness=(oracle := Oracle([chain]))) as node:
        homes = await asyncio.to_thread(make_homes, program, tmp_path, node.address, count, chain)
        running = {home: start(program, home, "--never-signed", chain) for home in homes}
        await node.endpoint.wait_served(within(10.0))
        node.knows(await node.boot())
        await signs(node, 10)
        for height, home in enumerate(homes, 11):
            config = home / "config.toml"  # `chain add` cannot move a flag into the chain's table.
            config.write_text(f"sign_without_proof = true\n{config.read_text()}")
            await upgrade(running[home], home, start)
            await signs(node, height)
        at_home = ("--home", str(homes[0]))
        assert "CAN SIGN" in await asyncio.to_thread(run_cmkms, "status", chain, *at_home)
        assert "is already active" in await asyncio.to_thread(run_cmkms, "cluster", "begin", *at_home)
        with pytest.raises(SignerProcessError, match="cannot rotate the key for net#2"):
            await asyncio.to_thread(run_cmkms, "key", "rotate", *at_home)
        second = ("net", "--validator-addr", "tcp://127.0.0.1:1", "--generate-key")
        with pytest.raises(SignerProcessError, match="look like two keys"):
            await asyncio.to_thread(run_cmkms, "chain", "add", *second, *at_home)
    assert oracle.violations == []


@pytest.mark.slow
@previous_and(Build.WITHOUT_MEMBERSHIP_ELECTIONS)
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


async def test_key_rotation_requires_all_replicas_to_be_upgraded(program_of, node, start, tmp_path):
    oldest = program_of(Build.GUARD_RECORD_V1)
    homes = await asyncio.to_thread(make_homes, oldest, tmp_path, node.address, 3)
    config = homes[0] / "config.toml"
    address = json.loads((homes[0] / "priv/priv_validator_key.json").read_text())["address"]
    with sentry([], validator=address) as url:
        config.write_text(f'rpc = "{url}"\n{config.read_text()}')
        for home, program in zip(homes, (NOW, NOW, oldest), strict=True):
            start(program, home, "--never-signed", CHAIN)
        await node.endpoint.wait_served(within(10.0))
        node.knows(await node.boot())
        await signs(node, 10)
        with pytest.raises(SignerProcessError, match="upgrade node-2 from an earlier release of cmkms"):
            await asyncio.to_thread(run_cmkms, "key", "rotate", "--timeout", "2", "--home", str(homes[0]))


class MixedCluster:
    """Three replicas, each of which runs either this checkout or an earlier build."""

    def __init__(self, homes, node, start):
        self._homes = homes
        self._node = node
        self._start = start
        self._programs = {}
        self._processes = {}
        self._height = 10

    def start(self, number, program, *words):
        self._programs[number] = program
        words += (WITHOUT_PROOF,) if program == NOW else ()
        self._processes[number] = self._start(program, self._homes[number], *words)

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
            if self._programs[running] == NOW:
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
@previous_and(Build.WITHOUT_CUSTODY_COUNTER)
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
@pytest.mark.parametrize("build", [Build.PREVIOUS])
async def test_either_release_exports_and_reclaims_in_a_mixed_cluster(mixed, upgraded):
    if upgraded == 2:
        await mixed.stop(1)
        mixed.start(1, NOW)
        await mixed.run(1, "cluster", "wait", "--all", "--timeout", READY_SECONDS)
    for exporting, reclaiming in ((2, 0), (0, 2), (2, 2), (0, 0)):
        await mixed.export(exporting)
        await mixed.reclaim(reclaiming)
        await mixed.resume()


@pytest.mark.parametrize("build", [Build.PREVIOUS])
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
@previous_and(Build.WITHOUT_CUSTODY_COUNTER)
async def test_replica_can_be_downgraded_while_its_key_has_never_changed_hands(mixed, earlier):
    await mixed.stop(0)
    mixed.start(0, earlier)
    await mixed.run(0, "cluster", "wait", "--all", "--timeout", READY_SECONDS)
