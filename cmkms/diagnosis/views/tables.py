"""Build the tables below the verdict, for the status page and `cmkms status`. They state facts, and give no remedy."""

import re
from collections import Counter
from collections.abc import Iterator
from enum import IntEnum
from operator import attrgetter
from typing import Final, Literal, NamedTuple

from msgspec import Struct

from cmkms.common.reports import KeyState
from cmkms.diagnosis.summary import worst_first
from cmkms.monitoring.chain_status import ChainStatus, GuardState
from cmkms.monitoring.status import NodeStatus, PeerGuardStatus, PeerStatus, describe_guard
from cmkms.monitoring.timeline import describe_stages
from cmkms.monitoring.times import duration, short_duration, unix
from cmkms.monitoring.verdict import Outcome, Severity
from cmkms.problems.keys import KeyMissing
from cmkms.replica.filters.ruling import Action

_TRANSIENT_STATES: Final = frozenset(
    {GuardState.NOT_ACTIVATED, GuardState.ACTIVATING, GuardState.CHANGING_MEMBERSHIP, "missing", "unverified"}
)
"""Guard states that need no repair. "missing" means that the replica does not sign for a chain, or not yet."""


def without_node_ids(text: str) -> str:
    return re.sub(r"(?<=://)\w{40,}@", "", text)


class Priority(IntEnum):
    """How readily a line is left out if the screen is full."""

    DETAIL, LOW, NORMAL, HIGH, ESSENTIAL = range(5)


class Detail(NamedTuple):
    """A row of one chain's table. A row without a label continues the previous one."""

    label: str
    text: str
    priority: Priority = Priority.DETAIL
    tone: Literal["", "doubt"] = ""


def chain_details(chain: ChainStatus, now: float) -> Iterator[Detail]:
    """Yield the details of one chain. `now` is the Unix time."""
    shares = f", key in shares ({chain.needed} of {len(chain.participants)})" if chain.in_shares else ""
    yield Detail("chain", f"{chain.chain_id}, validator {chain.address or 'unknown'}{shares}", Priority.ESSENTIAL)
    kept = [key for key in chain.keys if key.state is not KeyState.DELETED]
    if len(kept) > 1:
        yield Detail("keys", ", ".join(f"{key.address or 'a new key'} {key.state}" for key in kept), Priority.NORMAL)
    if chain.rotation and chain.verdict.code != KeyMissing.code:  # The verdict already shows a missing key.
        yield Detail("rotation", chain.rotation, Priority.NORMAL)
    vote = f"{last.height}/{last.round} {last.kind}" if (last := chain.last_signed) else "nothing"
    yield Detail("last signed", ", ".join(filter(None, (vote, _age(chain, now)))), Priority.HIGH)
    if (check := chain.guard.verification) and check.outcome in {Action.WAIT, Action.SKIP}:
        action = "holding" if check.outcome == Action.WAIT else "skipping"
        yield Detail("unverified", f"{action} height {check.height}: {check.reason} ({check.rule})", Priority.LOW)
    for index, text in enumerate(_nodes(chain)):
        yield Detail("nodes" if index == 0 else "", text, Priority.NORMAL)
    yield from _on_chain(chain, now)
    if chain.timeline:
        yield Detail("latency", describe_stages(chain.timeline))
    if (roster := chain.roster) is not None:
        yield Detail(
            "members", f"{', '.join(roster.members)}; quorum {roster.together}, membership version {roster.number}"
        )


def _nodes(chain: ChainStatus) -> Iterator[str]:
    for node in chain.nodes:
        served = "served" if node.served_by else "not served"
        if len(chain.distinct_nodes) > 1:
            served += ", voting" if node.is_voting else ", not voting"
        yield f"{node.address}: {served}, {node.activity}"
    if chain.node_advice:
        yield chain.node_advice


def _on_chain(chain: ChainStatus, now: float) -> Iterator[Detail]:
    if (report := chain.on_chain) is not None and report.is_current:
        signature = f"last signature at {report.signed}" if report.signed else "no recent signature"
        yield Detail(
            "on chain", ", ".join(filter(None, (f"at height {report.height}", signature, report.describe_age(now))))
        )
        if text := report.incomplete or report.describe_missed():
            yield Detail("slashing", text, Priority.LOW, "doubt" if report.incomplete or report.is_jail_near else "")
    does_chain_count_misses = report is not None and report.window
    if chain.heights_missed and not does_chain_count_misses:
        yield Detail("missed", f"{chain.heights_missed} of the last {chain.heights_counted} heights", Priority.LOW)


def _age(chain: ChainStatus, now: float) -> str:
    return "" if (signed_at := unix(chain.signed_at)) is None else f"{duration(max(0.0, now - signed_at))} ago"


# --------------------------------------------------------------------------------------------------------------- chains


class ChainRow(Struct, frozen=True):
    """A row of the chain table. `state` is "signs", "standby", or the problem with its code."""

    id: str
    tone: Severity
    state: str
    height: str
    ago: str
    nodes: str
    missed: str


def chain_rows(status: NodeStatus, now: float) -> Iterator[ChainRow]:
    """Return a row for every chain, worst first, each built on demand. `now` is the Unix time."""
    return (_chain_row(chain, now) for chain in worst_first(status))


def _chain_state(chain: ChainStatus) -> str:
    verdict = chain.verdict
    match verdict.outcome:
        case Outcome.CAN_SIGN if chain.is_on_standby:
            state = "standby"
        case Outcome.CAN_SIGN:
            state = "signs with shares" if chain.in_shares else "signs"
        case Outcome.NO_NODE:
            state = "NO NODE"
        case outcome:
            state = outcome.words.upper()
    repeats_state = verdict.code == state.lower().replace(" ", "-")
    if not verdict.code or repeats_state:
        return state
    return f"{state}, {verdict.code.removeprefix('missed-')}"


