"""`cmkms key`: generate, show, check and move consensus keys.

These commands never print a private key, or replace one with another.
"""

import json
import os
import re
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from shlex import quote
from typing import Annotated, Final

import typer
from msgspec.structs import replace

from cmkms.cli.bare_keys import key_type_named
from cmkms.cli.commands.key_retirement import delete_retired
from cmkms.cli.commands.key_rotation import rotate
from cmkms.cli.key_backup import BackedUp
from cmkms.cli.key_lock import key_lock
from cmkms.cli.migration.export import EXPORT_NOTE
from cmkms.cli.options import HomeDir, MaybeChain, OnlyChain, Output, OutputFormat, flag, parse_given
from cmkms.cli.terminal import print_json, printable
from cmkms.common.hardening import harden_process
from cmkms.common.permanent_errors import needs_operator
from cmkms.common.reports import KeyState
from cmkms.config.files import is_missing
from cmkms.config.home import Home
from cmkms.config.ids import chain_named, key_named
from cmkms.config.key_reference import KeyReference, parse_key_reference
from cmkms.config.load import default_state_file, load_config, load_unfinished
from cmkms.config.model import ChainConfig, NodeConfig
from cmkms.config.rotated_keys import read_rotated_keys, update_rotated_key
from cmkms.config.value_sources import Flags, read_config_text
from cmkms.config.writing import with_values, write_setting
from cmkms.core.errors import OperatorError, UnavailableError
from cmkms.core.files import make_private_dir
from cmkms.core.votes.names import KeyId
from cmkms.keys.bech32 import bech32
from cmkms.keys.consensus import ConsensusKey, KeyInShares
from cmkms.keys.derived_identities import identity_for_nodes
from cmkms.keys.file import generate_key, genesis_pub_key, sdk_pub_key
from cmkms.keys.key_stores import KeyStores, Owner
from cmkms.keys.types import ED25519, KEY_TYPES, WholeKey
from cmkms.monitoring.summaries import group_by_text
from cmkms.privval.noise import peer_id
from cmkms.problems.actions import Action, is_mounted_read_only
from cmkms.replica.home.bare_keys import load_typed
from cmkms.replica.home.guard_opening import inspect_guard
from cmkms.replica.home.key_deletion import (
    LastCopyError,
    OtherCopy,
    Waiver,
    erase,
    is_key_file_in_use,
    is_same_file,
    may_be_last,
    spare_copies,
)
from cmkms.replica.home.key_lifecycle import key_states, stored_heights, stored_key_in_use
from cmkms.replica.home.key_loading import check_size_limit, load_all_keys
from cmkms.replica.rotation.files import place_beside
from cmkms.signing.shares.store import read_key_marker

app = typer.Typer()
app.command()(rotate)
app.command("delete-retired")(delete_retired)

_REGISTER: Final = """
Register this new key on the chain, either in the genesis file or with a create-validator transaction."""
_NO_COPY: Final = """\
This key cannot be exported, so it is lost if its store loses it. To keep a backup, generate the key in a file
instead, back up that file, and then import it with: cmkms key move"""

_KeyFields = dict[str, str | dict[str, str]]
KeyTypeName = Annotated[
    str, flag("--type TYPE", f"Type of key to generate, as required by the chain: {' or '.join(KEY_TYPES)}.")
]


@app.command()
def generate(chain_id: OnlyChain = None, home: HomeDir = None, key_type: KeyTypeName = ED25519.name) -> None:
    """Generate a consensus key for a new validator.

    An existing key is never overwritten.
    """
    key = generate_key(key_type_named(key_type))
    config = load_unfinished(Flags(home=home), os.environ)
    key_config = _keys_named(config, chain_id)[0]
    stores, owner = _stores_for(config, key_config, chain_id)
    _refuse_shares(config.home, key_config.id)
    if key_config.key.path is not None:
        # With several chains, each key has its own directory, which may not exist yet.
        make_private_dir(key_config.key.path.parent)
    stores.create(key_config.key, owner, key)
    typer.echo(_format_fields(_key_fields(config.home, owner.key_id, key_config.key.place, key)))
    typer.echo(_REGISTER)
    can_be_copied = isinstance(stores.load(key_config.key, owner), WholeKey)
    typer.echo(
        ("Keep an offline backup of this key; it cannot be recovered if it is lost.") if can_be_copied else _NO_COPY
    )


