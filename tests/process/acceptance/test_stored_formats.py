"""Homes in every stored format open whole: they sign with the same key, and remember their votes and revocations."""

import asyncio
import json
import re
import shutil
import zlib
from base64 import b64decode
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

import pytest
from msgspec.structs import replace

from cmkms.core.guard.liveness_marker import LIFETIME_SECONDS, LivenessMarker, marker_path
from cmkms.core.guard.record_file import readable_record
from cmkms.core.votes.hrs import NEVER
from cmkms.keys.file import parse_key
from judge.chain import block_id
from judge.errors import RemoteSignerError
from judge.node import SimulatedNode
from judge.oracle import Oracle
from judge.signer_process import SignerProcessError, free_port, run_cmkms
from judge.values import MessageType, Time, Vote
from tests.support.fake_rpc import serve
from tests.support.moving_validator import VotingNode
from tests.support.old_signers import HEIGHT, KEY, Chain
from tests.support.plain_http import HTTP
from tests.support.releases import NOW, fork
from tests.support.timeouts import wait_until, within
from tests.support.web_server import loop_in_a_thread

HOMES = Path(__file__).parents[2] / "data" / "homes"
NAMES = sorted(path.stem for path in HOMES.glob("*.json"))
KEY_SERVERS = [name for name in NAMES if name.startswith("key-server-")]
REPLICAS = [name for name in NAMES if not name.startswith(("key-server-", "cutover-", "relay-"))]
"""The active replicas that dial their node directly."""
TIMEOUT = ("--timeout", str(int(within(20))))
ADDRESS = re.compile(r"127(?:\.\d+){3}:\d+")
RECORDED_FOLDER = "/recording"


class Recording:
    """The recorded files, restored to `folder` by `restore`."""

    def __init__(self, name, folder, cleanup):
        self.facts = json.loads((HOMES / f"{name}.json").read_text())
        self.folder = folder
        self._cleanup = cleanup
        self._addresses = {}

    def restore(self, **urls):
        """Write the files. An address that is a fact moves to the URL of that name, and any other to a free port."""
        for fact, url in urls.items():
            self._addresses[ADDRESS.search(self.facts[fact])[0]] = ADDRESS.search(url)[0]
        for name, content in self.facts["files"].items():
            path = Path(self.translate(name))
            for parent in reversed(path.parents):
                (self.folder / parent).mkdir(0o700, exist_ok=True)
            file = self.folder / path
            file.touch(0o600)
            if isinstance(content, str):
                file.write_text(self.translate(content))
            else:
                file.write_bytes(zlib.decompress(b64decode(content["zlib"])))
        # Every run has the same guard file IDs, so the next one would find this run's liveness markers.
        for guard in self.folder.glob("*/data/*/guard"):
            self._cleanup.callback(marker_path(readable_record(guard).file_id).unlink, missing_ok=True)

    def translate(self, text):
        """Replace the recorded addresses and paths with this test's."""
        return ADDRESS.sub(self._free_address, text).replace(RECORDED_FOLDER, str(self.folder))

    def _free_address(self, recorded):
        return self._addresses.setdefault(recorded[0], f"127.0.0.1:{free_port()}")

    def start(self, *words):
        with (self.folder / "servers.log").open("ab") as log:
            process = fork(NOW, [*map(str, words)], log)
        self._cleanup.callback(process.wait)
        self._cleanup.callback(process.kill)
        return process

    def start_replica(self, home):
        return self.start("start", "--home", home, "--http-addr", f"127.0.0.1:{free_port()}")

    def start_key_servers(self):
        """Start the servers in `kms.toml`, and return their ports."""
        config = self.folder / "kms.toml"
        ports = re.findall(r"127\.0\.0\.1:(\d+)", config.read_text())
        for number, port in enumerate(ports, 1):
            home = ("--home", self.folder / f"home-{number}", "--node-id", number)
            self.start("kms-server", "--config", config, *home, "--host", "127.0.0.1", "--port", port)
        return ports

    def wait_for_log(self, text):
        log = (self.folder / "servers.log").read_text
        wait_until(lambda: text in log(), within(20), text, log)


@pytest.fixture
def unrestored(name, tmp_path):
    with ExitStack() as cleanup:
        yield Recording(name, tmp_path, cleanup)


@pytest.fixture
def recording(unrestored):
    unrestored.restore()
    return unrestored


