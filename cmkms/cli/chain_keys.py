"""Resolve a chain ID from the command line to the keys in a home directory.

This works whether or not the replica is running. A chain ID selects all of the chain's live keys, whereas a rotated
key's ID, such as `testnet-1#2`, selects only that key.
"""

import os
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path

from cmkms.cli.replica_client import home_at
from cmkms.common.hardening import harden_process
from cmkms.config.load import load_config
from cmkms.config.model import ChainConfig, NodeConfig
from cmkms.config.value_sources import Flags
from cmkms.core.errors import OperatorError
from cmkms.core.votes.names import ChainId
from cmkms.keys.guard_files import read_home_state
from cmkms.keys.state_file import StateFileError
from cmkms.replica.home.key_lifecycle import stored_key_in_use
from cmkms.replica.home.key_loading import KeyNotGeneratedError, LoadedKey, load_key


def select_keys(config: NodeConfig, name: str | None) -> list[ChainConfig]:
    """Return a chain's keys, starting with the one in use.

    If `name` is None, the home must have exactly one chain. Raises OperatorError if the chain is ambiguous or unknown.
    """
    chains = config.chain_ids
    if name is None:
        if len(chains) > 1:
            raise OperatorError(f"several chains are configured; specify one of {', '.join(chains)}")
        (name,) = chains
    if (chain_id := ChainId(name)) in chains:
        in_use = stored_key_in_use(config, chain_id)
        return [in_use, *(key for key in config.keys_of(chain_id) if key != in_use)]
    if exact := [key for key in config.chains if key.id == name]:
        return exact
    raise OperatorError(f"chain {name!r} is not configured; the configured chains are {', '.join(chains)}")


def load_keys(home: str | None, name: str | None, *, all_keys: bool = False) -> list[LoadedKey]:
    """Load a chain's keys, starting with the one in use.

    With `all_keys`, a key ID selects every key of its chain. Raises OperatorError if a key cannot be found or loaded.
    """
    config = _load_config(home)
    keys = select_keys(config, name)
    if all_keys:
        keys = select_keys(config, keys[0].chain_id)
    return _load(config, keys)


def load_chains(home: str | None, name: str | None) -> list[LoadedKey]:
    """Load the keys of one chain, or of every chain if `name` is None."""
    config = _load_config(home)
    names = config.chain_ids if name is None else (name,)
    return [*_load(config, select_keys(config, chain)) for chain in names]


def signer_of(state_file: Path, keys: Sequence[LoadedKey]) -> LoadedKey:
    """Return the key that signed a state file, or the first key if the file has no valid signature."""
    for key in keys:
        with suppress(StateFileError):
            read_home_state(key.files, state_file)  # This verifies the signature.
            return key
    return keys[0]


def _load_config(home: str | None) -> NodeConfig:
    harden_process()  # We are about to load private keys into memory.
    return load_config(Flags(home=str(home_at(home).path)), os.environ)


def _load(config: NodeConfig, keys: Iterable[ChainConfig]) -> list[LoadedKey]:
    first, *others = keys
    loaded = [load_key(config, first, ask=False)]
    for key in others:
        with suppress(KeyNotGeneratedError):  # The replicas are still generating this key, so it has no guard yet.
            loaded.append(load_key(config, key, ask=False))
    return loaded
