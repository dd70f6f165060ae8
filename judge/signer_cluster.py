"""Run a cluster of cmkms processes for one chain, and kill, pause or partition its replicas.

Like an operator's script, this module uses only the command line and `/status`. It makes no decisions for the replicas.
"""

import contextlib
import time
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from enum import Enum
from pathlib import Path
from types import TracebackType
from typing import ClassVar, Final, Self

from judge.guard_files import check_guards
from judge.observation import Observation
from judge.peer_proxies import PeerProxies
from judge.replica_status import ReplicaStatus
from judge.signer_process import CmkmsProcess, SignerProcessError, run_cmkms

__all__ = ["CmkmsCluster", "HomeSetup"]

_POLL_SECONDS: Final = 0.02
_UNREACHABLE_HOST: Final = "127.0.0.77"
"""A loopback address on which no replica listens."""


class HomeSetup(Enum):
    """How the homes are created: by `cmkms init` for each replica, or by one `cmkms cluster init`.

    `SHARES` also splits the key among the replicas.
    """

    INIT = "init"
    CLUSTER_INIT = "cluster init"
    SHARES = "cluster init --shares"


class CmkmsCluster:
    """Replicas `node-0`, `node-1`, ... of one chain, each in its own subdirectory of `directory`.

    A single replica is also a valid cluster. With `peer_proxies`, peer traffic goes through `self.proxies`. When used
    as a context manager, the cluster kills every replica on exit.
    """

    replica_type: ClassVar[type[CmkmsProcess]] = CmkmsProcess
    """The class that creates and runs a replica. Fault injection tests override it."""

    def __init__(
        self,
        directory: Path,
        chain_id: str,
        validator_addrs: Sequence[str],
        *,
        replicas: int = 3,
        home_setup: HomeSetup = HomeSetup.INIT,
        peer_proxies: bool = False,
    ) -> None:
        self.directory = directory
        self.chain_id = chain_id
        self.members = tuple(f"node-{number}" for number in range(replicas))
        self._validator_addrs = tuple(validator_addrs)
        self._home_setup = home_setup
        self._replicas = {
            member: self.replica_type(directory / member, chain_id, validator_addrs, replica_id=member)
            for member in self.members
        }
        self._proxies: PeerProxies | None = None
        if peer_proxies:
            self._proxies = PeerProxies({member: replica.raft_addr for member, replica in self._replicas.items()})
            for replica in self._replicas.values():
                # `_peer_address` gives each replica an unreachable address for itself. cmkms allows that to differ
                # from the listen address if the listen address has a host name.
                replica.raft_addr = replica.raft_addr.replace("127.0.0.1", "localhost")
        for replica in self._replicas.values():
            replica.peers = self._peer_list(replica.id)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    # ------------------------------------------------------------------------------------------------------------ setup

    def initialize(self, key_file: Path | None = None) -> bytes:
        """Create every home, install the same key in each (or split it into shares), and return the public key."""
        if self._home_setup is HomeSetup.SHARES:
            key_source = CmkmsProcess(self.directory / "whole", self.chain_id, self._validator_addrs)
            pub_key = key_source.initialize(key_file)
            self._cluster_init("--shares", "--key", str(key_source.key_file))
            return pub_key
        self.create_homes()
        return self.install_key(key_file)

    def create_homes(self) -> None:
        """Create every home, raising `SignerProcessError` on failure."""
        if self._home_setup is HomeSetup.CLUSTER_INIT:
            self._cluster_init()
        else:
            with ThreadPoolExecutor(len(self.members)) as pool:
                list(pool.map(CmkmsProcess.create_home, self._replicas.values()))

    def install_key(self, key_file: Path | None = None) -> bytes:
        """Install a consensus key on every replica and return its 32-byte public key.

        The key is read from `key_file`, in CometBFT's format, or else generated. Raises `SignerProcessError` on
        failure.
        """
        first, *others = self._replicas.values()
        if key_file is None:
            first.command("key", "generate", "--home", str(first.home))
            key_file = first.key_file
        else:
            first.install_key(key_file)
        for replica in others:
            replica.install_key(key_file)
        return first.pub_key()

    def start_all(self, *, never_signed: Iterable[str] | None = None) -> None:
        """Start every stopped replica, without waiting.

        By default, each replica gets `--never-signed` on its first start. If `never_signed` is given, only the replicas
        it names get the flag.
        """
        flagged = None if never_signed is None else frozenset(never_signed)
        for replica in self._replicas.values():
            if replica.alive:
                continue
            if flagged is None:
                replica.start(never_signed=None)
            else:
                replica.start(never_signed=replica.id in flagged)

    def wait_ready(self, seconds: float) -> None:
        """Wait until `ready` returns True.

        Raises:
            SignerProcessError: If `seconds` elapse or a replica exits. The message includes the output of `logs`.
        """
        alive_at_start = self.alive
        deadline = time.monotonic() + seconds
        while not self.ready():
            dead = set(alive_at_start) - set(self.alive)
            if dead or time.monotonic() > deadline:
                exited = ", ".join(dead) or "none"
                raise SignerProcessError(f"the cluster cannot sign (exited: {exited})\n{self.logs()}")
            time.sleep(_POLL_SECONDS)

    def ready(self) -> bool:
        """Return True if all running replicas are connected to each other and report that they can sign."""
        alive = set(self.alive)
        statuses = self.statuses()
        for member in alive:
            status = statuses.get(member)
            if status is None or not status.can_sign:
                return False
            connected_peers = {peer.id for peer in status.peers if peer.connected}
            if not alive - {member} <= connected_peers:
                return False
        return bool(alive)

    def close(self) -> None:
        """Kill every replica with SIGKILL and close the proxies. This is idempotent."""
        for replica in self._replicas.values():
            replica.kill()
        if self._proxies is not None:
            self._proxies.close()

    # ------------------------------------------------------------------------------------------------------- inspection

    @property
    def proxies(self) -> PeerProxies:
        """The proxies between the replicas. Raises `SignerProcessError` unless `peer_proxies` was set."""
        if self._proxies is None:
            raise SignerProcessError("the cluster was created without peer_proxies")
        return self._proxies

    def replica(self, member: str) -> CmkmsProcess:
        """Return the replica with this ID."""
        return self._replicas[member]

    @property
    def homes(self) -> dict[str, Path]:
        """Each replica's home directory, by replica ID."""
        return {member: replica.home for member, replica in self._replicas.items()}

    @property
    def alive(self) -> tuple[str, ...]:
        """The IDs of the running replicas, including paused ones."""
        return tuple(member for member, replica in self._replicas.items() if replica.alive)

    def others(self, *members: str) -> tuple[str, ...]:
        """Return the IDs of all replicas except `members`."""
        return tuple(member for member in self.members if member not in members)

    def statuses(self) -> dict[str, ReplicaStatus]:
        """Fetch the status of each running replica, omitting those that do not respond."""
        found = {member: replica.status() for member, replica in self._replicas.items() if replica.alive}
        return {member: status for member, status in found.items() if status is not None}

    def leader(self) -> str | None:
        """Return the replica that claims to be the leader. If several do, the highest term wins."""
        leaders = [status for status in self.statuses().values() if status.is_leader]
        return max(leaders, key=lambda status: status.term).id if leaders else None

    def connected_to(self, address: str) -> str | None:
        """Return the replica that is connected to the node at `address`, if any."""
        return next((member for member, status in self.statuses().items() if status.serves(address)), None)

    def wait_leader(self, seconds: float, *, other_than: str | None = None) -> str:
        """Wait for a leader other than `other_than` and return its ID, or raise `SignerProcessError` on timeout."""
        deadline = time.monotonic() + seconds
        while (leader := self.leader()) is None or leader == other_than:
            if time.monotonic() > deadline:
                exclusion = f" other than {other_than}" if other_than else ""
                raise SignerProcessError(f"no leader{exclusion} after {seconds:g} s\n{self.logs()}")
            time.sleep(_POLL_SECONDS)
        return leader

    def logs(self) -> str:
        """Return the tail of each replica's log, together with what it is waiting for."""
        statuses: dict[str, ReplicaStatus] = {}
        with contextlib.suppress(ValueError):
            statuses = self.statuses()
        parts: list[str] = []
        for member, replica in self._replicas.items():
            state = "no status"
            if member in statuses:
                state = f"waiting for: {statuses[member].waiting_for or 'nothing'}"
            parts.append(f"--- {member} (exit code {replica.exit_code}, {state}):\n{replica.log_tail()}")
        return "\n".join(parts)

    def guard_files(self) -> dict[str, bytes | None]:
        """Read each replica's guard file, whether or not it is running. A missing file maps to None."""
        paths = {member: replica.guard_file for member, replica in self._replicas.items()}
        return {member: path.read_bytes() if path.exists() else None for member, path in paths.items()}

    def check_guards(self, observations: Iterable[Observation]) -> list[str]:
        """Check that a majority of guards cover the highest observed signature, and return any problems."""
        return check_guards(self.guard_files(), observations)

    # -------------------------------------------------------------------------------------------------- fault injection

    def start(self, member: str) -> None:
        """Restart a replica, without waiting."""
        self._replicas[member].start()

    def kill(self, member: str) -> None:
        """Send SIGKILL to a replica."""
        self._replicas[member].kill()

    def terminate(self, member: str) -> float:
        """Send SIGTERM to a replica and return the seconds it took to exit."""
        return self._replicas[member].terminate()

    def pause(self, member: str) -> None:
        """Send SIGSTOP to a replica, which leaves its sockets open but unresponsive."""
        self._replicas[member].pause()

    def resume(self, member: str) -> None:
        """Send SIGCONT to a replica."""
        self._replicas[member].resume()

    # ---------------------------------------------------------------------------------------------------------- helpers

    def _peer_list(self, member: str) -> tuple[str, ...]:
        """Return a replica's `--peer` values, or none if it is standalone or its config already lists the peers."""
        if len(self.members) == 1:
            return ()
        if self._home_setup is not HomeSetup.INIT and self._proxies is None:
            return ()
        return tuple(f"{other}={self._peer_address(member, other)}" for other in self.members)

    def _peer_address(self, member: str, other: str) -> str:
        if self._proxies is None:
            return self._replicas[other].raft_addr
        if member == other:
            # Replicas advertise their own addresses, which would let peers bypass the proxies, so use a dead address.
            return self._replicas[other].raft_addr.replace("localhost", _UNREACHABLE_HOST)
        return self._proxies.address(member, other)

    def _cluster_init(self, *arguments: str) -> None:
        out = self.directory / "homes"
        replicas = [f"--replica={member}={replica.raft_addr}" for member, replica in self._replicas.items()]
        addresses = [f"--validator-addr={address}" for address in self._validator_addrs]
        run_cmkms("cluster", "init", *replicas, "--chain-id", self.chain_id, *addresses, "--out", str(out), *arguments)
        for member, replica in self._replicas.items():
            replica.home = out / member
