"""The `cmkms cluster` command group, and its `init`, `wait` and `handover` commands."""

import os
import shlex
import time
from base64 import b64decode
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Annotated, Final

import typer
from msgspec.structs import replace
from nacl.public import PrivateKey

from cmkms.cli.bare_keys import KeyTypeOption, key_type_named, read_key_file
from cmkms.cli.commands.cluster.activate import activate
from cmkms.cli.commands.cluster.add import add
from cmkms.cli.commands.cluster.change_and_reset import change, reset_watermark
from cmkms.cli.commands.cluster.history import history
from cmkms.cli.commands.cluster.invite import invite
from cmkms.cli.commands.cluster.remove import remove
from cmkms.cli.commands.cluster.renew_guard import renew_guard
from cmkms.cli.commands.guard import retry_activation
from cmkms.cli.commands.status import can_sign_sentence, print_can_sign
from cmkms.cli.deadline import Deadline, NotYetError
from cmkms.cli.help import SectionedGroup
from cmkms.cli.home_setup import (
    FROM_STATE,
    HomeChain,
    HomeSet,
    command_for_home,
    cutover_step,
    make_homes,
    parse_replicas,
    print_setup_steps,
)
from cmkms.cli.key_backup import public_half
from cmkms.cli.migration.export import EXPORT_WARNING
from cmkms.cli.options import HomeDir, MaybeChain, StatusAddr, Timeout, argument, flag, parse_given, takes_settings
from cmkms.cli.replica_client import ReplicaClient, ask_status, status_after_election
from cmkms.common.hardening import harden_process
from cmkms.config.ids import key_named
from cmkms.config.load import load_config
from cmkms.config.syntax import parse_recovery_key
from cmkms.config.value_sources import Flags, split_list
from cmkms.config.writing import check_flags
from cmkms.core.errors import ConfigError, OperatorError, UnavailableError
from cmkms.core.files import read_bounded
from cmkms.core.guard.roster_id import majority
from cmkms.core.votes.hrs import HRS, Step
from cmkms.diagnosis.checks import lost_nodes, obstacles, restart_obstacles, stop_obstacles
from cmkms.keys.file import generate_key
from cmkms.keys.guard_files import state_at
from cmkms.keys.state_file import MAX_STATE_FILE_BYTES, parse_state
from cmkms.keys.types import ED25519, WholeKey, signed_by
from cmkms.monitoring.status import NodeStatus
from cmkms.replica.control.requests import (
    HandOver,
)
from cmkms.replica.home.key_lifecycle import stored_key_in_use
from cmkms.signing.shares.shamir import usual_threshold

_HANDOVER_SECONDS: Final = 10.0
"""Timeout for a leadership transfer, which takes one round trip, or an election if that fails."""
_HANDOVER_RETRY_SECONDS: Final = _HANDOVER_SECONDS / 5
"""How long to wait before repeating the request for a transfer, which an election may have swallowed."""

app = typer.Typer(cls=SectionedGroup)


@takes_settings(without=("home", "id", "peer"))
def init(
    flags: Flags,
    replicas: Annotated[
        list[str], flag("--replica ID=HOST:PORT", "ID and peer address of a replica. Repeat for each replica.")
    ],
    out: Annotated[Path, flag("--out DIR", "Directory in which to create the homes.")],
    key: Annotated[Path | None, flag("--key FILE", "Consensus key, as a priv_validator_key.json file.")] = None,
    new_key: Annotated[bool, flag("--generate-key", "Generate a key for a new validator.")] = False,
    key_type: KeyTypeOption = None,
    state: Annotated[Path | None, flag("--state FILE", "Last sign state, as a priv_validator_state.json file.")] = None,
    *,
    shares: Annotated[
        bool, flag("--shares", "Use key shares so that no host holds the whole key (docs/KEYS.md).")
    ] = False,
    threshold: Annotated[
        int | None, flag("--threshold N", "Number of shares needed to sign. Default: two thirds of the replicas.")
    ] = None,
    recovery: Annotated[
        str | None,
        flag("--recovery PUBKEY", "Also encrypt each share to this key. Default without --key: a new one."),
    ] = None,
) -> None:
    """Generate a home directory for each replica of a new cluster.

    Copy each home to its host afterwards. All replicas get the same settings, and existing files are never overwritten.
    The replicas do not sign until you run `cmkms cluster activate`, unless they generate a new key as shares, in which
    case they start signing immediately. Such a key has no backup, so the command also writes a recovery key to
    DIR/recovery.key, unless you pass --recovery.
    """
    harden_process()
    peers = parse_replicas(replicas)
    if len(peers) == 1:
        raise ConfigError("--replica: a cluster needs more than one replica; use `cmkms init` for a standalone replica")
    # Validate the flags together with the peer list. Peers dial the addresses in it, so `raft_addr` may be any address.
    check_flags(replace(flags, id=peers[0].id, peer=tuple(map(str, peers))))
    whole_key = _whole_key(key, key_type, split_list(flags.rpc), new_key=new_key)
    threshold = _threshold(len(peers), threshold, flags, shares=shares)
    if threshold and new_key:
        raise OperatorError(
            "--generate-key cannot be combined with --shares: the replicas generate the key jointly, so that no host "
            "ever holds it"
        )
    recovery, new_recovery_key = _recovery_key(recovery, shares=shares, has_key_file=key is not None)
    state_content = None if state is None else _read_state(state, flags.chain_id, key=None if new_key else whole_key)

    chains = (HomeChain(flags.chain_id or "", flags.validator_addr, whole_key),)
    homes = HomeSet(out.absolute(), peers, flags, chains, state_content, threshold, recovery_key=recovery)
    members = make_homes(homes, new_recovery_key)

    typer.echo(f"Created {len(members)} home directories in {homes.out}, with this peer list:")
    for member in members:
        typer.echo(f"  {member}")
    if whole_key is not None:
        typer.echo(f"The key belongs to validator {whole_key.address}.")
    if threshold:
        typer.echo(f"The key is split into shares: {threshold} of {len(members)} replicas are needed to sign.")
        if whole_key is None:
            typer.echo(EXPORT_WARNING, err=True)
        if not recovery:
            typer.echo(f"If too many homes are lost, {key} will be the key's only copy, so keep it offline.")
    if new_recovery_key is not None:
        typer.echo(
            f"Move {homes.recovery_key_file} offline, away from the replicas. With it, one surviving home can "
            "rebuild the key."
        )
    _print_warnings(homes.path(peers[0]))
    _print_next_steps(homes, new_key=new_key)


