"""The signers that the benchmarks compare: cmkms in several setups, CometBFT's signer and tmkms.

Each starts with a new key and no history, and receives requests over the same kind of connection.
"""

import compileall
import contextlib
import os
import subprocess
import tempfile
import threading
import time
from base64 import b64encode
from collections.abc import Generator
from pathlib import Path
from typing import NamedTuple, Protocol

from rich.console import Console

from benchmarks.bytecode import compile_package
from judge.blocking import BlockingNode
from judge.chain import block_id
from judge.errors import NodeSideError
from judge.signer_cluster import CmkmsCluster, HomeSetup
from judge.signer_process import CMKMS, CmkmsProcess
from judge.values import MessageType, Time, Vote
from judge.wire import PingRequest, PubKeyRequest, SignVoteRequest, encode_request
from tests.support.relay_process import Relay
from tests.support.releases import command_of

CHAIN_ID = "arabica-0"
"""A Celestia testnet ID, so that the generated homes also sign raw bytes."""
REFERENCE = "priv_val_server"
TMKMS_STATE = "state.json"

READY_SECONDS = 60.0
CONNECT_SECONDS = 15.0
STOP_SECONDS = 5.0
POLL_SECONDS = 0.02

WIDTH = 120

SENTRY_SECONDS = 3.0
"""Interval between the sentry's requests. A leader whose node is silent for 10 s transfers leadership."""

STATUS_LAG_SECONDS = 2.0
"""How far a replica's status may lag behind what the node observes."""


def wide_console() -> Console:
    """Return a console that is wide enough for every table when the output is not a terminal."""
    console = Console()
    return console if console.is_terminal else Console(width=WIDTH)


class Release(NamedTuple):
    """A version of cmkms: its commit, which is empty for this checkout, and the command that runs it."""

    commit: str
    command: tuple[str, ...]


CHECKOUT = Release("", CMKMS)


@contextlib.contextmanager
def releases_to_compare(against: str | None) -> Generator[list[Release]]:
    """Yield this checkout, followed by the commit `against` if there is one."""
    compile_package()
    with tempfile.TemporaryDirectory(prefix="cmkms-release-") as source:
        earlier = [Release(against, command_of(against, source))] if against else []
        compileall.compile_dir(source, quiet=1)
        yield [CHECKOUT, *earlier]


class UnsettledError(RuntimeError):
    """The cluster did not reach, or did not stay in, the state to be measured."""


class Contender(Protocol):
    """A signer under test."""

    name: str
    signs_extensions: bool
    second_node: BlockingNode | None
    """Another node of the same validator, which must also request every vote."""

    def start(self, directory: Path, address: str) -> bytes:
        """Start the signer with a new key and no history, and return the public key."""
        ...

    def serve(self, node: BlockingNode) -> None:
        """Make the node accept the kind of connection to be measured, or raise UnsettledError."""
        ...

    def confirm(self) -> None:
        """Raise UnsettledError if the connection is no longer of that kind."""
        ...

    @property
    def pids(self) -> tuple[int, ...]:
        """The signer's process IDs."""
        ...

    def stop(self) -> None:
        """Stop the signer."""
        ...


class Standalone:
    """A standalone cmkms replica, set up with `cmkms init`, `key generate` and `start`."""

    name = "x1"
    signs_extensions = True
    second_node = None
    _process: CmkmsProcess

    def start(self, directory: Path, address: str) -> bytes:
        self._process = CmkmsProcess(directory, CHAIN_ID, [address])
        pub_key = self._process.initialize()
        self._process.start()
        return pub_key

    def serve(self, node: BlockingNode) -> None:
        node.accept(CONNECT_SECONDS)

    def confirm(self) -> None:
        """Do nothing, since there is only one kind of connection."""

    @property
    def pids(self) -> tuple[int, ...]:
        return (self._process.pid,)

    def stop(self) -> None:
        self._process.terminate()


