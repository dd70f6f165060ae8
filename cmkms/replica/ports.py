"""Everything that a replica needs from outside: time, disk, network, RPC, and the process that runs it.

The daemon provides real ones and the simulator fake ones. Both pass them to `assembly.build_replica`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from random import Random
from typing import TYPE_CHECKING, Protocol

from msgspec import Struct

from cmkms.cluster.peers.messages import Contact, HelloMember, Message, NodeInfo
from cmkms.cluster.peers.network import PeerHandlers, PeerNetwork
from cmkms.cluster.terms import TermStore
from cmkms.common.reports import NodeSeen
from cmkms.common.timer import Timer
from cmkms.config.rotation import RotatedKey
from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.doubt_rules import ChainObservation
from cmkms.core.guard.liveness import LivenessMarker
from cmkms.core.guard.roster import Roster
from cmkms.core.votes.names import ChainId, KeyId
from cmkms.keys.consensus import KeyInShares
from cmkms.keys.identity import Identity
from cmkms.keys.types import WholeKey
from cmkms.monitoring.logs import Log
from cmkms.monitoring.on_chain import OnChain
from cmkms.monitoring.recent_requests import RecentRequests
from cmkms.problems import Problem
from cmkms.replica.home.key_loading import LoadedKey

if TYPE_CHECKING:
    from cmkms.monitoring.metrics import Metrics

NewKeyMaterial = WholeKey | KeyInShares | None
"""A whole key, the public key of existing shares, or None for a key that the replicas have yet to generate."""


class ReplicaInfo(Struct, frozen=True):
    """`identity`: SHA-256 of the public identity key; `boot`: random for each process."""

    me: str
    identity: bytes
    members: tuple[HelloMember, ...]
    ttl_seconds: float
    boot: bytes
    release: str

    @property
    def ids(self) -> tuple[str, ...]:
        """The ids of all members, in order."""
        return tuple(sorted(member.id for member in self.members))


class Environment(Struct, frozen=True):
    """The clocks, event loop and log that all parts of a replica share.

    Attributes:
        clock: CLOCK_BOOTTIME.
        wall: Unix seconds.
        timer: Runs a callback after a delay.
        call_soon: Runs a callback after the messages sent so far have left.
        log: The log.
    """

    clock: Callable[[], float]
    wall: Callable[[], float]
    timer: Timer
    call_soon: Callable[[Callable[[], None]], object]
    log: Log


Send = Callable[[str, Message], bool]
"""Sends a message to a peer, and returns whether it is connected. No answer arrives before it returns."""


class PeerLinks(Struct, frozen=True):
    """What a replica needs from the peer network.

    Attributes:
        send: See `Send`.
        set_members: Receives the identities of all members, by id, whenever they change.
        contacts: Returns the address and identity key of this replica and of those that it has authenticated.
    """

    send: Send
    set_members: Callable[[Mapping[str, frozenset[bytes]]], None]
    contacts: Callable[[], tuple[Contact, ...]]


class NetworkSetup(Struct, frozen=True):
    """What the peer network needs from the replica.

    Attributes:
        handlers: Receive the peers' messages.
        boot: The random id of this process.
        authorities: Certify replicas that have no fingerprint, the preferred one first.
        has_shares: Whether any key is in shares, so that an operator must list each new machine.
    """

    handlers: PeerHandlers
    boot: bytes
    authorities: tuple[Identity, ...]
    has_shares: Callable[[], bool]


class RpcListener(Struct, frozen=True):
    """Receives what the nodes in `rpc` answer about one key, each answer with the name of its node.

    Attributes:
        report: Receives the result of a poll, with the sign-bytes and signatures of the key's recent precommits.
        observe: Receives what a node shows of the votes at one height.
        is_active: Whether the key is activated.
    """

    report: Callable[[str, OnChain, Iterable[tuple[bytes, bytes]]], None]
    observe: Callable[[str, ChainObservation], None]
    is_active: Callable[[], bool]


class RpcNodes(Protocol):
    """The nodes in the `rpc` setting of a chain, queried about one of its keys."""

    @property
    def names(self) -> Sequence[str]: ...

    def start(self, listener: RpcListener) -> None:
        """Begin to poll the nodes."""

    def ask(self, height: int, /) -> None:
        """Ask the nodes now about the votes at this height or, for 0, about their newest blocks."""

    def problems(self, *, is_awaited: bool) -> Sequence[Problem]:
        """Return why nodes are of no use. `is_awaited`: a vote depends on them."""

    def close(self) -> None:
        """Stop querying."""


class NodeView(Protocol):
    """The state of the connections to the validators' nodes."""

    def count_served(self) -> int:
        """Return how many connections are in use."""

    def seen(self, chain_id: ChainId) -> tuple[NodeSeen, ...]:
        """Return the state of each node of a chain."""

    def node_info(self) -> NodeInfo:
        """Return the process's part of the report to the other replicas."""

    def membership_changed(self) -> None:
        """Reconsider which chains' nodes this replica may serve."""