def _recovery_key(given: str | None, *, shares: bool, has_key_file: bool) -> tuple[str, PrivateKey | None]:
    """Return the `recovery` setting, and the private half if we had to generate it for lack of a backup."""
    if given is not None:
        parse_given("--recovery", given, parse_recovery_key)  # Reject an invalid key.
        if not shares:
            raise OperatorError("--recovery requires --shares")
        return given, None
    if not shares or has_key_file:
        return "", None
    generated = PrivateKey.generate()
    return public_half(generated), generated


def _print_warnings(home: Path) -> None:
    with suppress(ConfigError):  # A missing setting is reported in the next steps.
        for warning in load_config(Flags(home=str(home)), {}).warnings:
            typer.echo(f"Warning: {warning}", err=True)


def _whole_key(path: Path | None, type_name: str | None, rpcs: Sequence[str], *, new_key: bool) -> WholeKey | None:
    """Generate or read the key that the options specify, or return None if they specify none."""
    if path is not None and new_key:
        raise OperatorError("--key and --generate-key are mutually exclusive")
    key_type = None if type_name is None else key_type_named(type_name)
    if new_key:
        return generate_key(key_type or ED25519)
    if path is None:
        if key_type not in {None, ED25519}:
            raise OperatorError(f"--type {type_name} requires --generate-key or --key")
        return None
    return read_key_file(path, rpcs, type_name)


def _threshold(count: int, given: int | None, flags: Flags, *, shares: bool) -> int:
    """Return the signing threshold, or 0 if every replica holds the whole key."""
    if not shares:
        if given is not None:
            raise OperatorError("--threshold requires --shares")
        return 0
    if flags.chain_id is None:
        raise OperatorError("--shares requires --chain-id")
    threshold = usual_threshold(count) if given is None else given
    if not majority(count) <= threshold <= count:
        raise OperatorError(
            f"--threshold {threshold}: expected {majority(count)} to {count}, because signing must require a majority"
        )
    return threshold


def _read_state(path: Path, chain_id: str | None, key: WholeKey | None) -> bytes:
    """Read a state file, verify its chain and key, and return its contents."""
    if key is None or chain_id is None:
        raise OperatorError("--state requires --key and --chain-id, which are needed to verify the file")
    try:
        content = read_bounded(path, MAX_STATE_FILE_BYTES)
    except FileNotFoundError:
        raise OperatorError(f"{path}: no such file") from None
    parse_state(content, str(path), key_named(chain_id), partial(signed_by, key.pub_key))
    return content