class DirectCluster:
    """A three-replica cluster without a relay, whose node connects to the leader or to a follower that forwards.

    Leadership follows the node unless the leader is serving another one. The forwarding case therefore adds a sentry
    that keeps the leader busy with occasional requests for an old height.
    """

    signs_extensions = True
    second_node = None

    cluster: CmkmsCluster
    _address: str
    _sentry: BlockingNode | None = None
    _stopping: threading.Event

    def __init__(self, *, at_leader: bool, shares: bool = False, release: Release = CHECKOUT) -> None:
        """Configure the cluster. With `shares`, it uses 2-of-3 key shares."""
        if shares:
            kind = "x3 shares"
        elif at_leader:
            kind = "x3 at leader"
        else:
            kind = "x3 forwarded"
        self.name = f"{kind} {release.commit}".strip()
        self.release = release
        self._at_leader = at_leader
        self._home_setup = HomeSetup.SHARES if shares else HomeSetup.INIT

    def start(self, directory: Path, address: str) -> bytes:
        addresses = [address]
        if not self._at_leader:
            self._sentry = BlockingNode("tcp://127.0.0.1:0")
            self._stopping = threading.Event()
            addresses.append(self._sentry.address)
        self.cluster = CmkmsCluster(directory, CHAIN_ID, addresses, home_setup=self._home_setup)
        self._address = address
        try:
            pub_key = self.cluster.initialize()
            _run_release(self.cluster, self.release)
            self.cluster.start_all()
        except BaseException:
            self.cluster.close()
            raise
        return pub_key

    def serve(self, node: BlockingNode) -> None:
        """Accept connections until the node is connected to the right replica."""
        # A node that accepts no replica for too long appears to be using another signer.
        node.accept(CONNECT_SECONDS)
        node.request(encode_request(PubKeyRequest(CHAIN_ID)))
        self.cluster.wait_ready(READY_SECONDS)
        if self._sentry is not None:
            self._accept(self._sentry, self._sentry.address, at_leader=True)
            threading.Thread(target=self._keep_leader_busy, args=(self._sentry, self._stopping), daemon=True).start()
        self._accept(node, self._address, at_leader=self._at_leader)

    def _accept(self, node: BlockingNode, address: str, *, at_leader: bool) -> None:
        for _ in range(4 * len(self.cluster.members)):
            node.accept(CONNECT_SECONDS)
            node.request(encode_request(PubKeyRequest(CHAIN_ID)))
            if self._has_role(self._wait_for_connection(address), leader=at_leader):
                return
        raise UnsettledError(f"{self.name}: could not establish the required connection\n{self.cluster.logs()}")

    def _wait_for_connection(self, address: str) -> str | None:
        """Return the replica whose status shows a connection to `address`, or None if none does in time."""
        deadline = time.monotonic() + STATUS_LAG_SECONDS
        while (member := self.cluster.connected_to(address)) is None and time.monotonic() < deadline:
            time.sleep(POLL_SECONDS)
        return member

    def _has_role(self, member: str | None, *, leader: bool) -> bool:
        """Return True if `member` is the leader or a follower, as specified."""
        if member is None:
            return False
        is_leader = member == self.cluster.leader()
        return is_leader == leader

    def _keep_leader_busy(self, sentry: BlockingNode, stopping: threading.Event) -> None:
        old_vote = Vote(MessageType.PREVOTE, 1, 0, block_id(1, 0), Time.now())
        message = encode_request(SignVoteRequest(CHAIN_ID, old_vote))
        with contextlib.suppress(OSError, NodeSideError):  # the sentry was closed
            while not stopping.wait(SENTRY_SECONDS):
                sentry.request(message)

    def confirm(self) -> None:
        serving = self.cluster.connected_to(self._address)
        if not self._has_role(serving, leader=self._at_leader):
            raise UnsettledError(f"{self.name}: the leader or the connection changed during the measurement")

    @property
    def pids(self) -> tuple[int, ...]:
        return tuple(self.cluster.replica(member).pid for member in self.cluster.members)

    def shut_down(self) -> None:
        """Let the replicas exit gracefully, whereas `stop` kills them."""
        for member in self.cluster.members:
            self.cluster.terminate(member)

    def stop(self) -> None:
        if self._sentry is not None:
            self._stopping.set()
            self._sentry.close()
            self._sentry = None
        self.cluster.close()


