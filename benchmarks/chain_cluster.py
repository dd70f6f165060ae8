"""A three-replica cluster that serves many chains, set up and changed with the commands that an operator would run."""

import asyncio
import re
import shutil
import subprocess
import tempfile
import time
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager, closing
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

from benchmarks.bytecode import compile_package
from benchmarks.signers import CHECKOUT, Release
from benchmarks.voters import Voter, request_first_votes, start_voters
from judge.replica_status import parse_status
from judge.signer_process import SignerProcessError, environment, free_port

MEMBERS = ("kms-0", "kms-1", "kms-2")
TIMEOUT = "--timeout=300"
SETTLE_SECONDS = 4.0
"""Time for a replica to load its HTTP server, and for leadership to move to the replica that serves the nodes."""
PAGES = ("/status", "/metrics", "/")
KEY_FILE = Path("priv", "priv_validator_key.json")
_LEADER_ROUNDS = 10
_HTTP = build_opener(ProxyHandler({}))


def run_command(release: Release, *arguments: str | Path, check: bool = True) -> str:
    """Run a command of `release`, and return its output. With `check`, it must succeed."""
    command = (*release.command, *arguments)
    done = subprocess.run(
        command, stdin=subprocess.DEVNULL, capture_output=True, text=True, env=environment(), check=False
    )
    if check and done.returncode:
        raise SignerProcessError(f"`cmkms {' '.join(map(str, arguments))}` failed:\n{done.stdout}{done.stderr}")
    return done.stdout