@app.command()
def show(
    chain_id: MaybeChain = None,
    home: HomeDir = None,
    prefix: Annotated[
        str, flag("--prefix PREFIX", "The chain's Bech32 prefix, used for the valcons address.")
    ] = "cosmos",
    output: Output = OutputFormat.TEXT,
) -> None:
    """Print each chain's public keys and addresses.

    Each key is listed as signing, pending or discarded. pub_key is the format used by genesis files and
    `cometbft show-validator`, and create_validator is the format for that transaction. valcons is the address used by
    `query slashing signing-info` and block explorers. noise_id is the replicas' peer ID for a node that listens on
    noise://.
    """
    if not re.fullmatch(r"[a-z]{1,20}", prefix):
        raise OperatorError(f"--prefix {prefix!r}: expected lowercase letters, such as cosmos or osmo")
    config = load_unfinished(Flags(home=home), os.environ)
    keys = _keys_named(config, chain_id, every_chain=True)
    states = _states_by_key(config, keys)
    # A threshold key that is being rotated in has no public key until the DKG completes.
    generated = [key for key in keys if not (key.is_rotated and _is_being_generated(config.home, key.id))]
    keys = generated or keys  # If that leaves none, `_describe_key` explains why there is no key yet.
    descriptions = [_describe_key(config, key, chain_id, prefix) | {"state": states[key.id].value} for key in keys]
    if output is OutputFormat.JSON:
        print_json(descriptions[0] if len(descriptions) == 1 else descriptions)
        return
    for key, fields in zip(keys, descriptions, strict=True):
        heading = printable(f"\nchain {key.chain_id}\n") if len(keys) > 1 else ""
        in_shares = not is_missing(config.home.shares_marker(key.id or key_named(chain_id or "")))
        if in_shares:
            fields["export"] = EXPORT_NOTE
        typer.echo(heading + _format_fields(fields))


def _states_by_key(config: NodeConfig, keys: Sequence[ChainConfig]) -> dict[KeyId, KeyState]:
    stored = read_rotated_keys(config.home)
    heights = stored_heights(config.home, (key.id for key in config.chains))
    states: dict[KeyId, KeyState] = {}
    for chain_id in {key.chain_id for key in keys}:
        states |= key_states(chain_id, heights, stored)
    return states


def _is_being_generated(home: Home, key_id: KeyId) -> bool:
    marker = read_key_marker(home, key_id) if key_id else None
    return marker is not None and not marker.key


def _describe_key(config: NodeConfig, key_config: ChainConfig, chain_id: str | None, prefix: str) -> _KeyFields:
    stores, owner = _stores_for(config, key_config, chain_id)
    if _is_being_generated(config.home, owner.key_id):
        raise OperatorError(
            "there is no key yet; start all the replicas, and they will generate it once they are connected"
        )
    marker = read_key_marker(config.home, owner.key_id) if owner.key_id else None
    if marker is not None:
        return _key_fields(config.home, owner.key_id, "none: in shares", KeyInShares(marker.key), prefix)
    key = load_typed(config.home, key_config, partial(stores.load, owner=owner))
    return _key_fields(config.home, owner.key_id, key_config.key.place, key, prefix)


@app.command()
def check(home: HomeDir = None) -> None:
    """Check that every key can be used, and find unused copies.

    Each key is loaded. If it is in an HSM, Vault Transit or AWS KMS, it must also sign a test message.
    """
    harden_process()
    config = load_config(Flags(home=home), os.environ)
    faults: list[str] = []
    unused_paths_and_chains: list[tuple[str, str]] = []
    last_copies = set[str]()
    temporary_fault_count = 0
    for key_config, loading in load_all_keys(config):
        name = key_config.chain_id
        try:
            is_in_shares = not is_missing(config.home.shares_marker(key_config.id))
            if is_in_shares:
                stores = KeyStores(config.home.path, config.key_stores)
                stores.retry_share_passphrase(Owner(config.id, key_config.id), config.shares_sealed_by)
            loaded = loading.result()
        except (OperatorError, UnavailableError) as error:
            faults.append(f"{name}: {error}")
            if not needs_operator(error):
                temporary_fault_count += 1
            continue
        record = inspect_guard(loaded.files).record
        if record is not None and record.key_hash != loaded.files.key_hash:
            faults.append(f"{name}: the key in {key_config.key.place} is not the one that this replica's guard expects")
            continue
        place = "shares" if isinstance(loaded.key, KeyInShares) else key_config.key.place
        typer.echo(f"{name}: key for validator {loaded.key.address}, in {place}")
        for path in spare_copies(config, loaded.key.pub_key):
            unused_paths_and_chains.append((str(path), name))
            if may_be_last(path, OtherCopy(config, key_config.key, loaded.key)):
                last_copies.add(str(path))
    # Chains can share a key, but each copy can be deleted only once.
    for file, names in group_by_text(unused_paths_and_chains).items():
        action = "it may be the last, so back it up offline before you delete" if file in last_copies else "delete"
        faults.append(
            f"{file} is an unused copy of the key for {', '.join(names)}; {action} it with: shred -u {quote(file)}"
        )
    if faults:
        error_type = UnavailableError if temporary_fault_count == len(faults) else OperatorError
        raise error_type("\n".join(faults))