class RelayedCluster:
    """A three-replica cluster that reaches each of one or two nodes through that node's own `cmkms relay` process.

    As in production, the relays choose a replica and the cluster places its leader, so no route is enforced.
    """

    signs_extensions = True
    second_node: BlockingNode | None = None

    cluster: CmkmsCluster
    _relays: list[Relay]
    _cleanup: contextlib.ExitStack

    def __init__(self, *, two_nodes: bool, release: Release = CHECKOUT) -> None:
        kind = "x3 two relays" if two_nodes else "x3 relay"
        self.name = f"{kind} {release.commit}".strip()
        self.release = release
        self._two_nodes = two_nodes

    def start(self, directory: Path, address: str) -> bytes:
        with contextlib.ExitStack() as cleanup:
            node_addresses = [address]
            if self._two_nodes:
                self.second_node = cleanup.enter_context(BlockingNode(_sibling_address(address)))
                node_addresses.append(self.second_node.address)
            # The simulated nodes have no RPC endpoint, and the default address could belong to a real node.
            self._relays = [
                Relay(directory / f"relay-{number}", node_address, node_rpc="none", program=self.release.command)
                for number, node_address in enumerate(node_addresses)
            ]
            relay_addresses = [relay.address for relay in self._relays]
            self.cluster = cleanup.enter_context(CmkmsCluster(directory, CHAIN_ID, relay_addresses))
            pub_key = self.cluster.initialize()
            _run_release(self.cluster, self.release)
            for relay in self._relays:
                self._set_up(relay)
                relay.start()
                cleanup.callback(relay.kill_9)
            self.cluster.start_all()
            self._cleanup = cleanup.pop_all()
        return pub_key

    def _set_up(self, relay: Relay) -> None:
        """Create the relay's home, and pin its new ID in the settings of every replica."""
        unpinned_address = relay.address
        relay.initialize(self.cluster.homes)
        for home in self.cluster.homes.values():
            config = home / "config.toml"
            config.write_text(config.read_text().replace(unpinned_address, relay.address))

    def serve(self, node: BlockingNode) -> None:
        """Accept each node's relay, and wait until every replica is connected to it."""
        nodes = [node, self.second_node] if self.second_node else [node]
        for each_node in nodes:
            each_node.accept(READY_SECONDS)
        deadline = time.monotonic() + READY_SECONDS
        while not (self.cluster.ready() and self._is_fully_connected()):
            if time.monotonic() > deadline:
                logs = [self.cluster.logs(), *(relay.logs() for relay in self._relays)]
                raise UnsettledError("\n".join([f"{self.name}: the replicas did not become ready", *logs]))
            for each_node in nodes:
                each_node.request(encode_request(PingRequest()))
            time.sleep(POLL_SECONDS)
        for each_node in nodes:
            each_node.request(encode_request(PubKeyRequest(CHAIN_ID)))

    def confirm(self) -> None:
        if not self._is_fully_connected():
            raise UnsettledError(f"{self.name}: a relay lost a replica during the measurement")

    def _is_fully_connected(self) -> bool:
        return all(len(relay.connected()) == len(self.cluster.members) for relay in self._relays)

    @property
    def pids(self) -> tuple[int, ...]:
        replicas = map(self.cluster.replica, self.cluster.members)
        return tuple(process.pid for process in (*replicas, *self._relays))

    def stop(self) -> None:
        self._cleanup.close()


def _run_release(cluster: CmkmsCluster, release: Release) -> None:
    for member in cluster.members:
        cluster.replica(member).program = release.command


def _sibling_address(address: str) -> str:
    """Return a listen address for another node on the same transport."""
    return f"{address}.2" if address.startswith("unix://") else "tcp://127.0.0.1:0"


class ExternalSigner:
    """A third-party signer that runs as one process, using a key generated by cmkms."""

    name: str
    signs_extensions = True
    second_node = None
    _process: subprocess.Popen[bytes]

    def __init__(self, executable: Path) -> None:
        self._executable = executable

    def start(self, directory: Path, address: str) -> bytes:
        keys = CmkmsProcess(directory, CHAIN_ID, [address])
        pub_key = keys.initialize()
        arguments = self._arguments(directory, address, keys.key_file)
        with (directory / "log").open("wb") as log:
            self._process = subprocess.Popen(
                [str(self._executable), *arguments],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
            )
        return pub_key

    def _arguments(self, directory: Path, address: str, key: Path) -> list[str]:
        """Write the signer's configuration files, and return its command-line arguments."""
        raise NotImplementedError

    def serve(self, node: BlockingNode) -> None:
        node.accept(CONNECT_SECONDS)

    def confirm(self) -> None:
        """Do nothing, since there is only one kind of connection."""

    @property
    def pids(self) -> tuple[int, ...]:
        return (self._process.pid,)

    def stop(self) -> None:
        self._process.terminate()
        try:
            self._process.wait(STOP_SECONDS)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()


class PrivValServer(ExternalSigner):
    """CometBFT's FilePV behind a socket, which is the signer that most validators run inside their node."""

    name = REFERENCE

    def _arguments(self, directory: Path, address: str, key: Path) -> list[str]:
        state = directory / "priv_validator_state.json"
        state.write_text('{"height":"0","round":0,"step":0}')
        return [f"-addr={address}", f"-chain-id={CHAIN_ID}", f"-priv-key={key}", f"-priv-state={state}"]


class Tmkms(ExternalSigner):
    """Iqlusion's tmkms with a key file. It does not sync its state to disk."""

    name = "tmkms"
    signs_extensions = False

    def _arguments(self, directory: Path, address: str, key: Path) -> list[str]:
        return configure_tmkms(directory, CHAIN_ID, address, key)


def configure_tmkms(directory: Path, chain_id: str, address: str, key: Path) -> list[str]:
    """Write the files of a tmkms that keeps its state in `directory`, and return the arguments that start it."""
    identity = directory / "identity"
    identity.write_text(b64encode(os.urandom(32)).decode())
    config = directory / "tmkms.toml"
    config.write_text(f"""
[[chain]]
id = "{chain_id}"
key_format = {{ type = "hex" }}
state_file = "{directory / TMKMS_STATE}"

[[validator]]
addr = "{address}"
chain_id = "{chain_id}"
secret_key = "{identity}"

[[providers.softsign]]
chain_ids = ["{chain_id}"]
key_format = "json"
path = "{key}"
""")
    return ["start", "--config", str(config)]
