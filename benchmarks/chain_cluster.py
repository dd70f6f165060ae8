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
from benchmarks.voters import Voter, request_first_votes, start_voters
from judge.replica_status import parse_status
from judge.signer_process import CMKMS, SignerProcessError, free_port, run_cmkms

MEMBERS = ("kms-0", "kms-1", "kms-2")
TIMEOUT = "--timeout=300"
SETTLE_SECONDS = 4.0
"""Time for a replica to load its HTTP server, and for leadership to move to the replica that serves the nodes."""
PAGES = ("/status", "/metrics", "/")
KEY_FILE = Path("priv", "priv_validator_key.json")
_LEADER_ROUNDS = 10
_HTTP = build_opener(ProxyHandler({}))


class ChainCluster:
    """Replicas that use one key for every chain in `nodes`, which maps chain IDs to node addresses."""

    def __init__(self, directory: Path, nodes: dict[str, str]) -> None:
        compile_package()
        self._directory = directory
        (first, address), *others = nodes.items()
        self._first_chain = f"--chain-id={first}", f"--validator-addr={address}"
        self._tables = "".join(f'\n[[chain]]\nid = "{chain}"\nvalidator_addr = "{addr}"\n' for chain, addr in others)
        self._addresses = {member: f"127.0.0.1:{free_port()}" for member in MEMBERS}
        self._http_addresses = {member: f"127.0.0.1:{free_port()}" for member in MEMBERS}
        self._running: dict[str, subprocess.Popen[bytes]] = {}
        replicas = (f"--replica={member}={address}" for member, address in self._addresses.items())
        run_cmkms("cluster", "init", "--out", str(directory), *self._first_chain, "--generate-key", *replicas)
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
            with (self._directory / f"{member}.log").open("ab") as log:
                process = subprocess.Popen((*CMKMS, *arguments), stdout=log, stderr=log, stdin=subprocess.DEVNULL)
            self._running[member] = process

    def wait_until_connected(self) -> None:
        self.run(MEMBERS[0], "cluster", "wait", "--all", "--skip-inactive", TIMEOUT)

    def activate(self) -> float:
        """Activate every chain, and return the seconds that the command took."""
        return self.run(MEMBERS[0], "cluster", "activate", "--never-signed", "--yes", TIMEOUT)

    def leader(self) -> str:
        """Return the leader's ID. On a busy machine, an election may be under way, so ask several times."""
        for member in [*self._running] * _LEADER_ROUNDS:
            status = parse_status(run_cmkms("status", "--output=json", f"--home={self.home(member)}").encode())
            if status.is_leader:
                return member
        raise SignerProcessError("the cluster has no leader")

    def kill(self, member: str) -> None:
        process = self._running.pop(member)
        process.kill()
        process.wait()

    def replace(self, member: str) -> float:
        """Replace a killed replica with a new host, and return the seconds that `cmkms cluster add` took."""
        home = self.home(member)
        via = next(iter(self._running))
        shutil.rmtree(home)
        address = self._addresses[member] = f"127.0.0.1:{free_port()}"
        peers = (f"--peer={name}={listed}" for name, listed in self._addresses.items())
        said = run_cmkms(
            "init", f"--home={home}", f"--id={member}", f"--raft-addr={address}", *self._first_chain, *peers
        )
        shutil.copy(self.home(via) / KEY_FILE, home / KEY_FILE)
        self._add_tables(member)
        self.start(member)
        (line,) = re.findall(r"cmkms cluster add (\S+)", said)
        return self.run(via, "cluster", "add", line, "--yes", TIMEOUT)

    def run(self, member: str, *command: str, check: bool = True) -> float:
        """Run a command in a replica's home, and return the seconds that it took. With `check`, it must succeed."""
        begun = time.monotonic()
        arguments = (*CMKMS, *command, "--home", self.home(member))
        done = subprocess.run(arguments, capture_output=True, text=True, check=False)
        if check and done.returncode:
            raise SignerProcessError(f"`cmkms {' '.join(command)}` failed:\n{done.stderr}")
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

    def _add_tables(self, member: str) -> None:
        with (self.home(member) / "config.toml").open("a") as config:
            config.write(self._tables)


@asynccontextmanager
async def connected_cluster(chains: int) -> AsyncGenerator[tuple[ChainCluster, list[Voter]]]:
    """Run a cluster that has yet to be activated, and a node for each of its chains."""
    async with AsyncExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="cmkms-chains-")))
        voters = await start_voters(stack, chains)
        addresses = {voter.node.chain_id: voter.node.address for voter in voters}
        cluster = stack.enter_context(closing(ChainCluster(directory, addresses)))
        cluster.start(*MEMBERS)
        await asyncio.gather(*(voter.node.pub_key() for voter in voters))
        await asyncio.to_thread(cluster.wait_until_connected)
        yield cluster, voters


async def activate(cluster: ChainCluster, voters: list[Voter]) -> float:
    """Activate the cluster while every node waits for its first vote, and return the seconds that the command took."""
    first_votes = await request_first_votes(voters)
    seconds, *_ = await asyncio.gather(asyncio.to_thread(cluster.activate), *first_votes)
    return seconds
