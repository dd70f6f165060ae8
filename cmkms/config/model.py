"""The checked configuration as plain values. `load` makes them. They contain no secrets, only references to keys."""

from __future__ import annotations

import contextlib
import hashlib
import ipaddress
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from functools import cached_property
from pathlib import Path
from typing import Final

from msgspec import Struct

from cmkms.config.home import Home
from cmkms.config.key_reference import KeyReference
from cmkms.core.votes.names import ChainId, KeyId, chain_of, keys_by_chain
from cmkms.problems import Problem
from cmkms.problems.configuration import (
    CelestiaWithoutRawBytes,
    EvenReplicaCount,
    ListenAddressDiffers,
    TwoReplicas,
    WildcardValidatorAddress,
    WrongValidatorPort,
)

MAX_CLUSTER_KEYS: Final = 256
"""Upper bound on the live keys of a cluster, rotated ones included. The peer protocol cannot describe more."""

_PORTS_OF_NODES: Final = {26656: "its peers (P2P)", 26657: "its RPC", 26660: "Prometheus"}
"""CometBFT config/config.go."""

CELESTIA: Final = re.compile(r"celestia|(mocha|arabica|corto)-[0-9]+")
"""The chain ids of Celestia, whose nodes request more signatures than votes."""


class OnOutage(StrEnum):
    """What happens to a request while no majority is reachable: it waits, or is refused after 2.5 s."""

    HOLD = "hold"
    REFUSE = "refuse"


class LogLevel(StrEnum):
    """The least important lines that are logged."""

    DEBUG = "debug"
    INFO = "info"
    WARNING = "warning"
    ERROR = "error"
    NONE = "none"


class LogFormat(StrEnum):
    """The log format. `AUTO`: `CONSOLE` on a terminal, else `JSON`. `PLAIN`: `CONSOLE` without colours."""

    AUTO = "auto"
    CONSOLE = "console"
    JSON = "json"
    PLAIN = "plain"


class Scheme(StrEnum):
    """The transport to a node: TCP with SecretConnection, TCP with Noise, or a plain Unix socket."""

    TCP = "tcp"
    NOISE = "noise"
    UNIX = "unix"


class HostPort(Struct, frozen=True):
    """A TCP address. `host` is a name, or an IP address without brackets. To listen, empty means all interfaces."""

    host: str
    port: int

    @property
    def is_every_interface(self) -> bool:
        return self.host in {"", "0.0.0.0", "::"}  # noqa: S104  # recognised, not bound

    @property
    def is_loopback(self) -> bool:
        with contextlib.suppress(ValueError):
            return ipaddress.ip_address(self.host).is_loopback
        return self.host == "localhost"

    def is_certainly_at(self, other: HostPort) -> bool:
        """Whether a connection from this machine to `other` certainly reaches a listener at this address."""
        if self.port != other.port:
            return False
        of_this_machine = other.is_loopback or other.is_every_interface
        return self.host == other.host or (of_this_machine and (self.is_loopback or self.is_every_interface))

    def reached_at(self, other: HostPort) -> bool:
        """Whether a listener at this address may be reachable at `other`. Names are not resolved."""
        if self.port != other.port:
            return False
        return self.is_every_interface or self.host == other.host or not (self.is_numeric and other.is_numeric)

    @property
    def is_numeric(self) -> bool:
        with contextlib.suppress(ValueError):
            ipaddress.ip_address(self.host)
            return True
        return False

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class Peer(Struct, frozen=True):
    """One entry of the peer list. `pin`: its fingerprint, 64 lower-case hex digits, or None."""

    id: str
    addr: HostPort
    pin: str | None = None

    def __str__(self) -> str:
        return f"{self.id}={self.addr}" + (f"#{self.pin}" if self.pin else "")

    @property
    def identity(self) -> bytes:
        """The hash that identifies this replica in a member list; empty without a fingerprint."""
        return hashlib.sha256(bytes.fromhex(self.pin)).digest() if self.pin else b""


class ValidatorAddress(Struct, frozen=True):
    """The address at which a node waits for its signer (`priv_validator_laddr`).

    TCP has `host`, `port` and optionally `node_id` (40 lower-case hex digits). Noise always has `node_id`, which can be
    a peer id. Unix has `path`.
    """

    scheme: Scheme
    host: str = ""
    port: int = 0
    path: str = ""
    node_id: str | None = None

    @property
    def warning(self) -> Problem | None:
        """Why this address is probably a mistake."""
        if self.scheme is Scheme.UNIX:
            return None
        if HostPort(self.host, self.port).is_every_interface:
            return WildcardValidatorAddress(str(self))
        if self.port in _PORTS_OF_NODES:
            return WrongValidatorPort(str(self), self.port, _PORTS_OF_NODES[self.port])
        return None

    def __str__(self) -> str:
        if self.scheme is Scheme.UNIX:
            return f"unix://{self.path}"
        return f"{self.scheme}://" + (f"{self.node_id}@" if self.node_id else "") + str(HostPort(self.host, self.port))


