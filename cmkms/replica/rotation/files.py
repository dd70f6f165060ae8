"""Write rotated keys to the home directory or a key store, and their states to `keys.json`. These calls block."""

import re
import time
from typing import Final

from msgspec.structs import replace

from cmkms.config.home import Home
from cmkms.config.key_reference import KeyReference
from cmkms.config.model import ChainConfig, NodeConfig
from cmkms.config.rotated_keys import IN_SHARES, RotatedKey, editing_rotated_keys, read_rotated_keys
from cmkms.core.files import make_private_dir
from cmkms.core.votes.names import ChainId, KeyId, chain_of, keys_of
from cmkms.keys.consensus import KeyInShares, KeyInStore
from cmkms.keys.key_stores import KeyStores, Owner
from cmkms.keys.types import WholeKey, address_of
from cmkms.nodes.rpc.node_rpc import evidence_age
from cmkms.replica.home.key_lifecycle import stored_key_in_use
from cmkms.replica.ports import NewKeyMaterial
from cmkms.signing.shares.store import KeyMarker, read_key_marker, write_key_marker

_SUFFIX_LENGTH: Final = 8
"""The number of address characters appended to a rotated key's name in a key store."""
_SUFFIX: Final = re.compile(rf"(_[0-9A-F]{{{_SUFFIX_LENGTH}}})+$")


def store_key(config: NodeConfig, key_id: KeyId, key: NewKeyMaterial, entry: RotatedKey) -> None:
    """Store a key the same way as the chain's current key, and add it to `keys.json`. May raise `CmkmsError`."""
    home = config.home
    in_use = stored_key_in_use(config, chain_of(key_id))
    if isinstance(key, WholeKey | KeyInStore):
        reference = _store_whole_key(config, key_id, key, in_use).written(home.path)
    else:
        _store_shares_marker(home, key_id, key, in_use)
        reference = IN_SHARES
    with editing_rotated_keys(home) as keys:
        existing = keys.get(key_id)
        if existing is None or existing.has_ended:
            keys[key_id] = replace(entry, key=reference)


def _store_whole_key(
    config: NodeConfig, key_id: KeyId, key: WholeKey | KeyInStore, in_use: ChainConfig
) -> KeyReference:
    """Put the key into the store, or check that a signing store already has it, and return its location."""
    configured = [settings.key for settings in config.chains if settings.id == key_id]
    location = configured[0] if configured else place_beside(in_use.key, config.home, key.address)
    if location.path is not None:
        make_private_dir(location.path.parent)
    stores = KeyStores(config.home.path, config.key_stores)
    owner = Owner(config.id, key_id)
    if isinstance(key, KeyInStore):
        location = replace(location, pub_key=key.pub_key.hex())
        stores.load(location, owner)  # This checks that the store really has the key.
    else:
        stores.create(location, owner, key)
    return location


def _store_shares_marker(home: Home, key_id: KeyId, key: KeyInShares | None, in_use: ChainConfig) -> None:
    """Mark a key as split into shares. `key` is None until the DKG has produced its public key."""
    marker = read_key_marker(home, key_id)
    if marker is not None and key is None:
        return  # Keep the existing marker, which may already have the public key.
    if marker is None:
        marker = read_key_marker(home, in_use.id) or KeyMarker()  # Inherit the current key's threshold.
    write_key_marker(home, key_id, replace(marker, key=b"" if key is None else key.pub_key))


def place_beside(other: KeyReference, home: Home, address: str) -> KeyReference:
    """Return a location for the key with this address, in the same key store as `other`."""
    if other.path is None:
        # The store has names instead of files. Strip any address suffix left by an earlier rotation, and add the new
        # one.
        base_name = _SUFFIX.sub("", other.name)
        return KeyReference(other.store, f"{base_name}_{address[:_SUFFIX_LENGTH]}")
    path = home.priv_dir / "keys" / f"{address}{other.path.suffix}"
    return KeyReference(other.store, str(path))


def store_retirement(home: Home, settings: ChainConfig, pub_key: bytes, last_height: int, successor: KeyId) -> None:
    """Mark a key as retired, and record when evidence against it expires. May raise `CmkmsError`."""
    blocks, seconds = evidence_age(settings.rpc)  # Both are 0 if unknown.
    with editing_rotated_keys(home) as keys:
        keys[settings.id] = RotatedKey(
            keys.get(settings.id, RotatedKey()).key,
            pub_key=pub_key.hex(),
            last_height=last_height,
            evidence_height=last_height + blocks if blocks else 0,
            evidence_until=time.time() + seconds if seconds else 0.0,
        )
        # The successor is no longer a candidate that a membership change or an operator could discard.
        keys[successor] = replace(keys.get(successor, RotatedKey()), made_for="", is_discarded=False)


def store_renamed_key(home: Home, settings: ChainConfig, key_id: KeyId) -> None:
    """Record a configured key under a different key ID. May raise `CmkmsError`."""
    marker = read_key_marker(home, settings.id)
    if marker is not None:
        write_key_marker(home, key_id, marker)
    with editing_rotated_keys(home) as keys:
        keys[settings.id] = RotatedKey(is_deleted=True)
        reference = settings.key.written(home.path) if marker is None else IN_SHARES
        keys[key_id] = RotatedKey(reference)


def retired_addresses(home: Home, chain: ChainId) -> set[str]:
    """Return the validator's previous addresses on this chain."""
    entries = read_rotated_keys(home)
    pub_keys = (entries[key_id].pub_key for key_id in keys_of(chain, entries))
    return {address_of(bytes.fromhex(pub_key)) for pub_key in pub_keys if pub_key}