class ChainCluster:
    """Replicas for the chains in `nodes`, which maps chain IDs to node addresses.

    They use one new key for every chain, or else the keys of the signer that is configured in `source`.
    """

    def __init__(
        self, directory: Path, nodes: dict[str, str], release: Release = CHECKOUT, *, source: Path | None = None
    ) -> None:
        compile_package()
        self._release = release
        self._directory = directory
        (first, address), *others = nodes.items()
        self._first_chain = f"--chain-id={first}", f"--validator-addr={address}"
        self._tables = "".join(f'\n[[chain]]\nid = "{chain}"\nvalidator_addr = "{addr}"\n' for chain, addr in others)
        self._addresses = {member: f"127.0.0.1:{free_port()}" for member in MEMBERS}
        self._http_addresses = {member: f"127.0.0.1:{free_port()}" for member in MEMBERS}
        self._running: dict[str, subprocess.Popen[bytes]] = {}
        replicas = (f"--replica={member}={address}" for member, address in self._addresses.items())
        if source is not None:
            run_command(release, "import", source, "--out", directory, *replicas)
            return
        run_command(release, "cluster", "init", "--out", directory, *self._first_chain, "--generate-key", *replicas)
        for member in MEMBERS:
            self._add_tables(member)

    @property
    def pids(self) -> list[int]:
        return [process.pid for process in self._running.values()]

    def home(self, member: str) -> Path:
        return self._directory / member

    def start(self, *members: str) -> None:
        """Start replicas without waiting for them."""
        for member in members:
            arguments = ("start", "--home", self.home(member), "--http-addr", self._http_addresses[member])
            command = (*self._release.command, *arguments)
            with (self._directory / f"{member}.log").open("ab") as log:
                process = subprocess.Popen(command, stdout=log, stderr=log, stdin=subprocess.DEVNULL)
            self._running[member] = process

    def wait_until_connected(self) -> None:
        self.run(MEMBERS[0], "cluster", "wait", "--all", "--skip-inactive", TIMEOUT)

    def activate(self, starting_point: str = "--never-signed") -> float:
        """Activate every chain, and return the seconds that the command took."""
        return self.run(MEMBERS[0], "cluster", "activate", starting_point, "--yes", TIMEOUT)

    def leader(self) -> str:
        """Return the leader's ID. On a busy machine, an election may be under way, so ask several times."""
        for member in [*self._running] * _LEADER_ROUNDS:
            status = run_command(self._release, "status", "--output=json", "--home", self.home(member))
            if parse_status(status.encode()).is_leader:
                return member
        raise SignerProcessError("the cluster has no leader")

    def kill(self, member: str) -> None:
        process = self._running.pop(member)
        process.kill()
        process.wait()

    def start_replacement(self, member: str) -> str:
        """Set up a new host for a killed replica with a copy of the key, start it, and return its line."""
        flags = self._vacate(member)
        peers = (f"--peer={name}={listed}" for name, listed in self._addresses.items())
        said = run_command(self._release, "init", *flags, *self._first_chain, *peers)
        shutil.copy(self.home(self._survivor) / KEY_FILE, self.home(member) / KEY_FILE)
        self._add_tables(member)
        self.start(member)
        return _word_after("cmkms cluster add", said)

    def start_invited_replacement(self, member: str) -> str:
        """Like `start_replacement`, but the new host gets only an invitation."""
        invited = run_command(self._release, "cluster", "invite", "--home", self.home(self._survivor))
        invitation = _word_after("install.sh --join", invited)
        said = run_command(self._release, "init", *self._vacate(member), f"--join={invitation}")
        self.start(member)
        return _word_after("cmkms cluster add", said)

    def add(self, line: str) -> float:
        """Admit a new host, and return the seconds that the command took."""
        return self.run(self._survivor, "cluster", "add", line, "--yes", TIMEOUT)

    def remove(self, member: str) -> float:
        """Remove a killed replica, and return the seconds that the command took."""
        return self.run(self._survivor, "cluster", "remove", member, "--yes", TIMEOUT)

    def renew_guards(self, member: str) -> float:
        """Restart a killed replica without its guards, and return the seconds that their renewal took."""
        for guard in self.home(member).glob("data/*/guard"):
            guard.unlink()
        self.start(member)
        self.run(member, "cluster", "wait", TIMEOUT)
        return self.run(member, "cluster", "renew-guard", member, "--yes", TIMEOUT)

    def run(self, member: str, *command: str, check: bool = True) -> float:
        """Run a command in a replica's home, and return the seconds that it took. With `check`, it must succeed."""
        begun = time.monotonic()
        run_command(self._release, *command, "--home", self.home(member), check=check)
        return time.monotonic() - begun

    def get(self, member: str, path: str) -> float:
        """Fetch one of a replica's pages, and return the seconds that it took."""
        begun = time.monotonic()
        with _HTTP.open(f"http://{self._http_addresses[member]}{path}") as response:
            response.read()
        return time.monotonic() - begun

    def close(self) -> None:
        for member in tuple(self._running):
            self.kill(member)

    @property
    def _survivor(self) -> str:
        """The replica that has been running the longest."""
        return next(iter(self._running))

    def _vacate(self, member: str) -> tuple[str, ...]:
        """Delete a replica's home, and return the flags of `cmkms init` for a new host with its ID."""
        shutil.rmtree(self.home(member))
        address = self._addresses[member] = f"127.0.0.1:{free_port()}"
        return f"--home={self.home(member)}", f"--id={member}", f"--raft-addr={address}"

    def _add_tables(self, member: str) -> None:
        with (self.home(member) / "config.toml").open("a") as config:
            config.write(self._tables)


def _word_after(words: str, output: str) -> str:
    (word,) = re.findall(rf"{re.escape(words)} (\S+)", output)
    return word


@asynccontextmanager
async def connected_cluster(
    chains: int, release: Release = CHECKOUT
) -> AsyncGenerator[tuple[ChainCluster, list[Voter]]]:
    """Run a cluster that has yet to be activated, and a node for each of its chains."""
    async with AsyncExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="cmkms-chains-")))
        voters = await start_voters(stack, chains)
        addresses = {voter.node.chain_id: voter.node.address for voter in voters}
        cluster = stack.enter_context(closing(ChainCluster(directory, addresses, release)))
        cluster.start(*MEMBERS)
        await asyncio.gather(*(voter.node.pub_key() for voter in voters))
        await asyncio.to_thread(cluster.wait_until_connected)
        yield cluster, voters


async def activate(cluster: ChainCluster, voters: list[Voter]) -> float:
    """Activate the cluster while every node waits for its first vote, and return the seconds that the command took."""
    first_votes = await request_first_votes(voters)
    seconds, *_ = await asyncio.gather(asyncio.to_thread(cluster.activate), *first_votes)
    return seconds