class KeyHome(Protocol):
    """Stores keys and their states. A change takes effect later, and may be requested again until it has."""

    @property
    def stored(self) -> Mapping[KeyId, RotatedKey]:
        """The content of `keys.json`."""

    def add(self, key_id: KeyId, key: NewKeyMaterial, entry: RotatedKey) -> None:
        """Store a key where the chain's other keys are, and serve it."""

    def discard(self, key_id: KeyId, reason: Problem, *, is_foreign: bool = False) -> None:
        """Record that a key must not be offered again."""

    def retire(self, key: LoadedKey, last_height: int, successor: KeyId) -> None:
        """Stop serving a key."""

    def rename(self, key: LoadedKey, key_id: KeyId) -> None:
        """Serve a key whose guard was never activated under the id that the members use for it."""

    def problem(self, chain: ChainId) -> Problem | None:
        """Return why a key of this chain cannot be stored or loaded."""


class Supervisor(Protocol):
    """The requests that only the process can carry out, because they change its files or restart the replica."""

    def save_peers(self, members: tuple[str, ...]) -> None:
        """Store these members as the peer list of this machine. Raises CmkmsError."""

    def key_generated(self, key_id: KeyId, *, is_new: bool) -> None:
        """Serve a key in shares whose public key is now known. `is_new`: it never existed as a whole."""

    def renew_guard(self, key_id: KeyId, roster: Roster | None) -> None:
        """Set a lost guard aside, and create one that waits to join this roster."""

    def note(self, text: str) -> None:
        """Add an entry to the history."""


class Ports(Struct, frozen=True, kw_only=True):
    """All I/O of one replica.

    Attributes:
        environment: Clocks, event loop and log.
        every: Runs a job at an interval, until the replica stops.
        random: Must be cryptographically secure in production, because it also deals key shares.
        disk: Holds the guards and the last signatures.
        terms: Holds the election term.
        liveness: Opens the note that tells a guard whether the machine has rebooted.
        keys: Stores rotated keys.
        network: Creates the connections to the peers.
        rpc: Creates the RPC clients for a key.
        nodes: The connections to the validators' nodes.
        supervisor: The process.
        metrics: Counters and histograms.
        recent: The last requests at all replicas.
        synced: Receives the duration of each write of a chain's guard.
    """

    environment: Environment
    every: Callable[[float, Callable[[], None]], None]
    random: Random
    disk: Disk
    terms: TermStore
    liveness: Callable[[bytes, int], LivenessMarker]
    keys: KeyHome
    network: Callable[[NetworkSetup], PeerNetwork]
    rpc: Callable[[LoadedKey], RpcNodes]
    nodes: NodeView
    supervisor: Supervisor
    metrics: Metrics
    recent: RecentRequests
    synced: Callable[[ChainId, float], None]
