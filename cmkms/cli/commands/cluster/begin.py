"""`cmkms cluster begin`: activates a cluster above the last height that its key signed.

Only the operator of a key activates it. State files and nodes can raise the height at which signing starts.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from shlex import quote
from typing import Annotated, Final, TypeVar

import typer
from msgspec import Struct
from msgspec.structs import replace

from cmkms.cli.commands.cluster.starting_point import (
    NOW,
    UNATTENDED_SECONDS,
    Doubt,
    StartingPoint,
    find,
    last_signature,
    missing_request,
    other_signer,
    parse_above,
    starting_at,
)
from cmkms.cli.migration.sources import find_chains
from cmkms.cli.options import HomeDir, Timeout, argument, flag
from cmkms.cli.replica_client import ON_A_SECOND_REPLICA, ReplicaClient, open_skipped
from cmkms.cli.tables import aligned, most_common, short_address
from cmkms.cli.terminal import EXIT_FAILED, confirm_by_chain_id, printable
from cmkms.cli.terminal import confirm as ask_operator
from cmkms.cli.waiting import NotYetError, wait_for
from cmkms.config.ids import key_named
from cmkms.config.load import load_running_config
from cmkms.config.model import ChainConfig
from cmkms.config.value_sources import Flags
from cmkms.core.errors import ConfigError, OperatorError, UnavailableError
from cmkms.core.files import write_durably
from cmkms.core.guard.initial_watermark import InitialWatermark
from cmkms.core.votes.hrs import MAX_ROUND, Step
from cmkms.core.votes.names import KeyId, chain_of, signs_for
from cmkms.keys.state_file import SignState, render_state
from cmkms.keys.types import address_of
from cmkms.monitoring.status import group_by_text, name_some, summarise_troubles
from cmkms.nodes.rpc.client import NodeRpc
from cmkms.nodes.rpc.endpoint import RpcError
from cmkms.nodes.witness import Witness
from cmkms.replica.control.compat import ChainSummary, configured_chains
from cmkms.replica.control.replies import (
    KeyHistory,
)
from cmkms.replica.control.requests import (
    Activate,
    GetKeyHistory,
    ReclaimKey,
)

_ABSENT_HINT: Final = (
    "start it. If it does not serve the chain, run `cmkms chain add` there. To activate the cluster without it, add "
    "--without ID, and --above now or --from its state. If the others sign already, run `cmkms cluster add LINE` there"
)
_NODE_RPC_PORT: Final = 26657
"""CometBFT's default."""
_NODE_RPC_SECONDS: Final = 1.0
ASKING_SECONDS: Final = 10.0
"""A node that has a signer sends it a request within this time: it waits 5 s for an answer, and then asks again."""


class _Options(Struct, frozen=True):
    """What the operator typed."""

    source: list[str]
    above: str | None
    never_signed: bool
    without: list[str]
    chain_waits: bool
    home: str | None
    yes: bool
    confirm: str | None

    @property
    def is_unattended(self) -> bool:
        return self.yes and self.confirm is None


