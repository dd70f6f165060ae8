"""`cmkms key delete-retired`: delete the keys that a rotation has left on this host."""

import os
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from shlex import quote
from typing import Annotated

import typer
from msgspec import Struct

from cmkms.cli.open_chains import require_open, unopened_keys
from cmkms.cli.options import HomeDir, Yes, flag
from cmkms.cli.replica_client import ReplicaClient, ask_status
from cmkms.cli.terminal import confirm, confirm_by_chain_id, printable
from cmkms.common.hardening import harden_process
from cmkms.common.reports import KeyState
from cmkms.config.files import is_missing
from cmkms.config.load import load_config
from cmkms.config.model import ChainConfig, NodeConfig
from cmkms.config.rotated_keys import RotatedKey, read_rotated_keys, update_rotated_key
from cmkms.config.value_sources import Flags
from cmkms.core.errors import OperatorError
from cmkms.core.votes.names import KeyId, chain_of, signs_for
from cmkms.diagnosis.status.rotation import danger_of
from cmkms.keys.types import address_of
from cmkms.problems.actions import Action
from cmkms.replica.control.client import NotRunningError
from cmkms.replica.control.requests import (
    Reload,
)
from cmkms.replica.home.key_deletion import KeyInUseError, delete_key
from cmkms.replica.home.key_loading import public_key_of
from cmkms.replica.home.key_necessity import check_with_chains


class _Options(Struct, frozen=True):
    """The command-line options that apply to each key."""

    home: str | None
    yes: bool
    confirmed_chain: str | None

    def load_config(self) -> NodeConfig:
        return load_config(Flags(home=self.home), os.environ)


def delete_retired(
    home: HomeDir = None,
    discarded: Annotated[bool, flag("--discarded", "Also delete keys from aborted rotations.")] = False,
    yes: Yes = False,
    confirmed_chain: Annotated[
        str | None, flag("--confirm CHAIN", "Delete a key although the chain cannot be asked, by repeating its ID.")
    ] = None,
) -> None:
    """Delete keys that were retired by a rotation.

    Run this on every host. A key that is in a validator set, or that another chain still uses, is kept. If no endpoint
    in `rpc` can tell, you must also confirm with the chain ID. The guards of deleted keys are kept, so that a restored
    copy of the key cannot sign here.
    """
    harden_process()
    options = _Options(home, yes, confirmed_chain)
    config = options.load_config()
    # The public key of each key to delete, or None if the key is already gone from this host.
    pub_keys: dict[KeyId, bytes | None] = _discarded_keys(config, home) if discarded else {}
    for key_id, entry in read_rotated_keys(config.home).items():
        if entry.is_retired:
            pub_keys[key_id] = bytes.fromhex(entry.pub_key)
    if not pub_keys:
        states = "retired or discarded" if discarded else "retired"
        raise OperatorError(f"no key on this host is {states}; check the rotation's progress with `cmkms status`")
    refusals: list[str] = []
    # A deletion reads every listed key, so it fails while a lost key is still listed.
    lost_keys_first = sorted(pub_keys, key=lambda key_id: pub_keys[key_id] is not None)
    for key_id in lost_keys_first:
        pub_key = pub_keys[key_id]
        try:
            if pub_key is None:
                _forget(options, key_id)
            else:
                _delete(options, key_id, pub_key)
        except KeyInUseError as error:
            refusals.append(str(error))
    if refusals:
        raise OperatorError("\n".join(dict.fromkeys(refusals)))


def _discarded_keys(config: NodeConfig, home: str | None) -> dict[KeyId, bytes | None]:
    """Return the public key of each discarded key, or None if this host does not have the key.

    The replica must be running, because only it knows whether such a key has started signing after all.
    """
    stored = read_rotated_keys(config.home)
    candidates = [key for key in config.chains if stored.get(key.id, RotatedKey()).is_discarded]
    # A key is lost if its file is gone and the replica does not have it open either.
    lost = {
        key.id for key in candidates if _is_key_file_lost(config, key) and key.id in unopened_keys(home, key.chain_id)
    }
    require_open(home, ignoring=lost)
    pub_keys = {key.id: None if key.id in lost else public_key_of(config, key) for key in candidates}

    chains = ask_status(home).chains
    live_states = {(chain.chain_id, key.address): key.state for chain in chains for key in chain.keys}
    discarded: dict[KeyId, bytes | None] = {}
    for key_id, pub_key in pub_keys.items():
        address = address_of(pub_key) if pub_key else ""  # The status shows no address for a key that it lacks.
        if live_states.get((chain_of(key_id), address)) is KeyState.DISCARDED:
            discarded[key_id] = pub_key
    return discarded


