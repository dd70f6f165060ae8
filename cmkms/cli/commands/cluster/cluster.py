"""`cmkms cluster`: commands for the whole cluster."""

from __future__ import annotations

import os
import shlex
import time
from base64 import b64decode
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Annotated, Final

import typer
from msgspec.structs import replace

from cmkms.cli.commands.cluster.add_replace_remove import add, remove, renew_guard
from cmkms.cli.commands.cluster.approve_change import change, lower
from cmkms.cli.commands.cluster.begin import begin
from cmkms.cli.commands.cluster.history import history
from cmkms.cli.commands.guard import birth
from cmkms.cli.commands.key import KeyTypeName, make_key
from cmkms.cli.commands.status import ChainName, can_sign_sentence, print_can_sign
from cmkms.cli.home_set import (
    FROM_STATE,
    HomeChain,
    HomeSet,
    begin_step,
    command_for_home,
    fit_ttl,
    make_homes,
    parse_nodes,
    print_next,
)
from cmkms.cli.options import HomeDir, StatusAddr, Timeout, argument, flag, parse_given, takes_settings
from cmkms.cli.replica_client import ReplicaClient, ask_status
from cmkms.cli.terminal import printable
from cmkms.cli.waiting import NotYetError, wait_for
from cmkms.common.hardening import harden_process
from cmkms.config.ids import key_named
from cmkms.config.load import load_config
from cmkms.config.syntax import parse_recovery_key
from cmkms.config.value_sources import Flags
from cmkms.config.writing import check_flags
from cmkms.core.errors import ConfigError, OperatorError, UnavailableError
from cmkms.core.files import read_bounded
from cmkms.core.guard.roster_id import majority
from cmkms.core.votes.hrs import HRS, Step
from cmkms.keys.file import load_key_file
from cmkms.keys.guard_files import state_at
from cmkms.keys.state_file import MAX_STATE_FILE_BYTES, parse_state
from cmkms.keys.types import ED25519, WholeKey, signed_by
from cmkms.monitoring.status import NodeStatus
from cmkms.replica.control.requests import (
    HandOver,
)
from cmkms.replica.home.key_life import stored_key_in_use
from cmkms.signing.shares.shamir import usual_threshold

_HANDOVER_SECONDS: Final = 10.0
"""It takes a round trip, or an election where that fails."""

app = typer.Typer()


@takes_settings(without=("home", "id", "peer"))
def init(
    flags: Flags,
    node: Annotated[list[str], flag("--node ID=HOST:PORT", "A replica, and its address for the others. Repeat.")],
    out: Annotated[Path, flag("--out DIR", "Directory for the new homes.")],
    key: Annotated[Path | None, flag("--key FILE", "The consensus key: a priv_validator_key.json.")] = None,
    new_key: Annotated[bool, flag("--generate-key", "Make a new key, for a new validator.")] = False,
    key_type: KeyTypeName = ED25519.name,
    state: Annotated[Path | None, flag("--state FILE", "The last signed height: priv_validator_state.json.")] = None,
    *,
    shares: Annotated[
        bool, flag("--shares", "Use key shares, so that no machine has the whole key (docs/KEYS.md).")
    ] = False,
    threshold: Annotated[
        int | None, flag("--threshold N", "How many replicas must sign together (default: two thirds).")
    ] = None,
    recovery: Annotated[
        str | None, flag("--recovery PUBKEY", "Also encrypt each share for this key: see `cmkms shares recovery-key`.")
    ] = None,
) -> None:
    """Make the homes of all replicas of a cluster. Copy each home to its machine.

    All replicas get the same settings. Nothing is overwritten. The replicas sign after `cmkms cluster begin`; if they
    make their own key shares, they sign at once.
    """
    harden_process()
    nodes = parse_nodes(node)
    if len(nodes) == 1:
        raise ConfigError(
            "--node: names one replica, expected several. `cmkms init` makes the home of a single replica"
        )
    # With the peer list, `raft_addr` can be any address, because the others use the list.
    check_flags(replace(flags, id=nodes[0].id, peer=tuple(map(str, nodes))))
    whole = _whole_key(key, key_type, new_key=new_key)
    threshold = _threshold(len(nodes), threshold, flags, shares=shares)
    if threshold and new_key:
        raise OperatorError("--generate-key: with --shares the replicas make the key themselves, and no machine has it")
    if recovery is not None:
        parse_given("--recovery", recovery, parse_recovery_key)
        if not threshold:
            raise OperatorError("--recovery: is for key shares. Add --shares")
    content, last = (None, "") if state is None else _read_state(state, flags.chain_id, None if new_key else whole)
    flags = fit_ttl(flags, nodes)
    chains = (HomeChain(flags.chain_id or "", flags.validator_addr, whole),)
    homes = HomeSet(out.absolute(), nodes, flags, chains, content, threshold, recovery_key=recovery or "")
    members = make_homes(homes)
    typer.echo(f"Made {len(members)} homes in {homes.out}, with this peer list:")
    for member in members:
        typer.echo(f"  {member}")
    if whole is not None:
        what = "a share of the" if threshold else "the new" if new_key else "the"
        typer.echo(f"Each has {what} key of validator {whole.address}.")
    if threshold:
        typer.echo(f"The key is split: {threshold} of {len(members)} replicas sign together.")
        typer.echo(_if_homes_are_lost(len(members) - threshold, key, recovery))
    if last:
        typer.echo(f"Each has the last signed height, {last} (height/round/step). `cmkms cluster begin` uses it.")
    with suppress(ConfigError):  # A setting is missing. The next steps name it.
        for warning in load_config(Flags(home=str(homes.path(nodes[0]))), {}).warnings:
            typer.echo(f"Warning: {warning}", err=True)
    _print_next_steps(homes, new_key=new_key)