def begin(
    chain: Annotated[str | None, argument("[CHAIN]", "Chain id. Default: every chain that is not active.")] = None,
    source: Annotated[
        list[str] | None, flag("--from PATH", "The old signer's state file or home. Repeat for several.")
    ] = None,
    above: Annotated[
        str | None, flag("--above HEIGHT", "Sign only above this height. `now`: above the height of the node.")
    ] = None,
    never_signed: Annotated[
        bool, flag("--never-signed", "The key is new, and has never signed anything, anywhere.")
    ] = False,
    without: Annotated[
        list[str] | None, flag("--without ID", "Start without this replica. It joins later, by `cluster change`.")
    ] = None,
    chain_waits: Annotated[
        bool, flag("--chain-waits", "The chain needs this validator: sign the height that the node asks for.")
    ] = False,
    home: HomeDir = None,
    yes: Annotated[bool, flag("--yes", "Skip the question: every old signer is stopped permanently.")] = False,
    confirm: Annotated[
        str | None, flag("--confirm CHAIN", "Repeat the chain id to start in spite of a warning.")
    ] = None,
    seconds: Timeout = 60,
) -> None:
    """Activate a new cluster. Run it once, on any replica, while all run and every old signer is stopped.

    The replicas ask the nodes in the setting `rpc` what the key has signed, so no other option is needed. On an active
    cluster it changes nothing, unless --from has a later signature: then another signer has used the key in between,
    and the cluster continues above that.

    Without `rpc`, enter the last height that the key signed by --from, --above or --never-signed. The first height is
    then skipped, because the old signer may have signed it. If the chain halts without your validator, that height is
    signed after you typed the chain id. If the command cannot see that at the node, add --chain-waits. --above now
    leaves about 20 blocks unsigned.

    Several chains are activated together, after one question. Name a chain to activate it in spite of a warning.
    """
    above = above and above.strip().lower()
    given = _Options(source or [], above, never_signed, without or [], chain_waits, home, yes, confirm)
    _check(given)
    replica = ReplicaClient(home, chain)
    chains = wait_for(seconds, lambda: PendingChains(replica, seconds, ASKING_SECONDS))
    if chains.active and len(chains.addresses) > 1:
        since = "If another signer has used the key of one since, name that chain"
        typer.echo(f"{chains.active} of {len(chains.addresses)} chains are active already. {since}")
    if not chains.is_single:
        _check_for_many(given, chains.ready)
    chains.wait(partial(_require_replicas, without=given.without))
    if chains.is_single:
        (history,) = chains.histories.values()
        if history.is_active:
            _resume_active_chain(ReplicaClient(home, history.key_id), history, given, seconds)
            return
    if given.above != NOW:
        chains.each(partial(_starting_point, given))  # A wrong file is reported before anybody waits for a node.
    require_request = partial(_require_request, given, time.monotonic() + ASKING_SECONDS)
    chains.wait(require_request)
    points = chains.each(partial(_starting_point, given))
    _warn_about_rpc(chains.histories[chain] for chain in chains.ready)
    if chains.is_single:
        (history,) = chains.histories.values()
        _show(history, points[history.key_id], given.without)
        _confirm_doubts(history.key_id, points[history.key_id], given)
    else:
        _leave_out_doubtful(chains, points, given)
        _show_all(chains, points)
    left_out = dict(chains.troubles)
    if chains.ready:
        _confirm_stopped(chains, points, given)
        _activate(replica, chains, points, given, require_request)
    for line in summarise_troubles((name, why) for name, why in chains.troubles.items() if name not in left_out):
        typer.echo(printable(line), err=True)
    if chains.troubles:
        raise typer.Exit(EXIT_FAILED)


def _check(given: _Options) -> None:
    """Refuse options that do not fit together, before anybody waits."""
    if sum((bool(given.source), given.above is not None, given.never_signed)) > 1:
        raise OperatorError("--from, --above and --never-signed: expected one of them, or none")
    if given.above is not None:
        parse_above(given.above, 0)
    elif given.without and not given.source:
        raise OperatorError(
            f"--without {given.without[0]}: that replica may know of a later signature than the others. Add --from "
            f"with its state, or --above"
        )


def _check_for_many(given: _Options, names: list[KeyId]) -> None:
    """Refuse options that fit one chain only. Raises OperatorError."""
    loose = given.source and any(chain.id is None for chain in find_chains(map(Path, given.source)))
    options = {
        "--from": "this file does not name its chain" if loose else "",
        f"--above {given.above}": "" if given.above in {None, NOW} else "each chain has another height",
        "--chain-waits": "each chain needs its id" if given.chain_waits else "",
        "--confirm": "each chain needs its id" if given.confirm else "",
    }
    for option, why in options.items():
        if why:
            raise OperatorError(f"{option}: {why}. Name one chain: {', '.join(names)}")