def _is_key_file_lost(config: NodeConfig, settings: ChainConfig) -> bool:
    """Return True if a whole key's file no longer exists."""
    return (
        settings.key.path is not None
        and is_missing(settings.key.path)
        and is_missing(config.home.shares_marker(settings.id))
    )


def _forget(options: _Options, key_id: KeyId) -> None:
    """Remove a discarded key that was never generated, or whose file is lost, from the list."""
    home = options.load_config().home
    is_lost_whole_key = is_missing(home.shares_marker(key_id))  # Otherwise its shares were never generated.
    if is_lost_whole_key:
        _confirm_despite_warning(
            options, key_id, f"cannot confirm that key {key_id} is unused, because its file is missing"
        )
    typer.echo(printable(f"{chain_of(key_id)}: discarded key {key_id}, which this host does not have"))
    confirm("Delete it from the list?", yes=options.yes)
    update_rotated_key(home, key_id, is_deleted=True)
    ReplicaClient(options.home).call(Reload())


def _delete(options: _Options, key_id: KeyId, pub_key: bytes) -> None:
    """Delete a key's local files once the operator confirms, or raise KeyInUseError."""
    config = options.load_config()
    entry = read_rotated_keys(config.home)[key_id]

    def prepare(files: Sequence[Path]) -> None:
        _confirm_deletion(options, config, key_id, pub_key, files)
        # The replica still has a discarded key open. Record the public key, which marks the key as ended, and have the
        # replica close it before the files are deleted.
        if not entry.has_ended:
            update_rotated_key(config.home, key_id, pub_key=pub_key.hex())
            ReplicaClient(options.home).call(Reload())

    served = _chains_served_with(options.home, address_of(pub_key))
    files = delete_key(config, pub_key, discarded=key_id, served=served, confirm=prepare)
    update_rotated_key(config.home, key_id, is_deleted=True)
    for file in files:
        typer.echo(f"Deleted {file}")
    if not files:
        typer.echo("This key is not in any file in the home. If it is in a key store or another file, delete it there.")
        typer.echo(f"If that file is mounted read-only, {Action.REMOVE_MOUNTED_KEY.render()}.")


def _chains_served_with(home: str | None, address: str) -> list[str]:
    """Return the chains for which the running replica, if any, signs with this key."""
    try:
        return [chain.chain_id for chain in ask_status(home).chains if chain.address == address]
    except NotRunningError:
        return []


def _confirm_deletion(
    options: _Options, config: NodeConfig, key_id: KeyId, pub_key: bytes, files: Sequence[Path]
) -> None:
    """Ask the chains and then the operator, raising KeyInUseError or exiting unless both agree."""
    chain = chain_of(key_id)
    address = address_of(pub_key)
    entry = read_rotated_keys(config.home)[key_id]
    ask_chains = partial(check_with_chains, config, key_id, pub_key)
    if (obstacle := ask_chains()) is not None:
        _confirm_despite_warning(options, key_id, f"cannot confirm that key {address} is unused, because {obstacle}")
    if entry.is_discarded:
        typer.echo(printable(f"{chain}: discarded key {address}"))
        typer.echo("If its rotation transaction still reaches the chain, the validator will stop signing.")
    else:
        typer.echo(printable(f"{chain}: validator {address}, last signed at height {entry.last_height}"))
        typer.echo(
            "No chain on this host uses this key. Unless it is used elsewhere, also delete its backups and any "
            f"previous signer's copy: {danger_of(entry)}."
        )
    confirm(f"Delete {', '.join(map(str, files)) or 'it from the list'}?", yes=options.yes)
    if not options.yes:
        ask_chains()  # This raises if the rotation transaction was included while the prompt was waiting.


def _confirm_despite_warning(options: _Options, key_id: KeyId, warning: str) -> None:
    """Require the chain ID, which `--yes` does not stand in for, to delete a key that the chain might need."""
    can_prompt = not options.yes and options.confirmed_chain is None
    if not can_prompt and not signs_for(key_id, options.confirmed_chain or ""):
        raise KeyInUseError(
            f"{warning}. The key was not deleted. Fix that and try again or, if you have checked on the chain that the "
            f"validator has a different key, add --confirm {quote(chain_of(key_id))}"
        )
    typer.echo(printable(f"warning: {warning}"), err=True)
    confirm_by_chain_id(key_id, options.confirmed_chain, "confirm that the validator has a different key")