def run(*words):
    return run_cmkms(*map(str, words))


def precommit(height, block):
    return Vote(MessageType.PRECOMMIT, height, 0, block, Time.now(), bytes(20))


def start_without_proof(recording, home):
    """Leave only the guard's record to prevent a conflicting vote: no sentry, no need for proof, and no signature."""
    config = home / "config.toml"
    without_rpc = re.sub(r"(?m)^rpc = \[[^]]*\]", "", config.read_text())
    config.write_text(f"sign_without_proof = true\n{without_rpc}")
    for last_signature in home.glob("data/*/last_released.json"):
        last_signature.unlink()
    recording.start_replica(home)


async def check_signing(recording, node):
    """Check that the replicas have the recorded key, refuse to contradict their last vote, and sign a later one."""
    height = recording.facts["height"]
    public_key = await node.boot()
    assert public_key.hex() == recording.facts["public_key"]
    node.knows(public_key)
    with pytest.raises(RemoteSignerError, match="conflicting data"):
        await node.sign_vote(precommit(height, block_id(1, 7)))
    with suppress(RemoteSignerError):  # Without proof, the guards skip the first new height.
        await node.sign_vote(precommit(height + 1, block_id(height + 1, 0)))
    await node.sign_vote(precommit(height + 2, block_id(height + 2, 0)))


@pytest.mark.parametrize("name", REPLICAS)
async def test_replicas_remember_their_last_vote_and_sign_the_next(recording, name):
    chain = recording.facts["chain_id"]
    homes = sorted(recording.folder.glob("kms-*"))
    address = re.search(r'(?m)^validator_addr = \["(.*)"', (homes[0] / "config.toml").read_text())[1]
    for home in homes:
        start_without_proof(recording, home)

    oracle = Oracle([chain])
    async with SimulatedNode(address, chain, witness=oracle) as node:
        await node.endpoint.wait_served(within(20))
        if name == "doubt":
            await asyncio.to_thread(run, "cluster", "activate", "--confirm", chain, "--yes", "--home", homes[0])
        key_files = [*recording.folder.glob("kms-*/priv/priv_validator_key.json")]
        await check_signing(recording, node)
        if name == "erasure-order":
            assert len(key_files) == len(homes)
            await asyncio.to_thread(wait_until, lambda: not any(map(Path.exists, key_files)), within(20))
    assert oracle.violations == []


@pytest.mark.parametrize("name", ["liveness-marker"])
def test_liveness_marker_vouches_only_for_its_record_and_only_briefly(recording):
    record = readable_record(recording.folder / "kms-0" / "data" / recording.facts["chain_id"] / "guard")
    stopped_at = recording.facts["uptime"]
    with closing(LivenessMarker(record.file_id, recording.folder / "shm")) as marker:
        assert marker.found.vouches(record, stopped_at)
        assert not marker.found.vouches(record, stopped_at + LIFETIME_SECONDS)
        assert not marker.found.vouches(replace(record, hrs=NEVER), stopped_at)


@pytest.mark.parametrize("name", ["relay-id"])
async def test_replica_serves_only_the_relay_that_it_remembers(recording):
    relay = recording.folder / "relay" / "home"
    impostor = shutil.copytree(relay, recording.folder / "impostor")
    (impostor / "identity_key.json").unlink()
    await asyncio.to_thread(run, "relay", "--show-id", "--home", impostor)  # This generates another identity.
    start_without_proof(recording, recording.folder / "kms-0")

    async with SimulatedNode(recording.translate(recording.facts["node"]), recording.facts["chain_id"]) as node:
        process = recording.start("relay", "--home", impostor)
        await asyncio.to_thread(recording.wait_for_log, "cmkms identity forget")
        process.kill()
        process.wait()

    async with SimulatedNode(node.address, recording.facts["chain_id"]) as node:
        recording.start("relay", "--home", relay)
        await node.endpoint.wait_served(within(20))
        await check_signing(recording, node)


@contextmanager
def resumed_cutover(recording):
    """Restore a cutover's files, start its replica and its chain, and yield the node."""
    chain = Chain()
    chain.id = recording.facts["chain_id"]
    chain.height = recording.facts["height"]
    with loop_in_a_thread() as run_in_loop, serve(chain.node_state) as rpc:
        node = VotingNode(chain, run_in_loop)
        recording.restore(node=node.address, rpc=rpc)
        recording.start_replica(recording.folder / "home")
        node.start()
        try:
            yield node
        finally:
            node.stop()


