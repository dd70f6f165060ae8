"""Rolling upgrades from the previous release: existing homes keep signing, after any step in the changelog."""

import asyncio
import signal
from contextlib import suppress
from tempfile import TemporaryFile

import pytest

from cmkms.cli.replica_client import ask_status
from cmkms.core.guard.custody import Holder
from cmkms.core.guard.decide import MAX_HEIGHT_JUMP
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

CHAIN = "testnet-1"
STOP_SECONDS = within(5.0)
WITHOUT_PROOF = "--sign-without-proof"
"""Makes this checkout treat a home without `rpc` as the previous release does."""
READY_SECONDS = str(within(15.0))
SENTRIES = ("http://127.0.0.1:2", "http://127.0.0.1:3")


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


@pytest.mark.slow
@pytest.mark.parametrize(
    ("former", "encoding", "current"),
    [
        pytest.param("max_block_rate = 10\n", "utf-8", "", id="max_block_rate"),
        pytest.param("", "utf-16", "", id="UTF-16"),
        pytest.param(f'rpc = "{" ".join(SENTRIES)}"\n', "utf-8", f'rpc = "{",".join(SENTRIES)}"\n', id="spaces"),
        pytest.param(f'rpc = "{";".join(SENTRIES)}"\n', "utf-8", f'rpc = "{",".join(SENTRIES)}"\n', id="semicolons"),
    ],
)
def test_config_check_fails_until_a_former_syntax_is_replaced(earlier, tmp_path, former, encoding, current):
    [home] = make_homes(earlier, tmp_path, "tcp://127.0.0.1:1", 1)
    config = home / "config.toml"
    rest = config.read_text()
    check = ("config", "check", "--home", str(home))
    config.write_text(former + rest, encoding=encoding)
    run(earlier, *check)
    with pytest.raises(AssertionError, match=r"config\.toml"):
        run(NOW, *check)
    config.write_text(current + rest)
    run(NOW, *check)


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
@pytest.mark.parametrize("step", ["confirmation", "sign_without_proof"])
async def test_reboot_without_rpc_takes_a_confirmation_or_the_setting(standalone, node, oracle, start, step):
    home = ("--home", str(standalone))
    marker_path(read_watermark((standalone / "data" / CHAIN / "guard").read_bytes())).unlink()
    if step == "sign_without_proof":
        config = standalone / "config.toml"
        config.write_text(f"sign_without_proof = true\n{config.read_text()}")
    start(NOW, standalone)
    if step == "confirmation":
        with pytest.raises(AssertionError, match="allow-height"):
            await asyncio.to_thread(run, NOW, "cluster", "wait", "--timeout", READY_SECONDS, *home)
        await asyncio.to_thread(run, NOW, "chain", "allow-height", CHAIN, "11", "--confirm", CHAIN, *home)
    await asyncio.to_thread(run, NOW, "cluster", "wait", "--timeout", READY_SECONDS, *home)
    await signs(node, 11)
    assert oracle.violations == []


@pytest.mark.slow
async def test_height_limit_that_the_earlier_release_has_raised_still_holds(earlier, standalone, node, start):
    height = 3 * MAX_HEIGHT_JUMP
    await asyncio.to_thread(run, earlier, "chain", "allow-height", CHAIN, str(height), "--home", str(standalone))
    start(NOW, standalone, WITHOUT_PROOF)
    await asyncio.to_thread(run, NOW, "cluster", "wait", "--timeout", READY_SECONDS, "--home", str(standalone))
    with suppress(RemoteSignerError):  # The filters skip one height after a gap.
        await signs(node, height - 1)
    await signs(node, height)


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
async def test_replica_can_be_downgraded_while_its_key_has_never_changed_hands(mixed, earlier):
    await mixed.stop(0)
    mixed.start(0, earlier)
    await mixed.run(0, "cluster", "wait", "--all", "--timeout", READY_SECONDS)


@pytest.mark.slow
async def test_repeating_a_split_erases_the_key_files_that_the_earlier_release_has_left(
    earlier, node, oracle, start, tmp_path
):
    homes = await asyncio.to_thread(make_homes, earlier, tmp_path, node.address, 3)
    running = {home: start(earlier, home, "--never-signed", CHAIN) for home in homes}
    key_files = [home / "priv" / "priv_validator_key.json" for home in homes]

    async def split(program, *options):
        words = ("cluster", "change", "--shares", "--yes", *options)
        await asyncio.gather(*(asyncio.to_thread(run, program, *words, "--home", str(home)) for home in homes))

    await node.endpoint.wait_served(within(10.0))
    node.knows(await node.boot())
    await signs(node, 10)
    await split(earlier)
    for home in homes:
        await upgrade(running[home], home, start)
    await signs(node, 11)
    assert all(file.exists() for file in key_files)

    await split(NOW, "--backed-up")
    await signs(node, 12)
    await eventually(lambda: not any(file.exists() for file in key_files), lambda: "a key file is left")
    assert oracle.violations == []