@app.command()
def move(
    to: Annotated[
        str, flag("--to STORE:NAME", "Destination, such as encrypted-file:priv/key.sealed (see docs/KEYS.md).")
    ],
    chain_id: OnlyChain = None,
    home: HomeDir = None,
    backed_up: BackedUp = False,
) -> None:
    """Move the key to an HSM, a key store or an encrypted file.

    The command writes the key to the destination, reads it back, updates config.toml and erases the copy in the home
    directory. If it is interrupted, the key still exists in at least one place, and you can run it again to resume.
    During a rotation, the chain's other keys move to the same store.

    Unless you pass --backed-up, the copy stays if the destination never returns a key, as with an HSM, Vault Transit or
    AWS KMS, or might not last, as in memory or a container's layer.
    """
    harden_process()
    config = load_unfinished(Flags(home=home), os.environ)
    keys = _keys_named(config, chain_id)
    if is_missing(file := config.home.config_file):
        raise OperatorError(
            f"{file} does not exist, so the key's new location cannot be recorded; create it with `cmkms init`"
        )
    with key_lock(config.home):  # Otherwise, another command could erase the key that this one is about to refer to.
        target = parse_given("--to", to, partial(parse_key_reference, home=config.home.path))
        # If every key is in shares, keep them all, so that `_move` explains why they cannot be moved.
        whole = [key for key in keys if is_missing(config.home.shares_marker(key.id))] or keys
        in_use = stored_key_in_use(config, keys[0].chain_id)
        main_key = in_use if in_use in whole else whole[0]  # It goes to the target itself, and the others beside it.
        # The reader may close the pipe after the first line, so print nothing until every key has been moved.
        lines: list[str] = []
        for key in whole:
            lines += _move(config, key, chain_id, target, next_to_target=key != main_key, backed_up=backed_up)
    typer.echo("\n".join(lines))


def _move(
    config: NodeConfig,
    key_config: ChainConfig,
    chain_id: str | None,
    target: KeyReference,
    *,
    next_to_target: bool,
    backed_up: bool,
) -> list[str]:
    """Move one key to `target`, or next to it as a rotation would, and return the lines to print."""
    _refuse_shares(config.home, key_config.id)
    file = config.home.config_file
    home_dir = config.home.path
    source = key_config.key
    stores, owner = _stores_for(config, key_config, chain_id)
    key = load_typed(config.home, key_config, partial(stores.load, owner=owner))
    if next_to_target:
        target = place_beside(target, config.home, key.address)
    target = replace(target, pub_key=key.pub_key.hex())
    # Prepare the edit first, so that a failure changes nothing. A rotated key is not recorded in config.toml.
    edited = "" if key_config.is_rotated else _config_with_key(config, key_config, target)

    if target.place != source.place:
        check_size_limit(stores, key_config, target)
    if target.path is not None:
        make_private_dir(target.path.parent)
    if isinstance(key, WholeKey):
        stored_key = stores.create(target, owner, key)
    else:
        stored_key = _require_key_at_target(stores, owner, source, target)

    is_source_mounted = source.path is not None and is_mounted_read_only(source.path)
    unmount = f"The old copy is mounted read-only. Once nothing else uses it, {Action.REMOVE_MOUNTED_KEY.render()}"
    next_step = f"\n{unmount}" if is_source_mounted else "\nThen run the same command again to delete the old copy"
    if key_config.is_rotated:
        file = config.home.rotated_keys_file
        update_rotated_key(config.home, key_config.id, key=target.written(home_dir))
    else:
        write_setting(file, edited, read_config_text(file), next_step)

    # Reload the configuration, in which the old copy is no longer in use.
    config = load_unfinished(Flags(home=str(home_dir)), os.environ)
    copies = spare_copies(config, key.pub_key)
    new_copy = OtherCopy(config, target, stored_key)

    lines = [
        f"{target.place} now holds the key for validator {key.address}, verified by reading it back.",
        f"Updated {file}. A running replica keeps using the key that it has in memory.",
        *(_dispose_of(path, Waiver.BACKED_UP if backed_up else new_copy) for path in copies),
    ]
    if source.path and target.path and source.path != target.path and is_same_file(source.path, target.path):
        lines.append(f"That is the same file as {source.path}, so do not delete either.")
    if target.is_in_signing_store and isinstance(key, WholeKey):
        lines.append("The key cannot be exported from this store, so keep an offline backup of it.")
        lines.append("Anyone whom the store allows to sign bypasses the guards, so allow only the replicas.")
    if source.path not in copies and _is_left_behind(config, source, target):
        removal = f"{unmount}." if is_source_mounted else "Delete it once nothing else uses it."
        if not backed_up and may_be_last(source.path or config.home.path, new_copy):
            removal = f"It may be the last copy, so back it up offline first. {removal}"
        lines.append(f"{source.place} still holds the key. {removal}")
    return lines


