"""The validated configuration as immutable values, built by `load.py`.

These values refer to consensus keys but never contain them.
"""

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
from cmkms.config.ids import keys_by_chain
from cmkms.config.key_reference import KeyReference
from cmkms.core.votes.names import ChainId, KeyId, chain_of
from cmkms.problems import Problem
from cmkms.problems.configuration import (
    CelestiaWithoutRawBytes,
    EvenReplicaCount,
    ListenAddressDiffers,
    OwnValidatorAddress,
    TwoReplicas,
    WildcardValidatorAddress,
    WrongValidatorPort,
)

MAX_CLUSTER_KEYS: Final = 256
"""Upper bound on a cluster's live keys, including rotated ones. The peer protocol cannot carry more."""

_PORTS_OF_NODES: Final = {26656: "P2P", 26657: "RPC", 26660: "Prometheus"}
"""CometBFT's default ports, from its config/config.go."""

CELESTIA: Final = re.compile(r"celestia|(mocha|arabica|corto)-[0-9]+")
"""Matches Celestia's chain IDs. Its nodes request signatures over raw bytes as well as votes."""


class OnOutage(StrEnum):
    """How to treat a request while no majority is reachable: hold it, or refuse it after 2.5 s."""

    HOLD = "hold"
    REFUSE = "refuse"


class LogLevel(StrEnum):
    """The minimum severity to log."""

    DEBUG = "debug"
    INFO = "info"
    WARNING = "warning"
    ERROR = "error"
    NONE = "none"


class LogFormat(StrEnum):
    """The log format. `AUTO` means `CONSOLE` on a terminal and `JSON` otherwise; `PLAIN` is `CONSOLE` without color."""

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
    """A TCP address. `host` is a name or an unbracketed IP address, or empty to listen on all interfaces."""

    host: str
    port: int

    @property
    def is_every_interface(self) -> bool:
        return self.host in {"", "0.0.0.0", "::"}  # noqa: S104  # compared, not bound

    @property
    def is_loopback(self) -> bool:
        with contextlib.suppress(ValueError):
            return ipaddress.ip_address(self.host).is_loopback
        return self.host == "localhost"

    def is_certainly_at(self, other: HostPort) -> bool:
        """Return whether a local connection to `other` is certain to reach a listener at this address."""
        if self.port != other.port:
            return False
        if self.host == other.host:
            return True
        if all(address.is_numeric and address.is_loopback for address in (self, other)):
            return False  # 127.0.0.1 and 127.0.0.2 can have different listeners.
        connects_locally = other.is_loopback or other.is_every_interface
        listens_locally = self.is_loopback or self.is_every_interface
        return connects_locally and listens_locally

    def may_be_reached_at(self, other: HostPort) -> bool:
        """Return whether a listener at this address might be reachable at `other`, without resolving names."""
        if self.port != other.port:
            return False
        if self.is_every_interface or self.host == other.host:
            return True
        return not (self.is_numeric and other.is_numeric)  # A name could resolve to the other address.

    @property
    def is_numeric(self) -> bool:
        with contextlib.suppress(ValueError):
            ipaddress.ip_address(self.host)
            return True
        return False

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class Peer(Struct, frozen=True):
    """An entry in the peer list. `pin` is its fingerprint as 64 lowercase hex digits, or None."""

    id: str
    addr: HostPort
    pin: str | None = None

    def __str__(self) -> str:
        return f"{self.id}={self.addr}" + (f"#{self.pin}" if self.pin else "")

    @property
    def identity(self) -> bytes:
        """The hash that identifies this replica in a roster, or empty bytes if it has no fingerprint."""
        return hashlib.sha256(bytes.fromhex(self.pin)).digest() if self.pin else b""


class ValidatorAddress(Struct, frozen=True):
    """The address on which a node listens for its signer (`priv_validator_laddr`).

    TCP addresses have a `host`, a `port` and an optional `node_id` of 40 lowercase hex digits. Noise addresses always
    have a `node_id`, which may be a libp2p peer ID. Unix addresses have only a `path`.
    """

    scheme: Scheme
    host: str = ""
    port: int = 0
    path: str = ""
    node_id: str | None = None

    @property
    def endpoint(self) -> ValidatorAddress:
        """This address without its node ID."""
        return ValidatorAddress(self.scheme, self.host, self.port, self.path)

    @property
    def warning(self) -> Problem | None:
        """A warning if this address is probably wrong."""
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
        id_prefix = f"{self.node_id}@" if self.node_id else ""
        return f"{self.scheme}://{id_prefix}{HostPort(self.host, self.port)}"


class ChainConfig(Struct, frozen=True):
    """One of a chain's keys, together with the chain's settings. `id` is the key ID."""

    id: KeyId
    validator_addrs: tuple[ValidatorAddress, ...]
    key: KeyReference
    state_file: Path
    on_outage: OnOutage
    raw_bytes: frozenset[str] = frozenset()
    sign_without_proof: bool = False
    names_state: bool = False
    """Whether the state file was set explicitly, in which case it must exist before activation."""
    rpc: tuple[str, ...] = ()
    """The nodes' RPC endpoints."""
    is_rotated: bool = False
    """Whether a rotation created this key, in which case the suffix of `id` is not part of the chain ID."""
    ignored_addrs: tuple[OwnValidatorAddress, ...] = ()
    """A warning for each configured address that was left out of `validator_addrs`."""

    @property
    def chain_id(self) -> ChainId:
        return chain_of(self.id)

    @property
    def has_noise_node(self) -> bool:
        return any(address.scheme is Scheme.NOISE for address in self.validator_addrs)

    @property
    def warning(self) -> Problem | None:
        """A warning if these settings are probably wrong."""
        if not CELESTIA.fullmatch(self.chain_id) or self.raw_bytes:
            return None
        return CelestiaWithoutRawBytes(self.chain_id)


