"""`cmkms init`: create one replica's home directory, or complete a Go CometKMS home.

The command never overwrites a file, generates a consensus key, or assumes that a replica is standalone.
"""

import os
import shlex
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Annotated

import typer
from msgspec.structs import replace

from cmkms.cli.commands.init_from import init_from
from cmkms.cli.commands.init_join import init_join
from cmkms.cli.home_setup import DISPLACEMENT_WARNING, FROM_STATE, command_for_home, cutover_step, make_home
from cmkms.cli.options import flag, parse_given, takes_settings
from cmkms.cli.replica_client import ReplicaClient
from cmkms.cli.terminal import print_steps
from cmkms.config.files import is_missing
from cmkms.config.home import Home
from cmkms.config.ids import chain_named, key_named
from cmkms.config.load import fingerprint_problem, load_unfinished
from cmkms.config.model import ChainConfig, Peer
from cmkms.config.value_sources import SERVICE_HOME, Flags, find_home
from cmkms.config.writing import DEFAULT_ID, check_flags, render_sample, with_standalone_peer
from cmkms.core.errors import OperatorError
from cmkms.core.files import create_durably
from cmkms.core.votes.names import KeyId
from cmkms.keys.file import parse_pub_key
from cmkms.problems.actions import Action, current_platform
from cmkms.replica.control.client import NotRunningError
from cmkms.replica.control.requests import Reopen
from cmkms.signing.shares.group import ED25519
from cmkms.signing.shares.store import KeyMarker, read_key_marker, write_key_marker


@takes_settings()
def init(
    flags: Flags,
    source: Annotated[
        Path | None, flag("--from PATH", "Take over from the running node with this home, or from this tmkms.toml.")
    ] = None,
    invitation: Annotated[
        str | None, flag("--join INVITATION", "Join the cluster on which `cmkms cluster invite` printed this.")
    ] = None,
    standalone: Annotated[
        bool, flag("--standalone", "Run this replica as the only signer for its key, with no peers.")
    ] = False,
    shares: Annotated[bool, flag("--shares", "Prepare this replica to receive a key share (docs/KEYS.md).")] = False,
    public_key: Annotated[
        str, flag("--public-key KEY", "The validator's public key, as printed by `cmkms key show` on a member.")
    ] = "",
) -> None:
    """Create the home directory for a single replica.

    With --from, creates a standalone replica with the key and settings of a signer that is running on this machine, and
    checks the key against the chain. That signer keeps signing until you run `cmkms cluster activate`.

    With --join, creates a replica that gets its settings and keys from a member. Start it, and run the command that
    this prints on that member. The ID defaults to the host name, and the address to the one that reaches the member.

    Otherwise, writes config.toml from the given options, and creates the directories and the replica's identity key. It
    does not generate a consensus key or overwrite anything. If the home already has a config.toml, for example from the
    Go CometKMS, only the missing files are added.

    The replica will not start without a peer list, so pass --peer or --standalone, or edit config.toml afterwards. To
    set up a whole cluster at once, use `cmkms cluster init`.
    """
    home, _ = find_home(flags, os.environ)
    if invitation is not None:
        init_join(flags, home, invitation, has_other_mode=bool(source or standalone or shares or public_key))
    elif source is not None:
        init_from(flags, home, source.expanduser(), wants_shares=shares or bool(public_key))
    else:
        _init_by_hand(flags, home, public_key, standalone=standalone, shares=shares)


def _init_by_hand(flags: Flags, home: Home, public_key: str, *, standalone: bool, shares: bool) -> None:
    key = parse_given("--public-key", public_key, _parse_public_key) if public_key else b""
    if key and not shares:
        raise OperatorError("--public-key requires --shares")
    is_existing_home = home.path.is_dir() and not is_missing(home.config_file)
    if is_existing_home:
        has_only_chain_id = flags == Flags(home=flags.home, chain_id=flags.chain_id)
        if key and flags.chain_id and has_only_chain_id:
            _set_public_key(home, flags.chain_id, key)
            return
        _add_missing_files(home, has_options=standalone or flags != Flags(home=flags.home))
        return

    peers = check_flags(flags)
    if shares and (standalone or flags.chain_id is None):
        raise OperatorError("--shares requires --chain-id and other replicas to share the key with")
    if shares and not key:
        # Homes without a public key would generate a new key together, and that key would have no backup.
        raise OperatorError(
            "--shares requires --public-key, which `cmkms key show` prints on a member. To generate a new key as "
            "shares, use `cmkms cluster init --shares`"
        )
    if standalone:
        flags = with_standalone_peer(flags)
    identity = make_home(home)
    own_entry = next((peer for peer in peers if peer.id == (flags.id or DEFAULT_ID)), None)
    if own_entry is not None and (fault := fingerprint_problem(peers, own_entry, identity.public_key.hex())):
        raise OperatorError(f"{home.identity_file}: {fault}; config.toml was not created")
    if shares:
        write_key_marker(home, key_named(flags.chain_id or ""), KeyMarker(key))
    create_durably(home.config_file, render_sample(flags).encode())

    role = "a standalone replica" if standalone or len(peers) == 1 else "a replica"
    typer.echo(f"Created the home directory for {role}: {home.path}")
    typer.echo("  config.toml  all settings, with comments")
    typer.echo("  data/        the guard's record of what was signed; never copy or restore it")
    typer.echo("  priv/        private keys, including the replica's identity key")
    # Without a peer list, this replica's address is unknown, so the command gets a placeholder.
    line = Peer(own_entry.id, own_entry.addr, identity.public_key.hex()) if own_entry is not None else "LINE"
    print_steps(_next_steps(home, flags, f"cmkms cluster add {line}", in_shares=shares))