# ------------------------------------------------------------------------------------------- what the command waits for


def _require_replicas(history: KeyHistory, without: list[str]) -> None:
    """Raise NotYetError while replicas are missing, or guards refuse to start."""
    if history.is_active:
        return
    if history.peer_list_error:
        raise OperatorError(history.peer_list_error)
    if unknown := sorted(set(without) - set(history.members)):
        raise OperatorError(f"--without {unknown[0]}: no such replica; there are {', '.join(history.members)}")
    if present := [member for member in without if member not in history.absent]:
        raise OperatorError(f"--without {present[0]}: that replica is online. Leave the option out")
    absent = [f"{one} is {why}" for one, why in history.absent.items() if one not in without]
    hint = [_ABSENT_HINT] if absent else []
    if reasons := absent + hint + [f"{member}: {why}" for member, why in history.guard_errors.items()]:
        raise NotYetError("; ".join(reasons))


def _require_request(given: _Options, deadline: float, history: KeyHistory) -> None:
    """Raise NotYetError while a node is expected to show the height of the chain with a request."""
    if (
        given.above == NOW
        and given.is_unattended
        and history.is_requesting
        and history.request_age > UNATTENDED_SECONDS
    ):
        raise NotYetError(
            f"the node has waited for over {UNATTENDED_SECONDS:.0f} s, and another signer may have signed more. "
            f"Restart the node now, and this command continues. If every other signer was stopped before, add "
            f"--confirm {quote(history.chain_id)}"
        )
    is_late, is_there = time.monotonic() >= deadline, history.node_count or history.foreign_node
    # Replicas report once a second which nodes they serve, so `elsewhere` may be older than the request.
    if history.is_requesting and (is_late or not history.foreign_node):
        return
    needs_it = given.chain_waits or given.above == NOW
    if needs_it or (not is_late and (is_there or _may_halt(given, history))):
        raise NotYetError(other_signer(history) or missing_request(history))


def _may_halt(given: _Options, history: KeyHistory) -> bool:
    """Whether the chain needs this validator, and no sentry shows its next height. Then the node's request decides."""
    chain = None if given.never_signed else _chain_config(given.home, history.key_id)
    return chain is not None and _is_needed(chain, history) and not _sentries_are_there(chain, history)


# ------------------------------------------------------------------------------------------------- where signing starts


def _starting_point(given: _Options, history: KeyHistory) -> StartingPoint:
    """Find where signing starts, with a doubt if the chain waits for a height that would be skipped.

    Raises OperatorError if the chain would halt.
    """
    point = find(history, given.source, given.above, never_signed=given.never_signed, unattended=given.is_unattended)
    hrs, asked = point.initial.hrs, history.requested_height
    is_open = asked == hrs.height and hrs.step < Step.PRECOMMIT
    if given.chain_waits or given.never_signed or not history.is_requesting or is_open:
        return point
    chain = _chain_config(given.home, history.key_id)
    if chain is None or not _is_needed(chain, history):
        return point
    halts = f"The chain makes no block without this validator, and waits for it at height {asked}"
    if asked > hrs.height:
        if _sentries_are_there(chain, history):
            return point  # They show the guards that nothing was signed there.
        why = f"{halts}, so signing starts there. If another signer has signed there, the validator double-signs"
        others = {doubt: text for doubt, text in point.doubts.items() if doubt is not Doubt.TOO_LOW}
        return replace(point, doubts={**others, Doubt.NEEDED: why})
    if hrs.round == MAX_ROUND:
        raise OperatorError(
            f"{halts}, so it would halt. If no signer has signed anything there, give --above {asked - 1}"
        )
    raise OperatorError(
        f"{halts}, where the old signer has signed already, and only that signer can repeat it. Stop the replicas, "
        f"start the old signer until the next block, stop it, and run this again"
    )