class ChainConfig(Struct, frozen=True):
    """One key of a chain that this replica signs for, with the chain's settings. `id` is the key id."""

    id: KeyId
    validator_addrs: tuple[ValidatorAddress, ...]
    key: KeyReference
    state_file: Path
    on_outage: OnOutage
    raw_bytes: frozenset[str] = frozenset()
    names_state: bool = False
    """Whether the operator named the state file. Then it must exist before the activation."""
    rpc: tuple[str, ...] = ()
    """The RPC addresses of nodes."""
    is_rotated: bool = False
    """Whether a rotation created this key. If so, the suffix of `id` is certainly not part of the chain id."""

    @property
    def chain_id(self) -> ChainId:
        return chain_of(self.id)

    @property
    def warning(self) -> Problem | None:
        """Why these settings are probably a mistake."""
        if not CELESTIA.fullmatch(self.chain_id) or self.raw_bytes:
            return None
        return CelestiaWithoutRawBytes(self.chain_id)


@dataclass(frozen=True)
class NodeConfig:
    """The configuration of one replica.

    `peers`: the peer list of this machine (`saved_peers.py`), with this replica. `raft_addr`: its listening address.
    """

    home: Home
    id: str
    raft_addr: HostPort
    http_addr: HostPort
    default_ttl_seconds: float
    peers: tuple[Peer, ...]
    chains: tuple[ChainConfig, ...]
    log_level: LogLevel
    log_format: LogFormat
    allow_unsafe_disk: bool
    key_stores: Mapping[str, Mapping[str, str]] = field(default_factory=dict, repr=False)
    """The tables of the key stores, by name. They can contain secrets."""
    renew_seconds: float = 86_400.0
    """How often the shares of a key are renewed; 0: never."""
    recovery_key: bytes = b""
    """The public recovery key that shares are also encrypted for, or empty."""
    shares_sealed_by: str = ""
    """The source of the passphrase for shares; empty: `passphrase` of `[encrypted-file]`, if there is one."""
    peer_setting: tuple[Peer, ...] = ()
    """The value of `peer`. Commands may have changed the list since."""
    faulty: Mapping[KeyId, str] = field(default_factory=dict)
    """Chains with a mistake in their settings, and the mistake."""
    given: Mapping[str, tuple[str, str]] = field(default_factory=dict)
    """The values from flags and variables, for commands that run without them (`given_outside_file`)."""
    removed: frozenset[str] = frozenset()
    """The ids that a command removed from the peer list."""

    @cached_property
    def chain_ids(self) -> tuple[ChainId, ...]:
        """The configured chains. `chains` has an entry for each of their live keys."""
        return tuple(dict.fromkeys(key.chain_id for key in self.chains))

    def keys_of(self, chain: ChainId) -> list[ChainConfig]:
        """Return the live keys of a chain, the oldest first."""
        return list(self._keys_by_chain.get(chain, ()))

    @cached_property
    def _keys_by_chain(self) -> dict[ChainId, list[ChainConfig]]:
        by_id = {key.id: key for key in self.chains}
        return {chain: [by_id[key_id] for key_id in key_ids] for chain, key_ids in keys_by_chain(by_id).items()}

    def has_node_at(self, addr: ValidatorAddress) -> bool:
        """Return whether any chain lists this address, with whatever transport and node id."""
        return (addr.host, addr.port, addr.path) in self._node_addresses

    @cached_property
    def _node_addresses(self) -> frozenset[tuple[str, int, str]]:
        return frozenset((addr.host, addr.port, addr.path) for key in self.chains for addr in key.validator_addrs)

    @property
    def own_peer(self) -> Peer:
        return next(peer for peer in self.peers if peer.id == self.id)

    @property
    def warnings(self) -> tuple[Problem, ...]:
        """`warnings_for` a cluster of the replicas in the peer list."""
        return self.warnings_for(len(self.peers))

    def warnings_for(self, count: int) -> tuple[Problem, ...]:
        """Return what is valid with `count` members, but probably a mistake."""
        found = [warning for chain in self.chains if (warning := chain.warning)]
        found += [warning for chain in self.chains for addr in chain.validator_addrs if (warning := addr.warning)]
        if count > 1 and (count - 1) // 2 == 0:
            found.append(TwoReplicas())
        elif count % 2 == 0:
            found.append(EvenReplicaCount(count))
        own = self.own_peer.addr
        if count > 1 and not self.raft_addr.reached_at(own):
            found.append(ListenAddressDiffers(str(self.raft_addr), str(own)))
        return tuple(dict.fromkeys(found))
