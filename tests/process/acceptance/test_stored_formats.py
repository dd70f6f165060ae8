"""Homes in every stored format open whole: they sign with the same key, and remember their votes and revocations."""

import asyncio
import json
import re
import zlib
from base64 import b64decode
from contextlib import ExitStack, suppress
from pathlib import Path

import httpx
import pytest

from judge.chain import block_id
from judge.errors import RemoteSignerError
from judge.node import SimulatedNode
from judge.oracle import Oracle
from judge.signer_process import SignerProcessError, free_port, run_cmkms
from judge.values import MessageType, Time, Vote
from tests.support.releases import NOW, fork
from tests.support.timeouts import within

HOMES = Path(__file__).parents[2] / "data" / "homes"
KEY_SERVERS = sorted(path.stem for path in HOMES.glob("key-server-*.json"))
REPLICAS = sorted({path.stem for path in HOMES.glob("*.json")} - {*KEY_SERVERS})
TIMEOUT = ("--timeout", str(int(within(20))))
ADDRESS = re.compile(r"127(?:\.\d+){3}:\d+")


class Recording:
    """The recorded files, restored to `folder` with a free port for each address."""

    def __init__(self, name, folder, cleanup):
        self.facts = json.loads((HOMES / f"{name}.json").read_text())
        self.folder = folder
        self._cleanup = cleanup
        self._addresses = {}
        for path, content in self.facts["files"].items():
            for parent in reversed(Path(path).parents):
                (folder / parent).mkdir(0o700, exist_ok=True)
            (folder / path).touch(0o600)
            if isinstance(content, str):
                (folder / path).write_text(ADDRESS.sub(self._free_address, content))
            else:
                (folder / path).write_bytes(zlib.decompress(b64decode(content["zlib"])))

    def _free_address(self, recorded):
        return self._addresses.setdefault(recorded[0], f"127.0.0.1:{free_port()}")

    def start(self, *words):
        with (self.folder / "servers.log").open("ab") as log:
            process = fork(NOW, [*map(str, words)], log)
        self._cleanup.callback(process.wait)
        self._cleanup.callback(process.kill)


@pytest.fixture
def recording(name, tmp_path):
    with ExitStack() as cleanup:
        yield Recording(name, tmp_path, cleanup)


def run(*words):
    return run_cmkms(*map(str, words))


def precommit(height, block):
    return Vote(MessageType.PRECOMMIT, height, 0, block, Time.now(), bytes(20))


@pytest.mark.parametrize("name", REPLICAS)
async def test_replicas_remember_their_last_vote_and_sign_the_next(recording, name):
    chain = recording.facts["chain_id"]
    height = recording.facts["height"]
    homes = sorted(recording.folder.glob("kms-*"))
    address = re.search(r'(?m)^validator_addr = \["(.*)"', (homes[0] / "config.toml").read_text())[1]
    for home in homes:
        config = home / "config.toml"
        # Leave only the guard's record to prevent a conflicting vote: no sentry, no need for proof, and no signature.
        without_rpc = re.sub(r"(?m)^rpc = \[[^]]*\]", "", config.read_text())
        config.write_text(f"sign_without_proof = true\n{without_rpc}")
        for last_signature in home.glob("data/*/last_released.json"):
            last_signature.unlink()
        recording.start("start", "--home", home, "--http-addr", f"127.0.0.1:{free_port()}")

    oracle = Oracle([chain])
    async with SimulatedNode(address, chain, witness=oracle) as node:
        await node.endpoint.wait_served(within(20))
        public_key = await node.boot()
        assert public_key.hex() == recording.facts["public_key"]
        node.knows(public_key)
        if name == "doubt":
            await asyncio.to_thread(run, "cluster", "activate", "--confirm", chain, "--yes", "--home", homes[0])
        with pytest.raises(RemoteSignerError, match="conflicting data"):
            await node.sign_vote(precommit(height, block_id(1, 7)))
        with suppress(RemoteSignerError):  # Without proof, the guards skip the first new height.
            await node.sign_vote(precommit(height + 1, block_id(height + 1, 0)))
        await node.sign_vote(precommit(height + 2, block_id(height + 2, 0)))
    assert oracle.violations == []


@pytest.mark.parametrize("name", KEY_SERVERS)
def test_key_servers_keep_their_master_key_publications_and_revocations(recording):
    folder = recording.folder
    config = ("--config", folder / "kms.toml")
    ports = re.findall(r"127\.0\.0\.1:(\d+)", (folder / "kms.toml").read_text())
    for number, port in enumerate(ports, 1):
        home = ("--home", folder / f"home-{number}", "--node-id", number)
        recording.start("kms-server", *config, *home, "--host", "127.0.0.1", "--port", port)
    run("kms-server", "wait", *config, *TIMEOUT)

    for port in ports:
        assert httpx.get(f"http://127.0.0.1:{port}/pubkey").json()["master_public_key"] == recording.facts["master_key"]

    def password(key_file):
        options = ("--app-id", key_file.stem, "--key-file", key_file)
        return run("kms-client", "run", *config, *options, "printenv", "PASSWORD").strip()

    for app, expected in recording.facts["passwords"].items():
        assert password(folder / f"{app}.pem") == expected
    for revoked in folder.glob("revoked/*.pem"):
        with pytest.raises(SignerProcessError, match=r"does not list this public_key|has been revoked"):
            password(revoked)
