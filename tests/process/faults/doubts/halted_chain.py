"""Real replicas, a node and a sentry on a chain that is halted at `HEIGHT` and does not need the key.

The sentry shows no vote and no new block, so a guard with a doubt can never get proof by itself. The doubtful vote is
the prevote at `HEIGHT`, which the key may have signed for another block.
"""

import asyncio
import json
import shutil
import signal
import tempfile
import time
import urllib.request
from contextlib import asynccontextmanager, suppress
from typing import NamedTuple

from cmkms.keys.file import write_key_file
from judge import signer_process
from judge.endpoint import NodeTimings
from judge.node import SimulatedNode
from tests.support.node_rpc import HEIGHT, sentry
from tests.support.ports import free_port
from tests.support.service import Service
from tests.support.standalone_replica import CHAIN, KEY, signs, vote
from tests.support.timeouts import within

_PATIENCE = within(10.0)
_POLL_SECONDS = 0.05
_PATIENT_NODE = NodeTimings(read_write=_PATIENCE * 3, retries=1000)
"""A node that keeps its connection while a vote is held, because a reconnection would void a confirmation."""
_HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Result(NamedTuple):
    """A command's exit status, its standard output, and both of its outputs together."""

    code: int
    out: str
    text: str


class Replica(Service):
    """One of the site's replicas. Its properties query the status, and block meanwhile."""

    def __init__(self, site, name):
        super().__init__(site.homes / name, site.homes / f"{name}.log", f"127.0.0.1:{free_port()}")
        self._site = site
        self.name = name
        self.raft_addr = f"127.0.0.1:{free_port()}"

    async def start(self, *flags):
        self.launch("start", "--home", self.home, "--http-addr", self.http_addr, *flags)
        await self._site.until(self.read_status, f"{self.name} starts")

    @asynccontextmanager
    async def stopped(self):
        await self.stop()
        yield
        await self.start()

    def lose_memory(self):
        """Delete the liveness markers, as a reboot does."""
        for marker in self.liveness_markers():
            marker.unlink(missing_ok=True)

    def configure(self, line):
        config = self.home / "config.toml"
        config.write_text(f"{line}\n{config.read_text()}")

    async def run(self, *words, expect=0):
        return await self._site.run(*words, "--home", self.home, expect=expect)

    def read_status(self):
        with suppress(OSError), _HTTP.open(f"http://{self.http_addr}/status", timeout=_PATIENCE) as response:
            return json.load(response)
        return None

    @property
    def chain(self):
        chains = (self.read_status() or {}).get("chains", ())
        return next((chain for chain in chains if chain["chain_id"] == CHAIN), {})

    @property
    def guard(self):
        return self.chain.get("guard", {})

    @property
    def guard_id(self):
        return self.guard.get("nonce")

    @property
    def verification(self):
        return self.guard.get("verification") or {}

    @property
    def trust(self):
        return self.verification.get("trust")