def _print_next_steps(homes: HomeSet, *, new_key: bool) -> None:
    replicas_make_key = homes.threshold > 0 and homes.key is None
    missing = [name for name in ("chain_id", "validator_addr") if not getattr(homes.flags, name)]
    first_steps = [f"Set {' and '.join(missing)} in the config.toml of every home."] if missing else []
    if new_key:
        show_command = f"cmkms key show --home {shlex.quote(str(homes.path(homes.replicas[0])))}"
        first_steps.append(
            f"Register the new key on the chain, in the genesis file or as a new validator:\n{show_command}"
        )
    elif homes.key is None and not replicas_make_key:
        first_steps.append(
            "The homes have no key yet. Copy the same priv_validator_key.json (mode 0600) into priv/ in each of them."
        )
    chain = shlex.quote(homes.flags.chain_id) if homes.flags.chain_id else "CHAIN"

    def activation_step(home: str) -> str:
        if replicas_make_key:
            explanation = (
                "Once all replicas are connected, they generate the key and start signing. Register the key on "
                "the chain:"
            )
            return f"{explanation}\n{command_for_home(home, 'key show')}"
        if new_key:
            explanation = "To start signing, confirm on one replica that the key is new:"
            return f"{explanation}\n{command_for_home(home, f'cluster activate {chain} --never-signed')}"
        command = command_for_home(home, f"cluster activate {chain}")
        return cutover_step(command if homes.flags.rpc else f"{command} {FROM_STATE}")

    print_setup_steps(homes, first_steps, activation_step)


def wait(
    chain: MaybeChain = None,
    seconds: Timeout = 60,
    every: Annotated[
        bool, flag("--all", "Also wait until the next replica may be restarted, and a node is connected.")
    ] = False,
    without: Annotated[
        str | None,
        flag("--without NODE", "Also wait until the validator can do without the node at this address or host."),
    ] = None,
    skip_inactive: Annotated[
        bool, flag("--skip-inactive", "Do not wait for chains that have not been activated on any replica.")
    ] = False,
    home: HomeDir = None,
    http_addr: StatusAddr = None,
) -> None:
    """Wait until the cluster can sign.

    This is intended for scripts such as rolling restarts, and queries the local replica. Exits with 0 once the cluster
    can sign, or prints the reason and exits with 1 on timeout.
    """

    def require_can_sign() -> NodeStatus:
        status = ask_status(home, http_addr).only(chain)
        if skip_inactive and (inactive := status.inactive_chains):
            status = status.restricted_to(set(status.chain_ids) - inactive)
            if not status.chains:
                return status
        reasons = obstacles(status) if without is None else stop_obstacles(status, without)
        if every:
            reasons = [*restart_obstacles(status), *lost_nodes(status)] or reasons
        reasons += _describe_newer_states(home, status)
        if reasons:
            raise NotYetError("; ".join(reasons))
        return status

    status = Deadline(seconds).wait_for(require_can_sign)
    if status.chains:
        print_can_sign(status)
    else:
        typer.echo("All replicas are connected, and no chain has been activated yet.")


def handover(
    to: Annotated[str | None, argument("[ID]", "ID of the new leader. Default: the best-placed replica.")] = None,
    home: HomeDir = None,
) -> None:
    """Transfer leadership to another replica.

    You can run this on any replica.
    """
    old_leader = status_after_election(home).leader_id
    ReplicaClient(home).call(HandOver(to=to))
    asked_at = time.monotonic()

    def require_new_leader() -> NodeStatus:
        nonlocal asked_at
        status = ask_status(home)
        if status.leader_id == old_leader and time.monotonic() > asked_at + _HANDOVER_RETRY_SECONDS:
            asked_at = time.monotonic()
            with suppress(OperatorError, UnavailableError):
                ReplicaClient(home).call(HandOver(to=to))
        has_new_leader = bool(status.leader_id) and status.leader_id != old_leader
        is_done = status.leader_id == to if to else has_new_leader
        if not is_done:
            raise NotYetError("no new leader has been elected yet")
        return status

    status = Deadline(_HANDOVER_SECONDS).wait_for(require_new_leader)
    typer.echo(can_sign_sentence(status))


def _describe_newer_states(home: str | None, status: NodeStatus) -> list[str]:
    """Describe any state files in this home that are unreadable or ahead of the guards, which could double-sign."""
    try:
        config = load_config(Flags(home=home), os.environ)
    except ConfigError, OSError:
        # The settings may be flags to `cmkms start`, or the home may be on another host or owned by another user.
        return []
    reasons: list[str] = []
    for chain in status.chains:
        if chain.chain_id not in config.chain_ids:
            continue
        key = stored_key_in_use(config, chain.chain_id)
        guard = chain.guard
        path = key.state_file
        try:
            state = state_at(path, key.id, partial(signed_by, b64decode(chain.pub_key.value)))
        except OperatorError as error:
            reasons.append(f"{error}. Do not start a node yet")
            continue
        if state is not None and state.hrs > HRS(guard.height, guard.round, Step(guard.step)):
            problem = f"the guard for {chain.chain_id} has not been raised to {state.hrs.words}"
            reasons.append(f"{path}: {problem}. Do not start a node yet")
    return reasons


for _command in (
    init,
    activate,
    invite,
    add,
    renew_guard,
    remove,
    handover,
    wait,
    retry_activation,
    change,
    history,
    reset_watermark,
):
    app.command()(_command)