def _chain_config(home: str | None, key_id: KeyId) -> ChainConfig | None:
    """Return the settings of a chain; None if they came from flags of `cmkms start`."""
    with suppress(ConfigError):
        chains = load_running_config(Flags(home=home), os.environ).chains
        return next((chain for chain in chains if chain.id == key_id), None)
    return None


def _is_needed(chain: ChainConfig, history: KeyHistory) -> bool:
    """Ask the RPC of a node whether the other validators have too little power for a block."""
    hosts = dict.fromkeys(addr.host or "localhost" for addr in chain.validator_addrs)
    usual = [f"http://{f'[{host}]' if ':' in host else host}:{_NODE_RPC_PORT}" for host in hosts]
    for node in map(NodeRpc, chain.rpc or usual):
        with suppress(RpcError):
            if signs_for(history.key_id, node.status(_NODE_RPC_SECONDS).node_info.network):
                powers = node.powers(_NODE_RPC_SECONDS)
                return 3 * powers.get(address_of(bytes.fromhex(history.pub_key)), 0) >= sum(powers.values())
    return False


def _sentries_are_there(chain: ChainConfig, history: KeyHistory) -> bool:
    """Whether `rpc` has sentries, and all show the votes of the requested height. The validator's own node is none."""
    address = address_of(bytes.fromhex(history.pub_key))
    height = max(history.requested_height, history.latest_block + 1)
    answers = [[*Witness(NodeRpc(url), history.key_id, address).show(height)] for url in chain.rpc]
    sentries = [observed for observed in answers if not (observed and observed[-1].is_own)]
    return bool(sentries) and all(len(observed) > 1 and observed[-1].newest == height - 1 for observed in sentries)


# -------------------------------------------------------------------------------------------- what the operator decides


def _warn_about_rpc(histories: Iterable[KeyHistory]) -> None:
    """Name the nodes in `rpc` that fail, because the first vote may wait for them."""
    problems = ((history.chain_id, f"rpc: {problem}") for history in histories for problem in history.rpc_problems)
    for line in summarise_troubles(problems):
        typer.echo(printable(f"warning: {line}"), err=True)


def _show(history: KeyHistory, point: StartingPoint, without: list[str]) -> None:
    typer.echo(f"chain      {history.key_id}")
    for member in history.members:
        state = history.states.get(member)
        knows = "no state in its home" if state is None else f"knows of {state.hrs.words}"
        typer.echo(f"{member:10} {'left out' if member in without else knows}")
    height = history.requested_height
    typer.echo(f"node       {f'asks for height {height}' if height else 'has not asked yet'}")
    hrs = point.initial.hrs
    typer.echo(f"begins     {f'after {hrs.words}' if hrs.height else 'as a key that has never signed'}")


def _show_all(chains: PendingChains, points: Mapping[KeyId, StartingPoint]) -> None:
    """Print a row for each chain, those that are left out first, and below them why."""
    rows = [
        (
            chain,
            short_address(chains.addresses[chain]),
            _last_known(chains.histories.get(chain), points.get(chain)),
            "left out" if chain in chains.troubles else _first_height(points[chain]),
        )
        for chain in [*chains.troubles, *chains.ready]
    ]
    if rows:
        typer.echo("\n".join(aligned(("chain", "validator", "last known", "signs from"), rows)))
    for line in summarise_troubles(chains.troubles.items()):
        typer.echo(printable(line), err=True)


def _last_known(history: KeyHistory | None, point: StartingPoint | None) -> str:
    """Return what a state file or the chain shows of the last signature, whichever counts."""
    if point is not None and (hrs := point.initial.hrs).step is not Step.NONE and hrs.round != MAX_ROUND:
        return hrs.words
    if history is None or not (history.requested_height or history.latest_block):
        return "no request yet" if history else ""
    return (
        f"height {history.requested_height} asked"
        if history.is_requesting
        else f"block {max(history.latest_block, history.requested_height - 1)}"
    )


