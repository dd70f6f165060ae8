"""A three-replica cluster that serves many chains, set up and changed with the commands that an operator would run."""

import re
import shutil
import subprocess
import time
from pathlib import Path

from judge.replica_status import parse_status
from judge.signer_process import CMKMS, SignerProcessError, free_port, run_cmkms

MEMBERS = ("kms-0", "kms-1", "kms-2")
TIMEOUT_SECONDS = 300
KEY_FILE = Path("priv", "priv_validator_key.json")


class ChainCluster:
    """Replicas that use one key for every chain in `nodes`, which maps chain IDs to node addresses."""

    def __init__(self, directory: Path, nodes: dict[str, str]) -> None:
        self._directory = directory
        (first, address), *others = nodes.items()
        self._first_chain = f"--chain-id={first}", f"--validator-addr={address}"
        self._tables = "".join(f'\n[[chain]]\nid = "{chain}"\nvalidator_addr = "{addr}"\n' for chain, addr in others)
        self._addresses = {member: f"127.0.0.1:{free_port()}" for member in MEMBERS}
        self._running: dict[str, subprocess.Popen[bytes]] = {}
        replicas = (f"--replica={member}={address}" for member, address in self._addresses.items())
        run_cmkms("cluster", "init", "--out", str(directory), *self._first_chain, "--generate-key", *replicas)
        for member in MEMBERS:
            self._add_tables(member)

    @property
    def pids(self) -> list[int]:
        return [process.pid for process in self._running.values()]

    def start(self, *members: str) -> None:
        """Start replicas without waiting for them."""
        for member in members:
            arguments = ("start", "--home", self._home(member), "--http-addr", f"127.0.0.1:{free_port()}")
            with (self._directory / f"{member}.log").open("ab") as log:
                process = subprocess.Popen((*CMKMS, *arguments), stdout=log, stderr=log, stdin=subprocess.DEVNULL)
            self._running[member] = process

    def wait_until_connected(self) -> None:
        self._run(MEMBERS[0], "cluster", "wait", "--all", "--skip-inactive")

    def activate(self) -> float:
        """Activate every chain, and return the seconds that the command took."""
        return self._run(MEMBERS[0], "cluster", "activate", "--never-signed", "--yes")

    def leader(self) -> str:
        statuses = (run_cmkms("status", "--output=json", "--home", self._home(member)) for member in self._running)
        return next(status.id for status in map(parse_status, map(str.encode, statuses)) if status.is_leader)

    def kill(self, member: str) -> None:
        process = self._running.pop(member)
        process.kill()
        process.wait()

    def replace(self, member: str) -> float:
        """Replace a killed replica with a new host, and return the seconds that `cmkms cluster add` took."""
        home = Path(self._home(member))
        via = next(iter(self._running))
        shutil.rmtree(home)
        address = self._addresses[member] = f"127.0.0.1:{free_port()}"
        peers = (f"--peer={name}={listed}" for name, listed in self._addresses.items())
        said = run_cmkms(
            "init", f"--home={home}", f"--id={member}", f"--raft-addr={address}", *self._first_chain, *peers
        )
        shutil.copy(self._home(via) / KEY_FILE, home / KEY_FILE)
        self._add_tables(member)
        self.start(member)
        (line,) = re.findall(r"cmkms cluster add (\S+)", said)
        return self._run(via, "cluster", "add", line, "--yes")

    def close(self) -> None:
        for member in tuple(self._running):
            self.kill(member)

    def _home(self, member: str) -> str:
        return str(self._directory / member)

    def _add_tables(self, member: str) -> None:
        with Path(self._home(member), "config.toml").open("a") as config:
            config.write(self._tables)

    def _run(self, member: str, *command: str) -> float:
        begun = time.monotonic()
        arguments = (*command, "--timeout", str(TIMEOUT_SECONDS), "--home", self._home(member))
        done = subprocess.run(
            (*CMKMS, *arguments), stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True, check=False
        )
        if done.returncode:
            raise SignerProcessError(f"`cmkms {' '.join(command)}` failed:\n{done.stderr}")
        return time.monotonic() - begun
