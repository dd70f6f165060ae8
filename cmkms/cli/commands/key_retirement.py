"""`cmkms key delete-retired`: delete the keys that a rotation has left on this host."""

from __future__ import annotations

import os
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Annotated

import typer

from cmkms.cli.options import HomeDir, Yes, flag
from cmkms.cli.replica_client import ReplicaClient, ask_status
from cmkms.cli.terminal import confirm, printable
from cmkms.common.hardening import harden_process
from cmkms.common.reports import KeyState
from cmkms.config.load import load_config
from cmkms.config.model import ChainConfig, NodeConfig
from cmkms.config.rotation import RotatedKey, read_rotated_keys, update_rotated_key
from cmkms.config.value_sources import Flags
from cmkms.core.errors import OperatorError
from cmkms.core.votes.names import KeyId, chain_of
from cmkms.keys.types import address_of
from cmkms.replica.control.errors import NotRunningError
from cmkms.replica.control.requests import (
    Reload,
)
from cmkms.replica.home.key_deletion import KeyInUseError, delete_key
from cmkms.replica.home.key_loading import KeyNotGeneratedError, load_key
from cmkms.replica.status.rotation import danger_of


def delete_retired(
    home: HomeDir = None,
    discarded: Annotated[bool, flag("--discarded", "Also delete keys from aborted rotations.")] = False,
    yes: Yes = False,
) -> None:
    """Delete keys that were retired by a rotation.

    Run this on every host. A key that another chain still uses is kept. The guards of deleted keys are kept too, so
    that a restored copy of the key cannot sign here.
    """
    harden_process()
    has_unloaded = discarded and _unload_discarded(home, yes=yes)
    config = load_config(Flags(home=home), os.environ)
    retired = {
        key_id: key for key_id, key in read_rotated_keys(config.home).items() if key.pub_key and not key.is_deleted
    }
    if not retired and not has_unloaded:
        states = "retired or discarded" if discarded else "retired"
        raise OperatorError(f"no key on this host is {states}; check the rotation's progress with `cmkms status`")
    kept: list[str] = []
    for key_id, key in retired.items():
        pub_key = bytes.fromhex(key.pub_key)
        ask = partial(_confirm_deletion, key_id, key, yes=yes or (has_unloaded and key.is_discarded))
        try:
            files = delete_key(config, pub_key, served=_chains_served_with(home, address_of(pub_key)), confirm=ask)
        except KeyInUseError as error:
            kept.append(str(error))
            continue
        update_rotated_key(config.home, key_id, is_deleted=True)
        for file in files:
            typer.echo(f"Deleted {file}")
        if not files:
            typer.echo("This key is not in any local file. If it is in a key store, delete it there.")
    if kept:
        raise OperatorError("\n".join(dict.fromkeys(kept)))


def _unload_discarded(home: str | None, *, yes: bool) -> bool:
    """Make the replica unload its discarded keys so that they can be deleted, and return whether it had any.

    The replica must be running, because only it knows whether such a key has started signing after all.
    """
    config = load_config(Flags(home=home), os.environ)
    stored, unused = read_rotated_keys(config.home), _discarded_keys(home)
    pub_keys = {key.id: _pub_key(config, key) for key in config.chains if stored.get(key.id, RotatedKey()).is_discarded}
    addresses = {key_id: pub_key and address_of(bytes.fromhex(pub_key)) for key_id, pub_key in pub_keys.items()}
    key_ids = [key_id for key_id, address in addresses.items() if (chain_of(key_id), address) in unused]
    if not key_ids:
        return False
    for key_id in key_ids:
        typer.echo(printable(f"{chain_of(key_id)}: discarded key {addresses[key_id] or 'that was never generated'}"))
    confirm(
        "If the rotation transaction for a deleted key reaches the chain, the validator will stop signing. Delete "
        "anyway?",
        yes=yes,
    )
    for key_id in key_ids:
        update_rotated_key(config.home, key_id, pub_key=pub_keys[key_id] or "", is_deleted=not pub_keys[key_id])
    ReplicaClient(home).call(Reload())
    return True


def _discarded_keys(home: str | None) -> set[tuple[str, str]]:
    """Return the chain ID and address of each key that the replica reports as discarded."""
    chains = ask_status(home).chains
    return {(chain.chain_id, key.address) for chain in chains for key in chain.keys if key.state is KeyState.DISCARDED}


def _pub_key(config: NodeConfig, key: ChainConfig) -> str | None:
    try:
        return load_key(config, key, ask=False).key.pub_key.hex()
    except KeyNotGeneratedError:
        return None


def _chains_served_with(home: str | None, address: str) -> list[str]:
    """Return the chains for which the running replica, if any, signs with this key."""
    try:
        return [chain.chain_id for chain in ask_status(home).chains if chain.address == address]
    except NotRunningError:
        return []


def _confirm_deletion(key_id: KeyId, key: RotatedKey, files: Sequence[Path], *, yes: bool) -> None:
    address = address_of(bytes.fromhex(key.pub_key))
    if not key.is_discarded:
        typer.echo(printable(f"{chain_of(key_id)}: validator {address}, last signed at height {key.last_height}"))
        typer.echo(
            "No chain on this host uses this key. Unless it is used elsewhere, also delete its backups and any "
            f"previous signer's copy: {danger_of(key)}."
        )
    confirm(f"Delete {', '.join(map(str, files)) or 'it from the list'}?", yes=yes)