def _first_height(point: StartingPoint) -> str:
    hrs = point.initial.hrs
    return str(max(1, hrs.height + (hrs.step is Step.PRECOMMIT)))


def _confirm_doubts(key_id: KeyId, point: StartingPoint, given: _Options) -> None:
    if not (doubts := _open_doubts(point, given)):
        return
    why = ". ".join(point.doubts[doubt] for doubt in doubts)
    if given.is_unattended:
        raise OperatorError(f"{why}. To begin all the same, give --confirm {quote(chain_of(key_id))}, too")
    typer.echo(printable(why), err=True)
    confirm_by_chain_id(key_id, given.confirm, "begin all the same")


def _leave_out_doubtful(chains: PendingChains, points: Mapping[KeyId, StartingPoint], given: _Options) -> None:
    for key_id, point in points.items():
        if doubts := ", ".join(doubt.value for doubt in _open_doubts(point, given)):
            command = f"`cmkms cluster begin {quote(chain_of(key_id))}`"
            chains.troubles[key_id] = f"{doubts}. {command} shows more, and begins it"


def _open_doubts(point: StartingPoint, given: _Options) -> list[Doubt]:
    """Return the doubts that the question to the operator does not settle (`_confirm_stopped`)."""
    return [doubt for doubt in point.doubts if given.yes or doubt is not Doubt.OLD]


def _confirm_stopped(chains: PendingChains, points: Mapping[KeyId, StartingPoint], given: _Options) -> None:
    """Return only if the operator confirms that no other signer uses any of the keys."""
    old, when = [chain for chain in chains.ready if Doubt.OLD in points[chain].doubts], ""
    if old and not given.yes:
        # If all signers were stopped before the oldest request, they were stopped before the others, too.
        oldest = max(old, key=lambda chain: chains.histories[chain].request_age)
        typer.echo(f"{oldest}: {points[oldest].doubts[Doubt.OLD]}", err=True)
        when = " before that"
    keys = "this key" if chains.is_single else "one of these keys"
    ask_operator(f"Was every signer that has used {keys} stopped{when}, and will none start again?", yes=given.yes)


def _activate(
    replica: ReplicaClient,
    chains: PendingChains,
    shown: Mapping[KeyId, StartingPoint],
    given: _Options,
    require_request: Callable[[KeyHistory], None],
) -> None:
    """Activate each chain, above what was signed since the operator was asked, and wait until all are active."""
    raised: dict[str, str] = {}

    def activate(history: KeyHistory) -> None:
        require_request(history)
        chain, point = history.key_id, _starting_point(given, history)
        before = shown[chain]
        if new := [doubt.value for doubt in point.doubts if doubt not in before.doubts and doubt is not Doubt.OLD]:
            raise OperatorError(f"{', '.join(new)}, since you answered. Run the command again")
        if point.initial != before.initial:
            raised[chain] = f"more was signed since you answered. Signing starts after {point.initial.hrs.words}"
        initial = starting_at(history.requested_height) if Doubt.NEEDED in point.doubts else point.initial
        if given.chain_waits:
            initial = _requested_height(history, point, given.confirm)
        members = [member for member in history.members if member not in given.without]
        replica.call(Activate(chain=chain, initial=initial, members=members))

    chains.wait(activate)
    for line in summarise_troubles(raised.items(), total=len(chains.histories)):
        typer.echo(printable(line))
    chains.wait(_require_active)
    signing = ((", ".join(chains.histories[chain].signers), chain) for chain in chains.ready)
    for members, names in group_by_text(signing).items():
        typer.echo(f"done: {members} can sign for {name_some(names)}")


def _require_active(history: KeyHistory) -> None:
    if history.waiting_for or not history.is_active:
        raise NotYetError(history.waiting_for or "its guards are not ready yet")