def _chain_row(chain: ChainStatus, now: float) -> ChainRow:
    missed = f"{chain.heights_missed}/{chain.heights_counted}" if chain.heights_missed else ""
    if (on_chain := chain.on_chain) is not None and on_chain.missed:
        missed = f"{on_chain.missed}/{on_chain.window}"
    return ChainRow(
        chain.chain_id,
        chain.verdict.tone,
        _chain_state(chain),
        str(chain.last_signed.height) if chain.last_signed else "nothing",
        _age(chain, now),
        str(len({node.id or node.address for node in chain.nodes if node.served_by})),
        missed,
    )


# ------------------------------------------------------------------------------------------------------------- replicas


class Row(Struct, frozen=True):
    """A row of the replica table. `tone` is empty if the guard is ready."""

    id: str
    is_leader: bool
    guard: str
    tone: Literal["", "soft", "bad"]
    node: str
    notes: tuple[str, ...] = ()
    round_trip: str = ""


def replica_rows(status: NodeStatus) -> tuple[Row, ...]:
    """Return a row for every replica in the cluster, sorted by ID."""
    isolated = {member.replica for chain in status.chains for member in chain.participants if member.node}
    return tuple(
        _row(status, replica, reaches_node=replica.id not in isolated)
        for replica in sorted(status.replicas, key=attrgetter("id"))
    )


def _row(status: NodeStatus, replica: PeerStatus, *, reaches_node: bool) -> Row:
    is_leader = replica.id == status.leader_id and bool(status.peers)
    if not replica.connected and not replica.reported_by:
        absent_seconds = replica.last_seen_seconds
        state = (
            "NOT CONNECTED, never seen" if absent_seconds is None else f"NOT CONNECTED for {duration(absent_seconds)}"
        )
        # Without their addresses, replicas that have the same problem share one note.
        why = replica.detail.replace(replica.address, "its address") if replica.address else replica.detail
        return Row(replica.id, is_leader, state, "bad", "", (why,) if why else ())
    states = _guard_states(status, replica)
    guard = _describe_guards(states)
    if len(states) == 1 and (height := _height(status, replica)):
        guard += f" at {height}"
    return Row(
        replica.id,
        is_leader,
        guard,
        tone=_tone(states),
        node=_describe_nodes(status, replica) if reaches_node else "cannot reach a node",
        notes=tuple(_notes(status, replica, is_leader=is_leader)),
        round_trip="" if replica.round_trip_seconds is None else short_duration(replica.round_trip_seconds),
    )


def _tone(states: list[str]) -> Literal["", "soft", "bad"]:
    unready = {*states} - {GuardState.ACTIVE}
    if unready - _TRANSIENT_STATES:
        return "bad"
    return "soft" if unready else ""


def _notes(status: NodeStatus, replica: PeerStatus, *, is_leader: bool) -> Iterator[str]:
    if is_leader and status.handover:
        yield f"took over {status.handover}"
    if replica.connected and replica.detail:
        yield replica.detail
    if replica.release not in {"", status.version}:
        yield f"runs cmkms {replica.release}, while {status.id} runs {status.version}"
    if replica.reported_by:
        yield f"reported by {replica.reported_by}"


def _guard_states(status: NodeStatus, replica: PeerStatus) -> list[str]:
    """Return the state of a replica's guard for each chain, or nothing if it has yet to report any."""
    if not replica.guards:
        return []
    chains: dict[str, ChainStatus] = {chain.chain_id: chain for chain in status.chains}
    states = [_guard_state(replica.id, guard, chains.get(guard.chain_id)) for guard in replica.guards]
    return states + ["missing"] * (len(status.chains) - len(states))


def _guard_state(replica: str, guard: PeerGuardStatus, chain: ChainStatus | None) -> str:
    if chain is None:
        return guard.state
    # A guard that needs no proof is normally verified by the next vote, so mention that only if the chain is suffering.
    is_suffering = chain.missing is not None or not chain.can_sign
    if guard.may_have_lost_votes and (is_suffering or chain.needs_proof(replica)):
        return "unverified"
    has_guard_problem = any(member.guard for member in chain.participants if member.replica == replica)
    return "not voting" if guard.state == GuardState.ACTIVE and has_guard_problem else guard.state


def _height(status: NodeStatus, replica: PeerStatus) -> int:
    """Return the height of a replica's only guard."""
    guard = replica.guards[0]
    chain = next((chain for chain in status.chains if chain.chain_id == guard.chain_id), None)
    if chain is None or guard.state != GuardState.ACTIVE:
        return guard.height
    return min(guard.height, chain.signed_height)  # An active guard may have accepted a vote that was never signed.


def _describe_guards(states: list[str]) -> str:
    counts = Counter("ready" if state == GuardState.ACTIVE else describe_guard(state) for state in states)
    return ", ".join(f"{count} {text}" if len(counts) > 1 else text for text, count in counts.most_common())


def _describe_nodes(status: NodeStatus, replica: PeerStatus) -> str:
    """Describe how many nodes a replica serves. A relay connects to all replicas, but prefers one of them."""
    preferred = {link.relay for chain in status.chains for link in chain.connections if link.relay}
    if not preferred or not replica.nodes:
        return _serves(replica.nodes)
    # The relay may list the replicas under names that are not their IDs.
    is_preference_known = any(other.id in preferred for other in status.replicas)
    if is_preference_known and replica.id not in preferred:
        return "standby"
    return f"{_serves(replica.nodes)} through a relay"


def _serves(node_count: int) -> str:
    return f"serves {node_count} node{'s' if node_count > 1 else ''}" if node_count else "standby"
