"""What the home of a replica has of a validator's later keys: where each one is, and which of them are retired."""

from __future__ import annotations

import time
from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from cmkms.config.home import Home
from cmkms.config.model import NodeConfig
from cmkms.config.rotation import RotatedKey, read_rotated_keys, write_rotated_key
from cmkms.core.errors import ConfigError
from cmkms.core.files import make_private_dir
from cmkms.core.votes.names import chain_of, number_of
from cmkms.keys.loading import KeyStores, Owner
from cmkms.keys.types import WholeKey, address_of
from cmkms.monitoring.status import rfc3339
from cmkms.nodes.rpc import evidence_age
from cmkms.replica.chain.chain import ReplicaChain
from cmkms.signing.shares.store import KeyMarker, read_key_marker, write_key_marker

_SHORT: Final = 8
"""Characters of an address that tell two keys in a store apart."""


def store_new_key(config: NodeConfig, name: str, key: WholeKey | None) -> str:
    """Write a new key where this replica has the one before, and list it. Raises CmkmsError."""
    of_chain = [chain for chain in config.chains if chain_of(chain.id) == chain_of(name)]
    former = max(of_chain, key=lambda chain: number_of(chain.id))
    if key is None:
        if read_key_marker(config.home, name) is None:
            threshold = read_key_marker(config.home, former.id) or KeyMarker()
            write_key_marker(config.home, name, replace(threshold, key=b""))
        write_rotated_key(config.home, name, RotatedKey("in-shares"))
        return "the replicas make a new key in shares"
    before = former.key
    if before.path is None:
        place = replace(before, name=f"{before.name}_{key.address[:_SHORT]}", pub_key="")
    else:
        path = config.home.priv_dir / "keys" / f"{key.address}{before.path.suffix}"
        make_private_dir(path.parent)
        place = replace(before, name=str(path), pub_key="")
    KeyStores(config.home.path, config.key_stores).create(place, Owner(config.id, name), key)
    write_rotated_key(config.home, name, RotatedKey(place.written(config.home.path)))
    return f"the validator has a new key: {key.address}"


def store_retired_key(config: NodeConfig, chain: ReplicaChain) -> str:
    """List a key as retired, with what the chain says of its evidence. Raises CmkmsError."""
    name, record = chain.chain_id, chain.guard.record
    last = 0 if record is None else record.hrs.height
    known = read_rotated_keys(config.home).get(name, RotatedKey())
    blocks, seconds = evidence_age(chain.config.rpc)
    key = replace(
        known,
        pub_key=chain.key.pub_key.hex(),
        last_height=last,
        evidence_height=blocks and last + blocks,
        evidence_until=seconds and time.time() + seconds,
    )
    write_rotated_key(config.home, name, key)
    return f"this key is retired: it signed last at height {last}"


def new_key_note(new: ReplicaChain) -> str:
    """Return what the next key of a chain waits for, for people."""
    if not new.is_active:
        return f"the replicas make a new key: {new.waiting_for}"
    return (
        f"the new key {new.key.address} is ready, and signs two blocks after its transaction, which `cmkms key rotate` "
        f"prints"
    )


def retired_key_note(home: Home, chain_id: str, served: Iterable[ReplicaChain]) -> str:
    """Return what to do about a chain's last retired key; empty for nothing. `served`: all keys in use."""
    try:
        keys = read_rotated_keys(home)
    except ConfigError as error:
        return str(error)
    retired = [name for name in keys if chain_of(name) == chain_id and keys[name].pub_key and not keys[name].is_deleted]
    if not retired:
        return ""
    key = keys[max(retired, key=number_of)]
    since, address = f"a new key signs since height {key.last_height + 1}", address_of(bytes.fromhex(key.pub_key))
    if users := sorted({chain_of(chain.chain_id) for chain in served if chain.key.address == address}):
        return (
            f"{since}. Keep the old one, {address}: it still signs for {', '.join(users)}, so `cmkms key "
            f"delete-retired` will not delete it"
        )
    return f"{since}. Delete the old one, {address}, with `cmkms key delete-retired`: {danger_of(key)}"


def retired_addresses(home: Home, chain_id: str) -> set[str]:
    """Return the addresses that the validator had on this chain before."""
    keys = [key.pub_key for name, key in read_rotated_keys(home).items() if chain_of(name) == chain_id]
    return {address_of(bytes.fromhex(key)) for key in keys if key}


def danger_of(key: RotatedKey) -> str:
    """Return until when a thief of a retired key can harm the validator."""
    until = (
        f"until both {rfc3339(key.evidence_until)[:10]} and height {key.evidence_height} have passed"
        if key.evidence_until
        else "until its evidence has expired, after the unbonding period"
    )
    return f"{until}, a thief who double-signs with it costs the validator its stake"