def _requested_height(history: KeyHistory, point: StartingPoint, confirm: str | None) -> InitialWatermark:
    """Return the start of the height that the node asks for, if the operator confirms that nobody has signed there."""
    if not history.is_requesting or history.requested_height <= point.height:
        raise OperatorError(f"--chain-waits: no node waits for a height above {point.height}. Start the node first")
    what = f"sign height {history.requested_height}: no other signer has signed anything there"
    confirm_by_chain_id(history.key_id, confirm, what)
    return starting_at(history.requested_height)


# ------------------------------------------------------------------------------------------- a chain that is active


def _resume_active_chain(replica: ReplicaClient, history: KeyHistory, given: _Options, seconds: float) -> None:
    """Raise the guards if another signer has used the key since, and sign a skipped height if nobody has signed it."""
    if history.is_exported:
        history = _reclaim_key(replica, history, seconds, given.confirm)
    state = None
    if given.source:
        history, state = _read_state(replica, history, given.source)
    chain, last, above = history.chain_id, history.highest_vote, given.above
    if above is not None and above != NOW and parse_above(above, 0) > last:
        raise OperatorError(
            f"chain {chain} is active already, after {last.words}, and --above does not raise that. If another signer "
            f"has used the key since, give its state with --from"
        )
    if state is None or state.hrs <= last:
        if history.skipped_height and above is None:
            _warn_about_rpc([history])
            typer.echo(f"chain {chain} is active already. Continue only if the chain waits for this key", err=True)
            open_skipped(replica, history.key_id, history.skipped_height, given.confirm)
        else:
            typer.echo(f"chain {chain} is active already, after {last.words}: nothing was changed")
        return
    since = f"these replicas have signed {last.words}, and another signer has signed {state.hrs.words}"
    if state.signature is None:
        raise OperatorError(
            f"{since}. No signature in the file proves that. Start no node yet: on every replica, one after the "
            f"other, stop it, run `cmkms state import {quote(chain)} {quote(given.source[0])}`, and start it again"
        )
    if history.requested_height > state.hrs.height + 1:
        raise OperatorError(
            f"{since}. But the chain has a signature of this key at height {history.requested_height - 1}, so "
            f"this state is too old. Start no node yet: copy the state again, now that the other signer is stopped"
        )
    typer.echo(since)
    # The replica finds the file, raises its guard, and informs the others.
    file, signed = Path(history.state_file), state.hrs
    write_durably(file, render_state(state))

    def imported() -> KeyHistory:
        now = _ask_history(replica, history.key_id, exact=True)
        if file.exists() or now.highest_vote < signed:
            raise NotYetError(now.waiting_for or "not all guards know of it")
        return now

    history = wait_for(seconds, imported, "Start no node before")
    typer.echo(f"done: {', '.join(history.signers)} continue from there")


def _read_state(replica: ReplicaClient, in_use: KeyHistory, source: list[str]) -> tuple[KeyHistory, SignState]:
    """Read the other signer's state, and find the key that signed it: that signer may have completed a rotation."""
    try:
        return in_use, last_signature(in_use, source).state
    except OperatorError:
        for key in replica.served_keys()[1:]:
            with suppress(OperatorError):
                history = _ask_history(replica, key.id, exact=True)
                return history, last_signature(history, source).state
        raise


def _reclaim_key(replica: ReplicaClient, history: KeyHistory, seconds: float, confirm: str | None) -> KeyHistory:
    """Sign again after the state was exported, or after this replica saw others that sign with the key."""
    typer.echo("this key has gone to another signer, or other replicas sign with it", err=True)
    confirm_by_chain_id(
        history.key_id, confirm, "sign here again: each other signer is stopped, and will never start again"
    )
    needs_second_replica = replica.call(ReclaimKey()).needs_second_replica

    def reclaimed() -> KeyHistory:
        now = _ask_history(replica, history.key_id)
        if now.is_exported:
            raise NotYetError(ON_A_SECOND_REPLICA if needs_second_replica else "some replicas do not know it yet")
        return now

    history = wait_for(seconds, reclaimed)
    typer.echo(f"{', '.join(history.signers)} sign again, but not the first height that the node asks for")
    return history


