"""Detect chains that share an ID or state file, disagree about a node, or exceed the key limit."""

import os
from collections import Counter
from collections.abc import Collection
from dataclasses import replace
from typing import Final

from msgspec import structs

from cmkms.config.model import MAX_CLUSTER_KEYS, ChainConfig, HostPort, NodeConfig, Scheme, ValidatorAddress
from cmkms.config.settings import CHAIN_TABLE
from cmkms.config.value_sources import raise_problems, toml_string
from cmkms.core.errors import ConfigError
from cmkms.core.votes.names import ChainId, KeyId
from cmkms.problems.configuration import OwnValidatorAddress

_KEY_LIMIT: Final = (
    f"a cluster supports at most {MAX_CLUSTER_KEYS} keys, including rotated keys. Run `cmkms chain remove CHAIN`, and "
    "serve the remaining chains from a second cluster"
)


def without_own_addresses(config: NodeConfig) -> NodeConfig:
    """Drop the validator addresses at which this replica itself listens, from each chain that has another one.

    The Go CometKMS tolerates such an address, and its documented command line includes one.
    """

    def usable(key: ChainConfig) -> ChainConfig:
        # Map each such address to the setting that makes this replica listen there.
        own_listeners = {addr: setting for addr in key.validator_addrs if (setting := config.own_listener_at(addr))}
        nodes = tuple(addr for addr in key.validator_addrs if addr not in own_listeners)
        if not nodes:
            return key  # `_ConflictIndex.conflicts` reports this as an error.
        ignored = tuple(OwnValidatorAddress(str(addr), setting) for addr, setting in own_listeners.items())
        return structs.replace(key, validator_addrs=nodes, ignored_addrs=ignored)

    return replace(config, chains=tuple(map(usable, config.chains)))


def chain_conflicts(config: NodeConfig) -> list[str]:
    """Return a message for every conflict among the configured chains."""
    counts = Counter(key.id for key in config.chains)
    conflicts = [_describe_duplicate(key_id) for key_id in sorted(counts) if counts[key_id] > 1]
    index = _ConflictIndex(config)
    distinct_keys = {key.id: key for key in config.chains}.values()
    for key in distinct_keys:
        conflicts += index.conflicts(key)
        index.add(key)
    return conflicts


def without_faulty(config: NodeConfig, faulty: dict[KeyId, str]) -> NodeConfig:
    """Drop each chain that conflicts with an earlier one, recording the reason in `faulty`."""
    accepted: dict[KeyId, ChainConfig] = {}
    index = _ConflictIndex(config)
    for key in config.chains:
        conflicts = [_describe_duplicate(key.id)] if key.id in accepted else index.conflicts(key)
        if conflicts:
            faulty[key.id] = "; ".join(conflicts)
        else:
            accepted[key.id] = key
            index.add(key)
    if not accepted:
        raise_problems(list(faulty.values()))
    return replace(config, chains=tuple(accepted.values()), faulty=faulty)


def check_key_limit(keys: int, replicas: int) -> None:
    """Raise ConfigError if a cluster has more keys than the peer protocol can carry."""
    if replicas > 1 and keys > MAX_CLUSTER_KEYS:
        raise ConfigError(f"{keys:,} consensus keys are configured, but {_KEY_LIMIT}")


def within_key_limit(config: NodeConfig, served: Collection[KeyId] = ()) -> NodeConfig:
    """Move any keys beyond the cluster's limit to `faulty`, so that the others keep signing.

    The keys in `served` are already open and take priority, whether or not they are in `config`.
    """
    if len(config.peers) <= 1:
        return config
    new_ids = [key.id for key in config.chains if key.id not in served]
    room = max(0, MAX_CLUSTER_KEYS - len(served))
    excess = {key_id: f"chain {key_id} cannot be served: {_KEY_LIMIT}" for key_id in new_ids[room:]}
    within_limit = tuple(key for key in config.chains if key.id not in excess)
    return replace(config, chains=within_limit, faulty={**config.faulty, **excess})


def _describe_duplicate(key_id: KeyId) -> str:
    return f"chain {toml_string(key_id)} has two [[{CHAIN_TABLE}]] tables; expected one per chain"


class _ConflictIndex:
    """An index of the first user of each chain ID, state file and node, for constant-time conflict checks."""

    def __init__(self, config: NodeConfig) -> None:
        self._config = config
        self._first_keys: dict[ChainId, ChainConfig] = {}
        self._state_files: dict[str, KeyId] = {}
        self._nodes: dict[str, tuple[ChainId, ValidatorAddress]] = {}

    def add(self, key: ChainConfig) -> None:
        self._first_keys.setdefault(key.chain_id, key)
        self._state_files.setdefault(_real_state_path(key), key.id)
        for addr in key.validator_addrs:
            self._nodes.setdefault(_node_location(addr), (key.chain_id, addr))

    def conflicts(self, key: ChainConfig) -> list[str]:
        """Return a key's conflicts with the keys added so far and within its own settings."""
        return [*self._sibling_conflicts(key), *self._state_file_conflicts(key), *self._node_conflicts(key)]

    def _sibling_conflicts(self, key: ChainConfig) -> list[str]:
        """Check that this key has the same nodes as the first key of its chain."""
        first = self._first_keys.get(key.chain_id, key)
        if set(first.validator_addrs) == set(key.validator_addrs):
            return []
        names = f"{toml_string(first.id)} and {toml_string(key.id)}"
        message = f"{names} look like two keys for chain {toml_string(key.chain_id)}, but have different nodes"
        return [f"{message}; if they are separate chains, run a separate replica for each"]

    def _state_file_conflicts(self, key: ChainConfig) -> list[str]:
        owner = self._state_files.get(_real_state_path(key), key.id)
        if owner == key.id:
            return []
        message = f"chains {toml_string(owner)} and {toml_string(key.id)} share the state file {key.state_file}"
        return [f"{message}; give each chain its own key and state"]

    def _node_conflicts(self, key: ChainConfig) -> list[str]:
        conflicts: list[str] = []
        seen_nodes: set[str] = set()
        for addr in key.validator_addrs:
            node = _node_location(addr)
            owner, owner_addr = self._nodes.get(node, (key.chain_id, addr))
            # Two chains may share a node, as in a hard fork, but only if they write its address in the same way.
            if owner != key.chain_id and owner_addr != addr:
                message = f"chains {toml_string(owner)} and {toml_string(key.chain_id)} share the validator {addr}"
                conflicts.append(f"{message}; if one is a hard fork of the other, write it as {owner_addr} for both")
            elif node in seen_nodes:
                # A node accepts only one signer connection, so a second one would wait forever.
                conflicts.append(f"validator_addr lists {addr} twice; expected each node once")
            elif setting := self._config.own_listener_at(addr):
                conflicts.append(f"validator_addr {addr} is this replica's own {setting}; expected the node's address")
            seen_nodes.add(node)
        return conflicts


def _real_state_path(key: ChainConfig) -> str:
    return os.path.realpath(key.state_file)  # Different paths can refer to the same file.


def _node_location(addr: ValidatorAddress) -> str:
    return str(addr) if addr.scheme is Scheme.UNIX else str(HostPort(addr.host, addr.port))