class Site:
    """The replicas, their node, and everything that commands have printed or written outside the homes."""

    def __init__(self, directory, sentry_url):
        self.homes = directory / "homes"
        self.outputs = directory / "outputs"
        self.outputs.mkdir()
        self.inputs = directory / "inputs"
        self.inputs.mkdir(0o700)
        self.key_file = self.inputs / "key.json"
        write_key_file(self.key_file, KEY)
        self.sentry_url = sentry_url
        self.node_addr = f"tcp://127.0.0.1:{free_port()}"
        self.unused_addr = f"tcp://127.0.0.1:{free_port()}"
        self.members = []
        self.commands = []
        """The words of every command that was run, with its result."""
        self._replicas = []
        self._node = None
        self._request = None

    # --------------------------------------------------------------------------------------------------------- replicas

    def new_replica(self):
        self._replicas.append(Replica(self, f"kms-{len(self._replicas)}"))
        return self._replicas[-1]

    @property
    def settings(self):
        """The flags that every new home needs."""
        return "--chain-id", CHAIN, "--validator-addr", self.node_addr, "--allow-unsafe-disk"

    async def create(self, size=3, *flags):
        """Create the homes of a cluster, or of a standalone replica, without `rpc`."""
        self.members = [self.new_replica() for _ in range(size)]
        if size == 1:
            await self.initialize(self.members[0], "--standalone")
            return
        replicas = [f"--replica={replica.name}={replica.raft_addr}" for replica in self.members]
        await self.run(
            "cluster", "init", "--out", self.homes, "--key", self.key_file, *replicas, *self.settings, *flags
        )

    async def initialize(self, replica, *flags):
        self.homes.mkdir(exist_ok=True)
        await replica.run("init", "--id", replica.name, "--raft-addr", replica.raft_addr, *self.settings, *flags)
        shutil.copy(self.key_file, replica.home / "priv" / "priv_validator_key.json")

    def list_sentry(self):
        for replica in self.members:
            replica.configure(f'rpc = "{self.sentry_url}"')

    async def start_all(self, *flags):
        await asyncio.gather(*(replica.start(*flags) for replica in self.members))
        await self.connected()

    async def stop_all(self, number=signal.SIGTERM):
        await asyncio.gather(*(replica.stop(number) for replica in self.members))

    async def connected(self):
        """Wait until every member has the others' guard reports."""

        def sees_all(replica):
            peers = (replica.read_status() or {}).get("peers", ())
            seen = {peer["id"] for peer in peers if peer["connected"] and peer["guards"]}
            return {member.name for member in self.members} <= {replica.name, *seen}

        await self.until(lambda: all(map(sees_all, self.members)), "the members connect")

    @property
    def trusts(self):
        return [replica.trust for replica in self.members]

    # --------------------------------------------------------------------------------------------------------- commands

    async def run(self, *words, expect=0):
        """Run a command, and check its exit status unless `expect` is None."""
        words = tuple(map(str, words))
        with tempfile.TemporaryFile("w+") as out, tempfile.TemporaryFile("w+") as errors:
            process = signer_process.launch(signer_process.CMKMS, words, out, errors)
            try:
                await self.until(lambda: process.poll() is not None, f"`cmkms {' '.join(words)}` ends", _PATIENCE * 2)
            finally:
                process.kill()
            out.seek(0)
            errors.seek(0)
            printed = out.read()
            result = Result(process.wait(), printed, printed + errors.read())
        self.commands.append((words, result))
        assert "Usage:" not in result.text  # A mistyped option has the same exit status as a refusal.
        assert expect in {None, result.code}, f"`cmkms {' '.join(words)}` exited with {result.code}:\n{result.text}"
        return result

    def new_output(self):
        """Return an unused path for a command to write to."""
        return self.outputs / f"output-{len(self.commands)}"

    def written_states(self):
        """Return every sign state that a command has printed or has written outside the replicas' homes."""
        texts = [result.out for _, result in self.commands]
        texts += [path.read_text(errors="replace") for path in self.outputs.rglob("*") if path.is_file()]
        states = []
        for text in texts:
            with suppress(ValueError):
                document = json.loads(text)
                if isinstance(document, dict) and {"height", "round", "step"} <= document.keys():
                    states.append(document)
        return states

    # --------------------------------------------------------------------------------------------------------- the node

    async def start_node(self):
        if self._node is None:
            self._node = SimulatedNode(self.node_addr, CHAIN, timings=_PATIENT_NODE)
            await self._node.start()
        return self._node

    async def stop_node(self):
        if self._request is not None:
            self._request.cancel()
            await asyncio.wait([self._request])
        if self._node is not None:
            await self._node.stop()
        self._node = self._request = None

    async def signs_doubtful_vote(self):
        """Request the doubtful vote, and return False once it is refused or every guard holds it for lack of proof.

        A held request stays pending, so that the next command finds a node waiting.
        """
        if self._request is None or (self._request.done() and not self._request.result()):
            self._request = asyncio.create_task(signs(await self.start_node(), vote(HEIGHT)))

        def is_held(replica):
            verification = replica.verification
            return (verification.get("rule"), verification.get("height")) == ("awaiting-proof", HEIGHT)

        await self.until(lambda: self._request.done() or all(map(is_held, self.members)), "the vote is decided")
        return self._request.done() and self._request.result()

    # ---------------------------------------------------------------------------------------------------------- waiting

    async def until(self, holds, what, seconds=_PATIENCE):
        deadline = time.monotonic() + seconds
        while not await asyncio.to_thread(holds):
            assert time.monotonic() < deadline, f"not within {seconds:g} s: {what}\n{self._diagnosis()}"
            await asyncio.sleep(_POLL_SECONDS)

    def _diagnosis(self):
        logs = [(replica, replica.log_file) for replica in self._replicas if replica.log_file.exists()]
        return "\n".join(f"--- {replica.name}: {replica.guard}\n{log.read_text()[-1500:]}" for replica, log in logs)

    async def close(self):
        await self.stop_node()
        for replica in self._replicas:
            await replica.stop(signal.SIGKILL)
            replica.lose_memory()


@asynccontextmanager
async def halted_site(directory, *, others=9):
    """Yield a site without replicas. `others` is the voting power of the other validators, and the key's is 1."""
    with sentry([], others=others) as url:
        site = Site(directory, url)
        try:
            yield site
        finally:
            await site.close()


def next_signer_signs(state):
    """Return True if another signer would sign the doubtful vote after starting from this state file."""
    height, round_, step = (int(state[name]) for name in ("height", "round", "step"))
    is_tmkms = "block_id" in state
    if is_tmkms:  # It numbers the steps from 0, and may sign again at the step that it has stored.
        return (height, round_, step) <= (HEIGHT, 0, 1)
    return (height, round_, step) < (HEIGHT, 0, 2)
