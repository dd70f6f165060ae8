"""Write rotated keys to the home directory or a key store, and their states to `keys.json`. These calls block."""

from __future__ import annotations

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
        listed = (one.key for one in config.chains if one.id == key_id)
        place = next(listed, None) or place_beside(in_use.key, home, key.address)
        if place.path is not None:
            make_private_dir(place.path.parent)
        stores = KeyStores(home.path, config.key_stores)
        owner = Owner(config.id, key_id)
        if isinstance(key, KeyInStore):
            place = replace(place, pub_key=key.pub_key.hex())
            stores.load(place, owner)
        else:
            stores.create(place, owner, key)
        reference = place.written(home.path)
    else:
        marker = read_key_marker(home, key_id)
        if marker is None or key is not None:
            threshold = marker or read_key_marker(home, in_use.id) or KeyMarker()
            write_key_marker(home, key_id, replace(threshold, key=key.pub_key if isinstance(key, KeyInShares) else b""))
        reference = IN_SHARES
    with editing_rotated_keys(home) as keys:
        known = keys.get(key_id)
        if known is None or known.has_ended:
            keys[key_id] = replace(entry, key=reference)


def place_beside(other: KeyReference, home: Home, address: str) -> KeyReference:
    """Return a location for the key with this address, in the same key store as `other`."""
    if other.path is None:
        return KeyReference(other.store, f"{_SUFFIX.sub('', other.name)}_{address[:_SUFFIX_LENGTH]}")
    return KeyReference(other.store, str(home.priv_dir / "keys" / f"{address}{other.path.suffix}"))


def store_retirement(home: Home, key: ChainConfig, pub_key: bytes, last_height: int, successor: KeyId) -> None:
    """Mark a key as retired, and record when evidence against it expires. May raise `CmkmsError`."""
    blocks, seconds = evidence_age(key.rpc)
    with editing_rotated_keys(home) as keys:
        keys[key.id] = RotatedKey(
            keys.get(key.id, RotatedKey()).key,
            pub_key=pub_key.hex(),
            last_height=last_height,
            evidence_height=blocks and last_height + blocks,
            evidence_until=seconds and time.time() + seconds,
        )
        keys[successor] = replace(keys.get(successor, RotatedKey()), made_for="", is_discarded=False)


def store_renamed_key(home: Home, key: ChainConfig, key_id: KeyId) -> None:
    """Record a configured key under a different key ID. May raise `CmkmsError`."""
    marker = read_key_marker(home, key.id)
    if marker is not None:
        write_key_marker(home, key_id, marker)
    with editing_rotated_keys(home) as keys:
        keys[key.id] = RotatedKey(is_deleted=True)
        keys[key_id] = RotatedKey(key.key.written(home.path) if marker is None else IN_SHARES)


def retired_addresses(home: Home, chain: ChainId) -> set[str]:
    """Return the validator's previous addresses on this chain."""
    entries = read_rotated_keys(home)
    pub_keys = (entries[key_id].pub_key for key_id in keys_of(chain, entries))
    return {address_of(bytes.fromhex(pub_key)) for pub_key in pub_keys if pub_key}