def _parse_public_key(text: str) -> bytes:
    pub_key = parse_pub_key(text)
    try:
        return ED25519.decode_element(pub_key)
    except ValueError:
        raise ValueError("expected an Ed25519 public key, as printed by `cmkms key show`") from None


def _set_public_key(home: Home, name: str, key: bytes) -> None:
    """Record which public key this home may accept a share of. A running replica picks up the change."""
    configured = load_unfinished(Flags(home=str(home.path)), os.environ).keys_of(chain_named(name))
    # The home may have been set up with a rotated key's ID, or may have adopted one since.
    named = key_named(name)
    markers = {key_id: read_key_marker(home, key_id) for key_id in (named, *(live.id for live in configured))}
    in_shares = {key_id: marker for key_id, marker in markers.items() if marker is not None}
    if not in_shares:
        _expect_share(home, named, configured, key)
        return
    # Prefer a marker that already has this public key, so that the command can be repeated.
    matching = [key_id for key_id, marker in in_shares.items() if marker.key == key]
    key_id = matching[0] if matching else next(iter(in_shares))
    marker = in_shares[key_id]
    if marker.key and marker.key != key:
        raise OperatorError(f"{home.path} has a share of a different key, {marker.key.hex()}. Nothing was changed")
    write_key_marker(home, key_id, replace(marker, key=key))
    typer.echo(f"This replica will accept a share only of the key {key.hex()}")


def _expect_share(home: Home, key_id: KeyId, configured: Sequence[ChainConfig], key: bytes) -> None:
    """Prepare a home that was created without --shares, or for another chain, to join with a share of `key`."""
    if not configured:
        raise OperatorError(f"chain {key_id} is not in {home.config_file}; add it there first. Nothing was changed")
    # A member would stop using its whole key, and have no share to use instead.
    if not all(is_missing(home.activation_marker(live.id)) for live in configured):
        raise OperatorError(
            f"{home.path} is not expecting a key share for chain {key_id}, because it is a member with a whole key. To "
            "split that key, run `cmkms cluster change --shares`. Nothing was changed"
        )
    write_key_marker(home, configured[-1].id, KeyMarker(key))
    typer.echo(f"This replica will accept a share only of the key {key.hex()}")
    # A running replica decides between a whole key and shares only when it opens the key.
    with suppress(NotRunningError):
        ReplicaClient(str(home.path)).call(Reopen())


def _add_missing_files(home: Home, *, has_options: bool) -> None:
    """Add any missing files and directories to a home that already has a configuration.

    Raises OperatorError if the command has options other than --home, because they would be ignored.
    """
    if has_options:
        raise OperatorError(
            f"{home.path} is already a home directory. Nothing was changed. Edit {home.config_file}, or choose a "
            "different --home"
        )
    missing = [path for path in (home.data_dir, home.priv_dir, home.identity_file) if is_missing(path)]
    if not missing:
        typer.echo(f"{home.path}: nothing is missing. Nothing was changed")
        return
    load_unfinished(Flags(home=str(home.path)), os.environ)  # This rejects another program's config.toml.
    make_home(home)
    added = [str(path.relative_to(home.path)) for path in missing]
    typer.echo(f"{home.path}: added {', '.join(added)}. Nothing else was changed")
    typer.echo(f"Next: cmkms config check --home {shlex.quote(str(home.path))}")


def _next_steps(home: Home, flags: Flags, join_command: str, *, in_shares: bool) -> list[str]:
    where = shlex.quote(str(home.path))
    chain = shlex.quote(flags.chain_id) if flags.chain_id else "CHAIN"
    missing = [key for key in ("chain_id", "validator_addr") if not getattr(flags, key)]
    steps = [f"Set {' and '.join(missing)} in {home.config_file}."] if missing else []
    if not flags.peer:
        (sole,) = with_standalone_peer(flags).peer
        steps.append(f"""\
Set peer in that file to every replica's "id=host:port", using the same list in every home.
For a standalone replica: peer = ["{sole}"]""")
    command = partial(command_for_home, where, platform=current_platform())
    start = Action.ENABLE.render_line() if where == SERVICE_HOME else command("start")
    if in_shares:
        join = f"Run this on as many members as the signing threshold requires:\n{join_command}"
        return [*steps, DISPLACEMENT_WARNING, start, join]
    activation = cutover_step(f"{command(f'cluster activate {chain}')} {FROM_STATE}")
    if len(flags.peer) > 1:
        activation = (
            f"To join a cluster that already signs for this chain, run this on one of its members:\n{join_command}\n"
            f"Otherwise: {activation}"
        )
    copy_key = (
        f"Copy the node's priv_validator_key.json to {home.default_key_file} (mode 0600), using the same key in every "
        f"home.\nFor a new validator, generate a key in one home only: {command('key generate')}"
    )
    check_and_start = f"{command('config check')}\n{start}"
    return [*steps, copy_key, DISPLACEMENT_WARNING, check_and_start, activation]
