"""`cmkms cluster activate`: start signing above the last height that the key has signed (the cutover).

Activation requires an operator, unless the cluster has just generated the key. State files and nodes can only raise the
height at which signing starts. `cutover.py` takes over if the home remembers its old signer, and `resume.py` if the
chain is already active.
"""

import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from shlex import quote
from typing import Annotated, Final

import typer

from cmkms.cli.commands.cluster.activation_options import ActivationOptions
from cmkms.cli.commands.cluster.cutover import run_pending_cutover
from cmkms.cli.commands.cluster.pending_chains import PendingChains, chains_to_activate
from cmkms.cli.commands.cluster.resume import resume_active_chain
from cmkms.cli.commands.cluster.starting_point import (
    ASKING_SECONDS,
    StartingPoint,
    confirm_warnings,
    find,
    halts_chain,
    missing_request,
    other_signer,
    parse_above,
)
from cmkms.cli.commands.cluster.verdicts import held_chains, print_verdicts
from cmkms.cli.deadline import Deadline, NotYetError
from cmkms.cli.migration.sources import find_chains
from cmkms.cli.open_chains import saved_config
from cmkms.cli.options import HomeDir, argument, duration_flag, flag
from cmkms.cli.replica_client import ReplicaClient
from cmkms.cli.terminal import EXIT_FAILED, printable
from cmkms.cli.terminal import confirm as ask_operator
from cmkms.config.model import ChainConfig
from cmkms.core.errors import OperatorError
from cmkms.core.guard.initial_watermark import BEFORE_FIRST_BLOCK
from cmkms.core.votes.names import KeyId, chain_of
from cmkms.keys.types import address_of
from cmkms.monitoring.summaries import group_by_text, name_some, summarize_problems
from cmkms.nodes.rpc.chain_snapshot import ChainSnapshot
from cmkms.nodes.rpc.endpoint import RpcError
from cmkms.nodes.rpc.node_rpc import DEFAULT_PORT
from cmkms.nodes.rpc.schedule import INACTIVE_SECONDS
from cmkms.problems.host import NoBlockSource
from cmkms.replica.control.replies import (
    KeyHistory,
)
from cmkms.replica.control.requests import (
    Activate,
)

_SECONDS: Final = 60.0
_CUTOVER_SECONDS: Final = 3600.0
"""A guided cutover waits for the operator, and for a node that may take many minutes to restart."""
_ABSENT_HINT: Final = (
    "start it, or run `cmkms chain add` there if it does not serve this chain. To activate without it, add --without "
    "ID together with --above HEIGHT or --from STATE. If the other replicas are already active, run `cmkms cluster add "
    "LINE` there"
)
_NO_NODE: Final = "no node is connected, so nothing has been signed yet. Start the node, and check `cmkms status`"
_NODE_RPC_SECONDS: Final = 1.0
_RPC_RETRY_SECONDS: Final = INACTIVE_SECONDS + _NODE_RPC_SECONDS
"""How long the replica takes to notice that an RPC endpoint has recovered."""


