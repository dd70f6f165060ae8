"""Run a standalone `cmkms start` process in tests, and manage its home, log, signals and exit."""

import asyncio
import json
import re
import time
from contextlib import asynccontextmanager
from functools import partial
from subprocess import PIPE

from typer.testing import CliRunner

from cmkms.cli import app
from cmkms.core.files import make_private_dir
from cmkms.keys.ed25519 import Ed25519Key
from cmkms.keys.file import write_key_file
from cmkms.keys.identity import create_identity
from judge.chain import block_id
from judge.errors import RemoteSignerError
from judge.signer_process import CMKMS, run_cmkms
from judge.values import MessageType, Time, Vote
from tests.support.ports import free_port
from tests.support.service import PATIENCE, Service

SEED = bytes(range(100, 132))
"""The seed of every home's consensus key, which is fixed so that tests can search logs for leaks."""
SECRET = "a-s3cret-of-a-store"
"""The passphrase for every key store and key file."""
KEY = Ed25519Key(SEED)
CHAIN = "testnet-1"
OTHER = "other-1"

UP = "cmkms is up"


def vote(height, kind=MessageType.PREVOTE):
    return Vote(kind, height, 0, block_id(height, 0), Time(1_700_000_000), bytes(20))


async def signs(node, asked):
    try:
        return bool((await node.sign_vote(asked)).reply.vote.signature)
    except RemoteSignerError:
        return False


class Replica(Service):
    """A standalone replica in `folder`. `chains` maps each chain ID to its node addresses."""

    def __init__(self, folder, chains):
        super().__init__(folder / "home", folder / "log")
        self.folder = folder
        self.chains = chains
        self.log_level = "debug"
        self.raft_addr = f"127.0.0.1:{free_port()}"
        self._read_from = 0

    def key_file(self, chain):
        return self.home / "priv" / chain / "priv_validator_key.json"

    def make(self):
        """Create the home, with a key and a config entry for each chain."""
        for directory in (self.home, self.home / "data", self.home / "priv"):
            make_private_dir(directory)
        create_identity(self.home / "priv" / "identity_key.json")
        for chain in self.chains:
            self.make_key(chain)
        self.configure()

    def add_chain(self, chain, *addresses):
        """Configure another chain."""
        self.chains = self.chains | {chain: list(addresses)}
        self.make_key(chain)
        self.configure()

    def make_key(self, chain):
        """Write a chain's key file."""
        make_private_dir(self.key_file(chain).parent)
        write_key_file(self.key_file(chain), KEY)

    def configure(self):
        """Write config.toml, replacing any existing one."""
        lines = ['id = "node-0"', f'raft_addr = "{self.raft_addr}"', f'peer = ["node-0={self.raft_addr}"]']
        lines += ['http_addr = "127.0.0.1:0"', 'log_format = "json"', f'log_level = "{self.log_level}"']
        for chain, addresses in self.chains.items():
            lines += ["[[chain]]", f'id = "{chain}"', f"validator_addr = {json.dumps(addresses)}"]
            lines += [f'key = "priv/{chain}/priv_validator_key.json"']
        (self.home / "config.toml").write_text("\n".join(lines) + "\n", encoding="utf-8")

    def sign_without_proof(self):
        """Let every chain's guard continue from its record when no endpoint shows the chain."""
        config = self.home / "config.toml"
        config.write_text(config.read_text().replace("[[chain]]", "[[chain]]\nsign_without_proof = true"))

    def spawn(self, *flags, never_signed=False):
        """Start a process without waiting for it."""
        statements = [part for chain in self.chains if never_signed for part in ("--never-signed", chain)]
        self._read_from = self.log_file.stat().st_size if self.log_file.exists() else 0
        self.launch("start", "--home", self.home, *statements, *flags)

    async def start(self, *flags, never_signed=False):
        """Start a process and wait until it logs that it is up."""
        self.spawn(*flags, never_signed=never_signed)
        await self.logged(UP)

    # --------------------------------------------------------------------------------------------------------- commands

    async def cmkms(self, *words):
        """Run a command in a subprocess and return its output, raising `SignerProcessError` on failure."""
        return await asyncio.to_thread(run_cmkms, *words, "--home", str(self.home))

    async def invoke(self, *words):
        """Run a command in this process and return its result."""
        return await asyncio.to_thread(CliRunner().invoke, app, [*words, "--home", str(self.home)])

    @asynccontextmanager
    async def begin_at_its_prompt(self, *words):
        """Run `cmkms cluster activate` up to its confirmation prompt, and yield the process."""
        words = ("cluster", "activate", "--home", str(self.home), *words)
        command = await asyncio.create_subprocess_exec(*CMKMS, *words, stdin=PIPE, stdout=PIPE, stderr=PIPE)
        try:
            async with asyncio.timeout(PATIENCE):
                await command.stderr.readuntil(b"[y/N]")
                yield command
        finally:
            if command.returncode is None:
                command.kill()
                await command.wait()

    # --------------------------------------------------------------------------------------------------- log and status

    @property
    def log(self):
        """The log output of the most recent process."""
        with self.log_file.open(encoding="utf-8") as file:
            file.seek(self._read_from)
            return file.read()

    async def logged(self, text, seconds=PATIENCE):
        """Wait until the log contains `text`, or raise `TimeoutError` with the log."""
        deadline = time.monotonic() + seconds
        while text not in self.log:
            if time.monotonic() > deadline or self.process.poll() is not None:
                raise TimeoutError(f"no {text!r} in the log (exit code {self.process.poll()}):\n{self.log}")
            await asyncio.sleep(0.005)

    def events(self, event):
        """Return the parsed log lines for this event."""
        lines = (json.loads(line) for line in self.log.splitlines() if line.startswith("{"))
        return [line for line in lines if line.get("message", line["event"]) == event]

    async def get(self, path):
        (line,) = self.events(UP)
        self.http_addr = line["http"]  # Each process picks a free port.
        return await super().get(path)

    async def gauges(self, *names):
        """Return the value of each metric's first series."""
        _, text = await self.get("/metrics")
        return [float(re.search(rf"^{name}\b.* (\S+)$", text, re.MULTILINE)[1]) for name in names]

    async def chain_status(self, chain=CHAIN):
        (found,) = [entry for entry in (await self.status())["chains"] if entry["chain_id"] == chain]
        return found

    async def wait_for_status(self, holds):
        """Return the chain's status as soon as it satisfies a predicate, or raise `TimeoutError`."""
        async with asyncio.timeout(PATIENCE):
            while not holds(chain := await self.chain_status()):  # noqa: ASYNC110 - there is no event to await
                await asyncio.sleep(0.1)
        return chain

    async def guard_state(self, chain=CHAIN):
        return (await self.chain_status(chain))["guard"]["state"]


precommit = partial(vote, kind=MessageType.PRECOMMIT)