@dataclass(frozen=True)
class NodeConfig:
    """The configuration of one replica."""

    home: Home
    id: str
    raft_addr: HostPort
    """The address on which it listens for peers."""
    http_addr: HostPort
    default_ttl_seconds: float
    peers: tuple[Peer, ...]
    """This host's peer list, including the replica itself (see `saved_peers.py`)."""
    chains: tuple[ChainConfig, ...]
    log_level: LogLevel
    log_format: LogFormat
    allow_unsafe_disk: bool
    key_stores: Mapping[str, Mapping[str, str]] = field(default=frozendict(), repr=False)
    """The key store tables by name, which may contain secrets."""
    renew_seconds: float = 86_400.0
    """The interval between share renewals, or 0 to disable them."""
    recovery_key: bytes = b""
    """The recovery public key to which shares are also encrypted, if any."""
    shares_sealed_by: str = ""
    """The source of the shares' passphrase. If empty, the `passphrase` in `[encrypted-file]` is used, if set."""
    peer_setting: tuple[Peer, ...] = ()
    """The configured value of `peer`, before any changes made by operator commands."""
    faulty: Mapping[KeyId, str] = frozendict()
    """The error for each chain whose settings are invalid."""
    given: Mapping[str, tuple[str, str]] = frozendict()
    """Values that came from flags and variables, so that CLI commands can adopt them (see `given_outside_file`)."""
    removed: frozenset[str] = frozenset()
    """The IDs that operator commands have removed from the peer list."""

    @cached_property
    def chain_ids(self) -> tuple[ChainId, ...]:
        """The configured chains. In contrast, `chains` has one entry per live key."""
        return tuple(dict.fromkeys(key.chain_id for key in self.chains))

    def keys_of(self, chain: ChainId) -> list[ChainConfig]:
        """Return a chain's live keys, oldest first."""
        return list(self._keys_by_chain.get(chain, ()))

    @cached_property
    def _keys_by_chain(self) -> dict[ChainId, list[ChainConfig]]:
        by_id = {key.id: key for key in self.chains}
        return {chain: [by_id[key_id] for key_id in key_ids] for chain, key_ids in keys_by_chain(by_id).items()}

    def chains_at(self, addr: ValidatorAddress) -> tuple[ChainId, ...]:
        """Return the chains that list exactly this address. There are several around a hard fork."""
        return tuple(self._chains_by_node.get(addr, ()))

    @cached_property
    def _chains_by_node(self) -> dict[ValidatorAddress, dict[ChainId, None]]:
        """The chains at each address. The inner dictionaries serve as ordered sets."""
        by_node: dict[ValidatorAddress, dict[ChainId, None]] = {}
        for key in self.chains:
            for addr in key.validator_addrs:
                by_node.setdefault(addr, {})[key.chain_id] = None
        return by_node

    def has_node_at(self, addr: ValidatorAddress) -> bool:
        """Return whether any chain lists this address, regardless of transport and node ID."""
        return (addr.host, addr.port, addr.path) in self._node_addresses

    @cached_property
    def _node_addresses(self) -> frozenset[tuple[str, int, str]]:
        return frozenset((addr.host, addr.port, addr.path) for key in self.chains for addr in key.validator_addrs)

    def own_listener_at(self, addr: ValidatorAddress) -> str | None:
        """Return the name of the setting that makes this replica itself listen at a node's address, if any."""
        if addr.scheme is Scheme.UNIX:
            return None
        listeners = {"http_addr": self.http_addr}
        if len(self.peers) > 1:
            listeners["raft_addr"] = self.raft_addr
        target = HostPort(addr.host, addr.port)
        return next((name for name, listener in listeners.items() if listener.is_certainly_at(target)), None)

    @property
    def own_peer(self) -> Peer:
        return next(peer for peer in self.peers if peer.id == self.id)

    @property
    def warnings(self) -> tuple[Problem, ...]:
        """The result of `warnings_for`, using the length of the peer list as the cluster size."""
        return self.warnings_for(len(self.peers))

    def warnings_for(self, count: int) -> tuple[Problem, ...]:
        """Return warnings about settings that are valid but probably wrong for a cluster of `count` members."""
        warnings = [key.warning for key in self.chains if key.warning]
        for key in self.chains:
            warnings += [addr.warning for addr in key.validator_addrs if addr.warning]
        for key in self.chains:
            warnings += key.ignored_addrs

        tolerated_failures = (count - 1) // 2
        if count > 1 and not tolerated_failures:
            warnings.append(TwoReplicas())
        elif count % 2 == 0:
            warnings.append(EvenReplicaCount(count, count - 1, count + 1, tolerated_failures, tolerated_failures + 1))
        listed_addr = self.own_peer.addr
        if count > 1 and not self.raft_addr.may_be_reached_at(listed_addr):
            warnings.append(ListenAddressDiffers(str(self.raft_addr), str(listed_addr)))
        return tuple(dict.fromkeys(warnings))  # A chain's keys share their settings, so drop the duplicates.