def activate(
    chain: Annotated[str | None, argument("[CHAIN]", "Chain ID. Default: every inactive chain.")] = None,
    source: Annotated[
        list[str] | None, flag("--from PATH", "The previous signer's state file or home directory. Repeatable.")
    ] = None,
    above: Annotated[str | None, flag("--above HEIGHT", "Sign only above this height.")] = None,
    never_signed: Annotated[
        bool, flag("--never-signed", "Declare that the key has never signed on this chain.")
    ] = False,
    without: Annotated[
        list[str] | None,
        flag("--without ID", "Activate without this replica, which can join later with `cmkms cluster change`."),
    ] = None,
    home: HomeDir = None,
    yes: Annotated[
        bool, flag("--yes", "Confirm without prompting that every other signer is permanently stopped.")
    ] = False,
    confirm: Annotated[
        str | None, flag("--confirm CHAIN", "Proceed despite a warning, by repeating the chain ID.")
    ] = None,
    seconds: Annotated[
        float | None,
        duration_flag("--timeout", "Time limit, not counting prompts. Default: 60s, or 1h for a guided cutover."),
    ] = None,
) -> None:
    """Activate a new cluster so that it starts signing.

    In a home from `cmkms init --from`, this leads through the cutover while the old signer is still running, and
    returns when a block has a vote by cmkms. If it is interrupted, run it again.

    Otherwise, run this once, on any replica, when all replicas are running and every previous signer has been stopped.
    If `rpc` is configured, the replicas look up what the key has signed and no options are needed. Otherwise, specify
    the last signed height with --from, --above or --never-signed.

    The previous signer may have voted on the current block, so the guards wait for a new one. If the chain cannot
    advance without this validator, or neither `rpc` nor a relay shows its blocks, pass that signer's final state with
    --from. Without that file, the guards wait until you run `cmkms chain allow-height`.

    On an active cluster, this command resumes signing after an export or after another signer was detected, and says
    which hold it is about to lift. If --from contains a later signature from another signer, the cluster continues
    above it.

    Several chains can be activated together with one confirmation. To activate a chain despite a warning, name it
    explicitly.
    """
    bound = None if above is None else parse_above(above)
    options = ActivationOptions(source or [], bound, never_signed, without or [], home, yes, confirm)
    _reject_conflicting_options(options)
    if run_pending_cutover(chain, options, Deadline(_CUTOVER_SECONDS if seconds is None else seconds)):
        return

    deadline = Deadline(_SECONDS if seconds is None else seconds)
    replica = ReplicaClient(home, chain)
    chains = deadline.wait_for(
        lambda: PendingChains(replica, chains_to_activate(home, chain), deadline, ASKING_SECONDS)
    )
    if chains.active_count and chains.count > 1:
        advice = "If another signer has used one of their keys since, name that chain explicitly"
        typer.echo(f"{chains.active_count} of {chains.count} chains are already active. {advice}")
    if not chains.is_single:
        _reject_single_chain_options(options, chains.ready)

    chains.poll_unless_satisfied(partial(_require_replicas, without=options.without))
    if chains.is_single:
        (history,) = chains.histories.values()
        if history.is_active:
            resume_active_chain(ReplicaClient(home, history.key_id), history, options, deadline)
            return

    # Work out where each chain starts, from `rpc`, the options and the node's request.
    rpc_deadline = time.monotonic() + min(_RPC_RETRY_SECONDS, deadline.remaining / 2)
    chains.poll_unless_satisfied(partial(_require_rpc, options, rpc_deadline))
    chains.apply_to_ready(partial(_starting_point, options))  # Report a bad state file before waiting for a node.
    require_request = partial(_require_request, time.monotonic() + ASKING_SECONDS)
    chains.poll_until(require_request)
    points = chains.apply_to_ready(partial(_starting_point, options))

    # Show the plan, and have the operator confirm it.
    histories = [chains.histories[chain] for chain in chains.ready]
    # The first vote may have to wait for a failing RPC endpoint.
    _warn((history.chain_id, f"rpc: {problem}") for history in histories for problem in history.rpc_problems)
    _warn((history.chain_id, str(NoBlockSource())) for history in histories if history.lacks_block_source)
    if not chains.is_single:
        _skip_chains_with_warnings(chains, points)
    for key_id in chains.ready:
        _print_plan(chains.histories[key_id], points[key_id], options.without)
        confirm_warnings(key_id, points[key_id], options)
    _warn(chains.problems.items(), "skipped")
    already_reported = dict(chains.problems)
    if chains.ready:
        keys = "this key" if chains.is_single else "these keys"
        ask_operator(f"Have you permanently stopped every other signer for {keys}?", yes=options.yes)
        _activate(replica, chains, points, options, require_request)
        chains.poll_until(_require_active)
        _print_activated(chains, home)

    _warn(((name, reason) for name, reason in chains.problems.items() if name not in already_reported), "failed")
    if chains.problems:
        raise typer.Exit(EXIT_FAILED)


def _reject_conflicting_options(options: ActivationOptions) -> None:
    """Reject conflicting options before any waiting starts."""
    starting_options = [bool(options.source), options.above is not None, options.never_signed]
    if starting_options.count(True) > 1:
        raise OperatorError("--from, --above and --never-signed are mutually exclusive")
    if options.without and options.above is None and not options.source:
        raise OperatorError(
            f"--without {options.without[0]}: that replica may know of a later signature than the others; pass its "
            "state with --from, or use --above"
        )