# ----------------------------------------------------------------------------------------------- the chains to activate


_Found = TypeVar("_Found")


def _ask_history(replica: ReplicaClient, chain: str, *, exact: bool = False) -> KeyHistory:
    """Ask about the key in use on a chain or, if `exact`, about the key with this id."""
    return replica.call(GetKeyHistory(chain=chain, is_exact=exact))


class PendingChains:
    """The chain that was named, or all that are not active. One in trouble delays no other.

    `histories`: what the replica knows of each; `troubles`: why some are left out; `active`: how many need no
    activation. The trouble of a single chain is raised instead.
    """

    def __init__(self, replica: ReplicaClient, seconds: float, patience: float) -> None:
        """Each wait takes `seconds` at most. After `patience` seconds, chains that are ready wait for no other.

        Raises UnavailableError while the replica does not run.
        """
        self._replica, self._seconds, self._patience = replica, seconds, patience
        named = None if replica.chain is None else (ChainSummary(replica.chain),)
        configured = named or configured_chains(replica)
        self.addresses: Final[dict[KeyId, str]] = {}
        self.is_single = len(configured) == 1
        self.histories: dict[KeyId, KeyHistory] = {}
        self.troubles: Final[dict[KeyId, str]] = {}
        for chain in configured:
            try:
                history = _ask_history(self._replica, chain.chain_id)
            except OperatorError as error:
                # The replica does not serve it, such as for a mistake in its settings. The status shows why.
                key_id = key_named(chain.chain_id)
                self._leave_out(key_id, OperatorError(chain.waiting_for or str(error)))
                self.addresses[key_id] = chain.address
            else:
                # The replica answers with the name of the key, which may have a suffix that the status omits.
                self.histories[history.key_id], self.addresses[history.key_id] = history, chain.address
        self.active = sum(history.is_active for history in self.histories.values())
        if not self.is_single:
            self.histories = {chain: history for chain, history in self.histories.items() if not history.is_active}
            self.is_single = len(self.histories) == 1 and not self.troubles

    @property
    def ready(self) -> list[KeyId]:
        return [chain for chain in self.histories if chain not in self.troubles]

    def each(self, do: Callable[[KeyHistory], _Found]) -> dict[KeyId, _Found]:
        """Do this for every chain that is ready. A chain for which it is refused is left out."""
        found: dict[KeyId, _Found] = {}
        for chain in self.ready:
            try:
                found[chain] = do(self.histories[chain])
            except OperatorError as error:
                self._leave_out(chain, error)
        return found

    def wait(self, require: Callable[[KeyHistory], None]) -> None:
        """Poll each chain until `require` stops raising NotYetError. A chain that takes too long is left out."""
        deadline, waiting = time.monotonic() + self._patience, self.ready
        reasons: dict[KeyId, str] = {}

        def poll() -> None:
            is_late = time.monotonic() >= deadline
            for chain in tuple(waiting):
                try:
                    self.histories[chain] = _ask_history(self._replica, chain)
                    require(self.histories[chain])
                except NotYetError as wait:
                    reasons[chain] = str(wait)
                    continue
                except OperatorError as error:
                    self._leave_out(chain, error)
                waiting.remove(chain)
                reasons.pop(chain, None)
            # Chains that are ready wait only so long for the others.
            if waiting and not (is_late and len(waiting) < len(self.ready)):
                raise NotYetError(most_common(reasons))

        try:
            wait_for(self._seconds, poll)
        except UnavailableError:
            if self.is_single or not reasons:
                raise
        self.troubles.update({chain: reasons.get(chain, "") for chain in waiting})

    def _leave_out(self, key_id: KeyId, why: OperatorError) -> None:
        if self.is_single:
            raise why
        self.troubles[key_id] = str(why)