@pytest.mark.parametrize("name", ["cutover-pending"])
def test_pending_cutover_takes_the_key_and_the_state_from_tmkms(unrestored):
    home = ("--home", unrestored.folder / "home")
    secrets = unrestored.folder / "my tmkms" / "secrets"
    with resumed_cutover(unrestored) as node:
        unrestored.wait_for_log("is up")
        assert "does not dial the node" in " ".join(run("status", *home).split())
        assert node.connections == 0
        said = run("cluster", "activate", "--yes", *TIMEOUT, *home)
    assert f"done: block {node.signed[0]} " in said
    assert node.signed[0] > HEIGHT
    assert [file.name for file in secrets.iterdir()] == ["consensus.key.moved-to-cmkms"]


@pytest.mark.parametrize("name", ["cutover-interrupted"])
def test_interrupted_cutover_counts_the_missed_blocks_from_the_old_signers_last_vote(unrestored):
    activate = ("cluster", "activate", *TIMEOUT, "--home", unrestored.folder / "home")
    with resumed_cutover(unrestored) as node:
        said = run(*activate)
        assert "nothing was changed" in run(*activate)
    assert f"done: block {node.signed[0]} " in said
    assert f"Missed blocks: {node.signed[0] - HEIGHT - 1}" in said


@pytest.mark.parametrize("name", ["cutover-finished"])
def test_finished_cutover_can_hand_the_key_back(unrestored):
    old_home = unrestored.folder / "my node"
    with resumed_cutover(unrestored) as node:
        node.wait_for_signature()  # This may only repeat the last recorded vote, which does not end a doubt.
        node.wait_for_signature()
        node.stop()
        run("state", "export", "--to", old_home, "--home", unrestored.folder / "home")
    key_file = old_home / "config" / "priv_validator_key.json"
    state = json.loads((old_home / "data" / "priv_validator_state.json").read_text())
    assert parse_key(key_file.read_bytes(), key_file).pub_key == KEY.pub_key
    assert int(state["height"]) >= node.signed[-1] > unrestored.facts["height"]


def password(recording, key_file):
    options = ("--config", recording.folder / "kms.toml", "--app-id", key_file.stem, "--key-file", key_file)
    return run("kms-client", "run", *options, "printenv", "PASSWORD").strip()


@pytest.mark.parametrize("name", KEY_SERVERS)
def test_key_servers_keep_their_master_key_publications_and_revocations(recording):
    folder = recording.folder
    ports = recording.start_key_servers()
    run("kms-server", "wait", "--config", folder / "kms.toml", *TIMEOUT)

    for port in ports:
        assert HTTP.get(f"http://127.0.0.1:{port}/pubkey").json()["master_public_key"] == recording.facts["master_key"]
    for app, expected in recording.facts["passwords"].items():
        assert password(recording, folder / f"{app}.pem") == expected
    for revoked in folder.glob("revoked/*.pem"):
        with pytest.raises(SignerProcessError, match=r"does not list this public_key|has been revoked"):
            password(recording, revoked)


@pytest.mark.parametrize("name", ["key-server-shares"])
def test_recorded_master_public_key_exposes_another_service(recording):
    other_service = json.loads((HOMES / "key-server-migration.json").read_text())
    (recording.folder / "kms.toml.pubkey").write_text(other_service["files"]["kms.toml.pubkey"])
    recording.start_key_servers()
    with pytest.raises(SignerProcessError, match="another master key"):
        run("kms-server", "wait", "--config", recording.folder / "kms.toml", *TIMEOUT)


@pytest.mark.parametrize("name", ["key-server-migration"])
def test_interrupted_migration_continues_from_the_unpublished_releases(recording):
    folder = recording.folder
    (folder / "kms.toml").write_text(f'recovery = "none"\n{(folder / "new.toml").read_text()}')
    recording.start_key_servers()
    run("kms-server", "wait", "--config", folder / "kms.toml", *TIMEOUT)

    options = ("--key-file", folder / "developer.pem", "--output", folder / "new.toml")
    assert "shop: published" in run("kms-client", "migrate", folder / "new.toml.unpublished", *options)
    assert password(recording, folder / "shop.pem") == "shop-password"