def _reject_single_chain_options(options: ActivationOptions, names: list[KeyId]) -> None:
    """Raise OperatorError if an option that applies to a single chain is used with several."""
    advice = f"Specify one chain: {', '.join(names)}"
    if options.source and any(chain.id is None for chain in find_chains(map(Path, options.source))):
        raise OperatorError(f"--from: this file does not identify its chain. {advice}")
    if options.above is not None:
        raise OperatorError(f"--above {options.above.height}: each chain is at a different height. {advice}")
    if options.confirm:
        raise OperatorError(f"--confirm: each chain must be confirmed separately. {advice}")


# ------------------------------------------------------------------------------------------- preconditions


def _require_replicas(history: KeyHistory, without: list[str]) -> None:
    """Raise NotYetError while any replica is missing or any guard cannot be activated."""
    if history.is_active:
        return
    if history.peer_list_error:
        raise OperatorError(history.peer_list_error)
    if unknown := sorted(set(without) - set(history.members)):
        raise OperatorError(f"--without {unknown[0]}: no such replica; the replicas are {', '.join(history.members)}")
    if present := [member for member in without if member not in history.absent]:
        raise OperatorError(f"--without {present[0]}: that replica is online; omit this option")
    reasons = [f"{member} is {state}" for member, state in history.absent.items() if member not in without]
    if reasons:
        reasons.append(_ABSENT_HINT)
    reasons += [f"{member}: {error}" for member, error in history.guard_errors.items()]
    if reasons:
        raise NotYetError("; ".join(reasons))


def _require_rpc(options: ActivationOptions, deadline: float, history: KeyHistory) -> None:
    """Raise NotYetError until `deadline` if `rpc` is failing, because it may have recovered since the last poll."""
    if options.names_starting_point:
        return  # The starting point does not depend on `rpc`.
    is_failing = history.has_rpc and not history.rpc_responds
    if is_failing and time.monotonic() < deadline:
        raise NotYetError("waiting for an endpoint in `rpc` to respond")


def _require_request(deadline: float, history: KeyHistory) -> None:
    """Raise NotYetError while we still expect a node's request to reveal the chain's height.

    `deadline` does not apply if the node may be retrying.
    """
    can_wait = time.monotonic() < deadline or history.may_be_retrying
    is_request_due = history.node_count > 0 and not history.is_requesting
    if can_wait and (is_request_due or history.foreign_node):
        raise NotYetError(other_signer(history) or missing_request(history))


# ------------------------------------------------------------------------------------------------- starting height


def _starting_point(options: ActivationOptions, history: KeyHistory) -> StartingPoint:
    """Determine where signing starts. Raises OperatorError if that would block a vote that the chain is waiting for."""
    point = find(history, options.source, options.above, never_signed=options.never_signed)
    error = halts_chain(history, point)
    if error is not None and _chain_needs_validator(options.home, history):
        raise error
    return point


def _chain_config(home: str | None, key_id: KeyId) -> ChainConfig | None:
    """Return a chain's settings, or None if they were passed as flags to `cmkms start`."""
    config = saved_config(home)
    if config is None:
        return None
    return next((chain for chain in config.chains if chain.id == key_id), None)


def _chain_needs_validator(home: str | None, history: KeyHistory) -> bool:
    """Return True if a node shows that the chain would halt without this validator's voting power."""
    chain = _chain_config(home, history.key_id)
    if chain is None:
        return False
    # Without `rpc`, try the default RPC port on each node's host.
    hosts = dict.fromkeys(addr.host or "localhost" for addr in chain.validator_addrs)
    url_hosts = [f"[{host}]" if ":" in host else host for host in hosts]
    default_urls = [f"http://{host}:{DEFAULT_PORT}" for host in url_hosts]
    address = address_of(bytes.fromhex(history.pub_key))
    for url in chain.rpc or default_urls:
        with suppress(RpcError):
            return ChainSnapshot(url, _NODE_RPC_SECONDS).for_key(history.key_id).needs(address)
    return False