def _dispose_of(path: Path, grounds: Waiver | OtherCopy) -> str:
    """Erase a moved key's unused copy if that is allowed, and return the line to print."""
    try:
        erase(path, grounds)
    except LastCopyError as error:
        advice = "Once you have an offline backup, run this command again with --backed-up to erase it."
        return f"{path} still holds the key, because {error}. {advice}"
    return f"Deleted {path}."


def _is_left_behind(config: NodeConfig, source: KeyReference, target: KeyReference) -> bool:
    """Return True if `source` still has a copy of a moved key. Only files in the home are deleted automatically."""
    if source.path is None:  # It is a key store.
        return source.place != target.place
    return not is_key_file_in_use(config, source.path) and not is_missing(source.path)


def _require_key_at_target(stores: KeyStores, owner: Owner, source: KeyReference, target: KeyReference) -> ConsensusKey:
    """Return the key at `target`, which must already hold and sign with the one that `source` will not reveal."""
    try:
        key = stores.load(target, owner)
    except (OperatorError, UnavailableError) as error:
        raise OperatorError(
            f"{source.place}: a key cannot be exported from this store; copy your offline backup into priv/, and pass "
            f"that file to --to\n{error}"
        ) from None
    stores.probe(key, target, owner)
    return key


def _config_with_key(config: NodeConfig, key_config: ChainConfig, target: KeyReference) -> str:
    """Return the text of config.toml with the chain's key reference changed to `target`."""
    file = config.home.config_file
    home_dir = config.home.path
    state_file = key_config.state_file
    values = {"key": target.written(home_dir)}
    default_after_move = default_state_file(config.home, target, key_config.id if len(config.chain_ids) > 1 else None)
    if state_file.exists() and state_file != default_after_move:
        # The state file defaults to the key's directory, so pin its current path before the key moves.
        values["state"] = str(state_file.relative_to(home_dir) if state_file.is_relative_to(home_dir) else state_file)
    return with_values(read_config_text(file), key_config.id, values)


def _refuse_shares(home: Home, key_id: KeyId) -> None:
    """Raise OperatorError if the chain uses key shares, since any whole key in this home would be a different key."""
    own_marker = home.shares_marker(key_id)
    # An unfinished configuration has no key ID, so any chain's marker counts.
    markers = [own_marker] if key_id else [*own_marker.parent.glob("*.shares")]
    if any(not is_missing(marker) for marker in markers):
        raise OperatorError(
            f"{home.path}: this chain uses key shares, so no replica has the whole key. Nothing was changed. Run "
            "`cmkms shares show` to list the share holders"
        )


def _keys_named(config: NodeConfig, chain_id: str | None, *, every_chain: bool = False) -> list[ChainConfig]:
    """Return a chain's live keys, or the single key named by an ID such as `testnet-1#2`.

    If `chain_id` is None, the home must have only one chain, unless `every_chain` asks for the keys of all of them.
    """
    chains = config.chain_ids
    if chains == ("",):  # The chain ID has not been set yet.
        return list(config.chains)
    if chain_id is None and (every_chain or len(chains) == 1):
        return list(config.chains)
    keys = [] if chain_id is None else config.keys_of(chain_named(chain_id))
    named = [key for key in keys if chain_id in {key.chain_id, key.id}]
    if not named:
        raise OperatorError(f"specify the chain: one of {', '.join(chains)}")
    return named


def _stores_for(config: NodeConfig, key: ChainConfig, chain_id: str | None) -> tuple[KeyStores, Owner]:
    """Return the key stores and the key's owner. `chain_id` stands in if the configuration has none yet."""
    return KeyStores(config.home.path, config.key_stores), Owner(config.id, key.id or key_named(chain_id or ""))


def _format_fields(fields: _KeyFields) -> str:
    return "\n".join(
        f"{name:16}  {form if isinstance(form, str) else json.dumps(form)}" for name, form in fields.items()
    )


def _key_fields(home: Home, key_id: KeyId, place: str, key: ConsensusKey, prefix: str = "cosmos") -> _KeyFields:
    """Return the representations of a public key that `key show` prints, by label."""
    fields: _KeyFields = {
        "file": place,
        "type": key.type_name,
        "address": key.address,
        "valcons": bech32(f"{prefix}valcons", bytes.fromhex(key.address)),
        "public_key": key.pub_key.hex(),
        "pub_key": genesis_pub_key(key.pub_key),
        "create_validator": sdk_pub_key(key.pub_key),
    }
    if (identity := identity_for_nodes(home, key_id, key)) is not None:
        fields["noise_id"] = peer_id(identity.public_key)
    return fields