def _if_homes_are_lost(spare: int, key: Path | None, recovery: str | None) -> str:
    if recovery:
        return "One home and the recovery key are enough to rebuild the key."
    if key is not None:
        return f"If more than {spare} of the homes are lost, only {key} has the key: keep it offline."
    return (
        f"If more than {spare} of the homes are lost, the key is lost, because no backup has the shares. "
        f"A recovery key prevents that: `cmkms shares recovery-key`."
    )


def _whole_key(key: Path | None, key_type: str, *, new_key: bool) -> WholeKey | None:
    if key is not None and new_key:
        raise OperatorError("--key and --generate-key: expected one of them, or none")
    if key_type != ED25519.name and not new_key:
        raise OperatorError(f"--type {key_type}: is for --generate-key only. The file of --key has its own type")
    return make_key(key_type) if new_key else None if key is None else load_key_file(key)


def _threshold(count: int, given: int | None, flags: Flags, *, shares: bool) -> int:
    """Return how many replicas sign together; 0 if each has the whole key."""
    if not shares:
        if given is not None:
            raise OperatorError("--threshold: is for key shares. Add --shares")
        return 0
    if flags.chain_id is None:
        raise OperatorError("--shares: needs the chain of the key. Add --chain-id")
    wanted = usual_threshold(count) if given is None else given
    if not count // 2 < wanted <= count:
        raise OperatorError(
            f"--threshold {wanted}: expected {majority(count)} to {count}, because a majority must sign together"
        )
    return wanted


def _read_state(path: Path, chain_id: str | None, key: WholeKey | None) -> tuple[bytes, str]:
    """Read a state file, and check its chain and key. Return its content and the last signed height."""
    if key is None or chain_id is None:
        raise OperatorError("--state: needs the key and the chain, to check the file. Add --key and --chain-id")
    try:
        content = read_bounded(path, MAX_STATE_FILE_BYTES)
    except FileNotFoundError:
        raise OperatorError(f"{path}: no such file") from None
    return content, str(parse_state(content, str(path), key_named(chain_id), partial(signed_by, key.pub_key)).hrs)