# -------------------------------------------------------------------------------------------- operator confirmation


def _warn(problems: Iterable[tuple[str, str]], label: str = "warning") -> None:
    """Print each problem once, with the chains that have it."""
    for line in summarize_problems(problems):
        typer.echo(printable(f"{label}: {line}"), err=True)


def _print_plan(history: KeyHistory, point: StartingPoint, without: list[str]) -> None:
    typer.echo(f"chain      {history.key_id}, validator {address_of(bytes.fromhex(history.pub_key))}")
    for member in history.members:
        typer.echo(f"{member:10} {'excluded' if member in without else _describe_state_file(history, member)}")
    height = history.requested_height
    request = f"requesting height {height}" if height else "no request yet"
    typer.echo(f"node       {request}")
    hrs = point.initial.hrs
    if hrs.height:
        typer.echo(f"starts     after {hrs.words}")
    elif point.initial == BEFORE_FIRST_BLOCK:
        typer.echo("starts     after the first block. For a new key, pass --never-signed instead")
    else:
        typer.echo("starts     as a new key that has never signed")
    if 0 < height < hrs.height:
        typer.echo(f"skips      {hrs.height - height + 1:,} blocks")


def _describe_state_file(history: KeyHistory, member: str) -> str:
    if (state := history.states.get(member)) is not None:
        return f"last known: {state.hrs.words}"
    return "state file at height 0" if member in history.unused_states else "no state file"


def _skip_chains_with_warnings(chains: PendingChains, points: Mapping[KeyId, StartingPoint]) -> None:
    for key_id, point in points.items():
        if warnings := ", ".join(warning.value for warning in point.warnings):
            command = f"`cmkms cluster activate {quote(chain_of(key_id))}`"
            chains.problems[key_id] = f"{warnings}. Run {command} to see the details and activate it"


def _activate(
    replica: ReplicaClient,
    chains: PendingChains,
    confirmed_points: Mapping[KeyId, StartingPoint],
    options: ActivationOptions,
    require_request: Callable[[KeyHistory], None],
) -> None:
    """Activate each chain above anything signed since the prompt."""

    def request_activation(history: KeyHistory) -> None:
        """Recompute the starting point, which may have moved since the prompt, and send it to the replica."""
        require_request(history)
        chain = history.key_id
        point = _starting_point(options, history)
        confirmed = confirmed_points[chain]
        if new := [warning.value for warning in point.warnings if warning not in confirmed.warnings]:
            raise OperatorError(f"the situation changed after you confirmed: {', '.join(new)}. Run the command again")
        if point.initial != confirmed.initial:
            start = point.initial.hrs.words
            typer.echo(printable(f"{chain}: more votes were signed after you confirmed; signing starts after {start}"))
        members = [member for member in history.members if member not in options.without]
        replica.call(Activate(chain=chain, initial=point.initial, members=members))

    chains.poll_until(request_activation, "activating")


def _print_activated(chains: PendingChains, home: str | None) -> None:
    """Say which members can now sign for which chains, and what any of those chains is still waiting for."""
    histories = [chains.histories[chain] for chain in chains.ready]
    held = held_chains(home, {history.chain_id for history in histories})
    signing = [history for history in histories if history.chain_id not in held]
    for members, names in group_by_text((", ".join(history.signers), history.key_id) for history in signing).items():
        typer.echo(f"done: {members} can sign for {name_some(names)}")
    if held:
        typer.echo(printable(f"done: activated {name_some([*held])}"))
    print_verdicts(held)
    _warn((history.key_id, _NO_NODE) for history in signing if not history.chain_node_count)


def _require_active(history: KeyHistory) -> None:
    """Raise NotYetError until the key can sign, or lacks only a confirmation or its chain's first block."""
    if not history.is_active:
        raise NotYetError(history.waiting_for or "its guards are not ready yet")
    has_no_blocks = history.rpc_responds and not history.latest_block
    awaits_first_block = history.skipped_height > 0 and has_no_blocks
    if history.waiting_for and not history.awaits_confirmation and not awaits_first_block:
        raise NotYetError(history.waiting_for)