def _print_next_steps(homes: HomeSet, *, new_key: bool) -> None:
    replicas_make_key = homes.threshold > 0 and homes.key is None
    missing = [name for name in ("chain_id", "validator_addr") if not getattr(homes.flags, name)]
    before = [f"Write {' and '.join(missing)} into the config.toml of every home."] if missing else []
    if new_key:
        shown = f"cmkms key show --home {shlex.quote(str(homes.path(homes.nodes[0])))}"
        before.append(f"Register the new key on the chain, in its genesis file or as a new validator:\n{shown}")
    elif homes.key is None and not replicas_make_key:
        before.append(
            "Copy the same priv_validator_key.json (mode 0600) into priv/ of every home, because they have no key yet."
        )
    chain = shlex.quote(homes.flags.chain_id) if homes.flags.chain_id else "CHAIN"

    def begin(home: str) -> str:
        if replicas_make_key:
            made = "The replicas make the key when all are connected, and sign at once. Register the key on the chain:"
            return f"{made}\n{command_for_home(home, 'key show')}"
        if new_key:
            once = "Confirm on one replica that the key is new. Signing then starts:"
            return f"{once}\n{command_for_home(home, f'cluster begin {chain} --never-signed')}"
        command = command_for_home(home, f"cluster begin {chain}")
        return begin_step(command if homes.flags.rpc else f"{command} {FROM_STATE}")

    print_next(homes, before, begin)


def wait(
    chain: ChainName = None,
    seconds: Timeout = 60,
    every: Annotated[
        bool, flag("--all", "Also wait until every replica is connected and ready, and a node is served.")
    ] = False,
    home: HomeDir = None,
    http_addr: StatusAddr = None,
) -> None:
    """Wait until the cluster can sign. For scripts, such as rolling restarts.

    It asks the replica of this home. Exit code 0: it can sign. 1: it cannot, and the message shows why.
    """

    def able_to_sign() -> NodeStatus:
        status = ask_status(home, http_addr).only(chain)
        more = status.missing() + status.unserved() if every else []
        if obstacles := status.obstacles() + _newer_states(home, status) + more:
            raise NotYetError("; ".join(obstacles))
        return status

    status = wait_for(seconds, able_to_sign)
    print_can_sign(status)
    for what in status.left_to_do():
        typer.echo(printable(what), err=True)


def handover(
    to: Annotated[str | None, argument("[ID]", "The new leader. Default: the best replica.")] = None,
    home: HomeDir = None,
) -> None:
    """Make another replica the leader. Run this on any replica."""
    before = ask_status(home).leader_id
    ReplicaClient(home).call(HandOver(to=to))
    asked_at = time.monotonic()

    def with_new_leader() -> NodeStatus:
        nonlocal asked_at
        status = ask_status(home)
        if status.leader_id == before and time.monotonic() > asked_at + _HANDOVER_SECONDS / 5:
            asked_at = time.monotonic()  # A request is lost if it meets an election.
            with suppress(OperatorError, UnavailableError):
                ReplicaClient(home).call(HandOver(to=to))
        is_done = status.leader_id == to if to else status.leader_id not in {"", before}
        if not is_done:
            raise NotYetError("there is no new leader yet")
        return status

    status = wait_for(_HANDOVER_SECONDS, with_new_leader)
    typer.echo(can_sign_sentence(status))


def _newer_states(home: str | None, status: NodeStatus) -> list[str]:
    """Return which state files in this home are newer than the guards. The guards would sign those heights again."""
    try:
        config = load_config(Flags(home=home), os.environ)
    except (ConfigError, OSError):
        # The settings may be flags of `cmkms start`, or the home may be on another machine or belong to another user.
        return []
    newer: list[str] = []
    for chain in status.chains:
        if chain.chain_id not in config.chain_ids:
            continue
        key = stored_key_in_use(config, chain.chain_id)
        guard, path = chain.guard, key.state_file
        try:
            state = state_at(path, key.id, partial(signed_by, b64decode(chain.pub_key.value)))
        except OperatorError as error:
            newer.append(f"{error}. Start no node before")
            continue
        if state is not None and state.hrs > HRS(guard.height, guard.round, Step(guard.step)):
            why = f"the guard of {chain.chain_id} does not know {state.hrs.words} yet"
            newer.append(f"{path}: {why}. Start no node before")
    return newer


for _command in (init, begin, add, renew_guard, remove, handover, wait, birth, change, history, lower):
    app.command()(_command)
app.command("replace")(renew_guard)
