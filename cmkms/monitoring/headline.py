"""Build the cluster's headline and its replica and chain tables, for the status page and `cmkms status`.

With several chains, the headline counts them and shows each shared problem only once.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from enum import StrEnum
from operator import attrgetter
from typing import Final, Literal

from msgspec import Struct
from msgspec.structs import replace

from cmkms.common.reports import Stage
from cmkms.core.votes.hrs import NEVER
from cmkms.monitoring.health import Code
from cmkms.monitoring.miss_causes import CAUSES, code_of
from cmkms.monitoring.missed_blocks import Missing
from cmkms.monitoring.status import (
    ChainStatus,
    Inclusion,
    NodeStatus,
    PeerStatus,
    Tone,
    describe_guard,
    group_by_text,
    name_some,
    summarize_problems,
)
from cmkms.monitoring.times import duration, short_duration, to_minute, unix
from cmkms.problems.signing import NotListed, Removed, TurnedAway

_TRANSIENT_STATES: Final = frozenset({"unborn", "bound", "moved", "missing", "unverified"})
"""Guard states that need no repair. "missing" means that the replica does not sign for a chain, or not yet."""
_WITHOUT_REMEDY: Final = frozenset(
    {"", Code.NO_ANSWER, Code.NO_LEADER, Code.LEADER_CUT_OFF, Code.KEY_FAILS, Code.NODE_HANGS}
)
"""Codes whose advice adds nothing to that for the cause of the missed blocks."""


class Outcome(StrEnum):
    """The opening words of a headline, from worst to best."""

    DANGER = "Danger"
    TOMBSTONED = "Tombstoned"
    JAILED = "Jailed"
    MISSING_BLOCKS = "Missing blocks"
    CANNOT_SIGN = "Cannot sign"
    NODE_GAVE_UP = "Node gave up"
    CONFIRMATION_NEEDED = "Confirmation needed"
    NO_NODE = "No node is connected"
    UNCONFIRMED = "Votes unconfirmed"
    CAN_SIGN = "Can sign"


_TONES: Final[tuple[Tone, ...]] = ("bad", "doubt", "good")
_COUNTS: Final[Mapping[Outcome, str]] = {
    Outcome.CANNOT_SIGN: "for any of {1} chains",
    Outcome.NO_NODE: "for any of {1} chains",
    Outcome.CAN_SIGN: "for {} of {} chains",
}


class Headline(Struct, frozen=True):
    """A summary of whether the cluster can sign, its fault tolerance and all of its problems."""

    tone: Tone
    verdict: Outcome
    prospects: str
    lines: tuple[str, ...]
    since: str = ""
    """When the current state began, as an RFC 3339 timestamp. Empty if unknown."""
    codes: Mapping[str, str] = {}
    """The `Code` of each problem, mapped to the affected chains or to an empty string if it affects all."""
    count: str = ""
    """With several chains, a count such as "for 23 of 24 chains"."""
    evidence: str = ""
    """The block that justifies a green headline, or the reason that there is none if that is not a problem."""

    @property
    def code(self) -> str | None:
        """The `Code` of the most serious problem."""
        return next(iter(self.codes), None)


def headline(status: NodeStatus) -> Headline:
    if not status.chains:
        summary = Headline("bad", Outcome.CANNOT_SIGN, "", tuple(status.obstacles()))
    elif len(status.chains) == 1:
        summary = _chain_headline(status, status.chains[0])
    else:
        summary = _many_chains_headline(status)
    left = [
        chain.chain_id
        for chain in status.chains
        if (members := chain.roster.members if chain.roster else chain.guard.members) and status.id not in members
    ]
    if first := status.troubles + ((str(Removed(status.id, name_some(left))),) if left else ()):
        # Local problems come first, unless there is a danger of double-signing or blocks are being missed.
        is_urgent = summary.verdict in {Outcome.DANGER, Outcome.MISSING_BLOCKS}
        lines = summary.lines + first if is_urgent else first + summary.lines
        codes = summary.codes if is_urgent or not status.troubles else {Code.THIS_MACHINE: ""}
        summary = replace(summary, tone=_at_best_doubtful(summary), lines=lines, codes=codes)
    if status.advice:
        summary = replace(summary, tone=_at_best_doubtful(summary), lines=(*summary.lines, status.advice))
    if not status.maintenance:
        return summary
    until = f"maintenance until {to_minute(status.maintenance)} UTC"
    return replace(summary, lines=(*summary.lines, until))


def _at_best_doubtful(summary: Headline) -> Tone:
    return "doubt" if summary.tone == "good" else summary.tone


def _rank(summary: Headline) -> tuple[int, int, bool]:
    return [*Outcome].index(summary.verdict), _TONES.index(summary.tone), summary.code == Code.NO_SPARE


def _many_chains_headline(status: NodeStatus) -> Headline:
    """Return the headline for several chains, which counts them and names those with problems."""
    all_headlines = chain_summaries(status)
    by_chain = {chain.chain_id: summary for chain, summary in all_headlines}
    worst = next(iter(by_chain.values()))
    able = [chain for chain in status.chains if by_chain[chain.chain_id].verdict == Outcome.CAN_SIGN]
    verdict = worst.verdict if worst.verdict == Outcome.DANGER or not able else Outcome.CAN_SIGN
    verdicts = {summary.verdict for summary in by_chain.values()}
    if verdict != Outcome.DANGER and Outcome.MISSING_BLOCKS in verdicts:
        verdict = Outcome.MISSING_BLOCKS
    elif Outcome.UNCONFIRMED in verdicts and verdict not in {Outcome.DANGER, Outcome.TOMBSTONED, Outcome.JAILED}:
        verdict = Outcome.UNCONFIRMED
    troubles = [(chain.chain_id, line) for chain, summary in all_headlines for line in _own_lines(chain, summary)]
    total = len(by_chain)
    codes = group_by_text((code, chain_id) for chain_id, summary in by_chain.items() for code in summary.codes)
    prospects = "" if verdict in {Outcome.MISSING_BLOCKS, Outcome.UNCONFIRMED} else worst.prospects
    if verdict == Outcome.CAN_SIGN:
        weakest = min(able, key=lambda chain: chain.spare or 0)
        alike = [chain.chain_id for chain in able if chain.spare == weakest.spare]
        whose = f" for {name_some(alike)}" if not weakest.spare and len(alike) < len(able) else ""
        prospects = replace(weakest, next=NEVER).prospects + whose
    return Headline(
        min((summary.tone for summary in by_chain.values()), key=_TONES.index),
        verdict,
        prospects,
        tuple(summarize_problems(troubles, total)),
        max(summary.since for summary in by_chain.values() if summary.verdict == verdict)
        if worst.verdict == verdict
        else "",
        {code: "" if len(chains) == total else name_some(chains) for code, chains in codes.items()},
        _COUNTS.get(verdict, "on {} of {} chains").format(
            sum(summary.verdict == verdict for summary in by_chain.values()), total
        ),
        _many_chains_evidence(able),
    )


def _many_chains_evidence(chains: list[ChainStatus]) -> str:
    known = {chain.chain_id: chain.inclusion for chain in chains if chain.inclusion}
    blocks = name_some([f"block {one.height} of {name}" for name, one in known.items() if one.state == "included"])
    unchecked = name_some([name for name, one in known.items() if one.state == "unchecked"])
    parts = (blocks and f"precommits found in {blocks}", unchecked and f"inclusion is not checked for {unchecked}")
    standby = (f"{name} is {one.text}" for name, one in known.items() if one.state == "standby")
    return "; ".join(filter(None, (*parts, *standby)))


def _own_lines(chain: ChainStatus, summary: Headline) -> tuple[str, ...]:
    lines = tuple(line.removeprefix(f"{chain.chain_id}: ") for line in summary.lines)
    if summary.verdict == Outcome.MISSING_BLOCKS:
        return (f"missed {summary.prospects}: {lines[0]}", *lines[1:])
    if summary.verdict != Outcome.NO_NODE:
        return lines
    # Keep replica problems on separate lines, so that they merge with the same problems on chains that have a node.
    why = "; ".join(line for line in lines if line not in chain.lacking)
    return (": ".join(filter(None, ("no node is connected", why))), *chain.lacking)


def chain_summaries(status: NodeStatus) -> list[tuple[ChainStatus, Headline]]:
    found = [(chain, _chain_headline(status, chain)) for chain in status.chains]
    return sorted(found, key=lambda one: _rank(one[1]))


def _chain_headline(status: NodeStatus, chain: ChainStatus) -> Headline:
    name, codes = chain.chain_id, {chain.code: ""} if chain.code else {}
    unable = () if chain.can_sign else (f"{name}: {chain.waiting_for}",)
    alarms = (f"{name}: {chain.alarm}",) if chain.alarm else ()
    notices = tuple(f"{name}: {why}" for why in (chain.notice, *chain.warnings.values(), *chain.rpc_lines) if why)
    if chain.jail == "Tombstoned":
        # Advice on resuming signing would be pointless, but another signer may still endanger other chains.
        codes = {Code.TOMBSTONED: ""} | (codes if chain.is_danger else {})
        return Headline("bad", Outcome.TOMBSTONED, "", notices + alarms, "", codes)
    if chain.is_danger:
        more = tuple(dict.fromkeys((*alarms, *unable, *chain.lacking, *notices)))
        return Headline("bad", Outcome.DANGER, "this validator may double-sign", more, chain.since, codes)
    if chain.jail:
        return _jailed_headline(status, chain, (*notices, *alarms, *(unable or chain.lacking)))
    is_turned_away = not chain.can_sign and bool(status.peers) and all(peer.turns_away for peer in status.peers)
    if chain.missing is not None and not is_turned_away:
        return _missing_headline(chain, chain.missing, (*alarms, *(unable or chain.lacking), *notices))
    if is_turned_away:
        peers = tuple(peer.id for peer in status.peers)
        rejected = NotListed(peers) if chain.guard.state == "unborn" else TurnedAway(peers)
        return Headline("bad", Outcome.CANNOT_SIGN, "", (str(rejected), *unable), chain.since, {rejected.code: ""})
    if not chain.can_sign:
        # The other replicas may be signing without this one.
        reached = sum(not part.away for part in chain.parts)
        sees = f"as far as {status.id} can tell: it can reach {reached} of {len(chain.parts)} replicas"
        is_cut_off = bool(chain.parts) and len(chain.parts) - reached >= chain.needed
        prospects = sees if is_cut_off else ""
        return Headline("bad", Outcome.CANNOT_SIGN, prospects, unable + notices, chain.since, codes)
    missing = (
        f"{status.id} is not connected to {peer.id}, although {peer.reported_by} is: {peer.detail}"
        for peer in status.peers
        if peer.reported_by
    )
    lines: tuple[str, ...] = (*chain.lacking, *notices, *missing)
    if alarms:
        return Headline("bad", Outcome.CAN_SIGN, chain.prospects, alarms + lines, chain.since, codes)
    if status.served(chain):
        summary = _signing_headline(chain, lines + chain.foreign_nodes, codes | dict.fromkeys(chain.warnings, ""))
    else:
        ready = "the replicas are ready, but no node is sending requests"
        code = Code.OTHER_CHAIN if chain.foreign_nodes else Code.NO_NODE
        summary = Headline("bad", Outcome.NO_NODE, ready, chain.node_lines + lines, "", {code: ""})
    return _task_headline(chain, summary) if chain.operator_task else summary


def _task_headline(chain: ChainStatus, summary: Headline) -> Headline:
    """Put the operator's task first in a headline that would otherwise say that the replicas are ready."""
    lines = tuple(dict.fromkeys((f"{chain.chain_id}: {chain.operator_task}", *summary.lines)))
    if Code.NODE_GAVE_UP in chain.warnings:
        return Headline("bad", Outcome.NODE_GAVE_UP, "so nothing is being signed", lines, "", {Code.NODE_GAVE_UP: ""})
    codes: dict[str, str] = {Code.CONFIRMATION_NEEDED: ""}
    return Headline(_at_best_doubtful(summary), Outcome.CONFIRMATION_NEEDED, "before the next vote", lines, "", codes)


def _signing_headline(chain: ChainStatus, lines: tuple[str, ...], codes: dict[str, str]) -> Headline:
    """Return the headline of a cluster that can sign for a connected node. Only this one can be green."""
    known = chain.inclusion or Inclusion("unchecked", "inclusion is not checked by this replica's release")
    if known.code:
        lines, codes = (f"{chain.chain_id}: {known.text}", *lines), {known.code: ""} | codes
    if chain.is_unconfirmed:
        ready = "although the replicas can sign"
        return Headline("bad" if known.is_overdue else "doubt", Outcome.UNCONFIRMED, ready, lines, "", codes)
    is_good = known.state in {"included", "standby"} and not lines and (len(chain.parts) <= 1 or chain.spare)
    summary = Headline("good" if is_good else "doubt", Outcome.CAN_SIGN, chain.prospects, lines, chain.since, codes)
    return summary if known.code else replace(summary, evidence=known.text)


def _missing_headline(chain: ChainStatus, missing: Missing, lines: tuple[str, ...]) -> Headline:
    """Return the headline of a validator that is missing blocks. The cause comes first, and then what else is wrong."""
    cause = f"{chain.chain_id}: {missing.why}"
    known = (missing.detail, chain.waiting_for if chain.cause == code_of(missing.cause) else "")
    others = [line for line in lines if not any(text and line.endswith(text) for text in known)]
    if Stage.CONNECTION in CAUSES[missing.cause].stages:
        others += chain.node_lines
    codes = {code_of(missing.cause): ""}
    if not chain.can_sign and chain.code not in _WITHOUT_REMEDY:
        # These have a command that ends the outage, whereas the advice for the cause is general.
        codes = ({} if CAUSES[missing.cause].is_general else codes) | {chain.code: ""}
    shown = tuple(dict.fromkeys((cause, *others)))
    return Headline("bad", Outcome.MISSING_BLOCKS, missing.extent(chain.on_chain), shown, missing.since, codes)


def _jailed_headline(status: NodeStatus, chain: ChainStatus, lines: tuple[str, ...]) -> Headline:
    """Return a jailed validator's headline. The cause must be fixed before unjailing, so its advice comes first."""
    prospects, cause = "the replicas are ready to sign", chain.code
    if not chain.can_sign:
        prospects = "and the replicas cannot sign"
    elif not status.served(chain):
        prospects, cause = "and no node is connected", Code.NO_NODE
    return Headline("bad", Outcome.JAILED, prospects, tuple(dict.fromkeys(lines)), "", {cause: "", Code.JAILED: ""})


# --------------------------------------------------------------------------------------------------------------- chains


class ChainRow(Struct, frozen=True):
    """A row of the chain table. `state` is "signs", "standby", or the problem with its `Code`."""

    id: str
    tone: Tone
    state: str
    height: str
    ago: str
    nodes: str
    missed: str


def chain_rows(status: NodeStatus, now: float) -> list[ChainRow]:
    """Return a row for every chain, worst first. `now` is the Unix time."""
    return [_chain_row(chain, summary, now) for chain, summary in chain_summaries(status)]


def _chain_row(chain: ChainStatus, summary: Headline, now: float) -> ChainRow:
    signed_at, on_chain = unix(chain.signed_at), chain.on_chain
    missed = f"{chain.heights_missed}/{chain.heights_counted}" if chain.heights_missed else ""
    if on_chain is not None and on_chain.missed:
        missed = ", ".join(filter(None, (f"{on_chain.missed}/{on_chain.window}", on_chain.describe_age(now))))
    able = "standby" if chain.is_on_standby else "signs"
    state = {Outcome.CAN_SIGN: able, Outcome.NO_NODE: "NO NODE"}.get(summary.verdict, summary.verdict.upper())
    code = "" if summary.code in {Code.NO_NODE, summary.verdict.lower().replace(" ", "-")} else summary.code
    if summary.verdict == Outcome.MISSING_BLOCKS and chain.missing is not None:
        code = chain.missing.cause
    return ChainRow(
        chain.chain_id,
        summary.tone,
        f"{state}, {code}" if code else state,
        str(chain.last_signed.height) if chain.last_signed else "nothing",
        "" if signed_at is None else f"{duration(max(0.0, now - signed_at))} ago",
        "?" if chain.served is None else str(chain.served),
        missed,
    )


# ------------------------------------------------------------------------------------------------------------- replicas


class Row(Struct, frozen=True):
    """A row of the replica table.

    Attributes:
        tone: Empty if the guard is ready.
        reported_by: The peer that supplied this row, if this replica has no direct connection.
    """

    id: str
    is_leader: bool
    guard: str
    tone: Literal["", "soft", "bad"]
    node: str
    notes: tuple[str, ...] = ()
    reported_by: str = ""
    round_trip: str = ""


def table(status: NodeStatus) -> tuple[Row, ...]:
    """Return a row for every replica in the cluster, sorted by ID."""
    isolated = {part.replica for chain in status.chains for part in chain.parts if part.node}
    shown = "\n".join(headline(status).lines)
    return tuple(
        _row(status, replica, shown, reaches_node=replica.id not in isolated)
        for replica in sorted(status.replicas, key=attrgetter("id"))
    )


def _row(status: NodeStatus, replica: PeerStatus, shown: str, *, reaches_node: bool) -> Row:
    is_leader = replica.id == status.leader_id and bool(status.peers)
    if not replica.connected and not replica.reported_by:
        seen = replica.last_seen_seconds
        since = "never seen" if seen is None else f"last seen {duration(seen)} ago"
        return Row(replica.id, is_leader, f"NOT CONNECTED, {since}", "bad", "", tuple(filter(None, [replica.detail])))
    # A guard that needs no proof is normally verified by the next vote, so mention that only if the chain is suffering.
    suspect = {one.chain_id for one in status.chains if one.missing or not one.can_sign or one.needs_proof(replica.id)}
    states = [
        "unverified" if guard.may_have_lost_votes and guard.chain_id in suspect else guard.state
        for guard in replica.guards
    ]
    states += ["missing"] * (len(status.chains) - len(states)) if states else []
    troubles = {*states} - {"armed"}
    reasons = group_by_text((guard.reason, guard.chain_id) for guard in replica.guards if guard.reason not in shown)
    notes = [f"guard for {name_some(chains)}: {reason}" for reason, chains in reasons.items()]
    if is_leader and status.handover:
        notes.append(f"took over {status.handover}")
    if replica.release not in {"", status.version}:
        notes.append(f"runs cmkms {replica.release}, while {status.id} runs {status.version}; upgrade the older one")
    if replica.connected and replica.detail:
        notes.append(replica.detail)
    if replica.reported_by:
        notes.append(f"* reported by {replica.reported_by}")
    return Row(
        replica.id,
        is_leader,
        _describe_guards(states)
        + (f" at {height}" if len(states) == 1 and (height := _height(status, replica)) else ""),
        "bad" if troubles - _TRANSIENT_STATES else "soft" if troubles else "",
        _describe_nodes(status, replica) if reaches_node else "cannot reach a node",
        tuple(notes),
        replica.reported_by,
        "" if replica.round_trip_seconds is None else short_duration(replica.round_trip_seconds),
    )


def _height(status: NodeStatus, replica: PeerStatus) -> int:
    """Return the height of a replica's only guard. An active one may hold a later vote that was never signed."""
    guard = replica.guards[0]
    signed = (chain.signed_height for chain in status.chains if chain.chain_id == guard.chain_id)
    return min(guard.height, next(signed, guard.height)) if guard.state == "armed" else guard.height


def _describe_guards(states: list[str]) -> str:
    counts = Counter("ready" if state == "armed" else describe_guard(state) for state in states)
    return ", ".join(f"{count} {text}" if len(counts) > 1 else text for text, count in counts.most_common())


def _describe_nodes(status: NodeStatus, replica: PeerStatus) -> str:
    """Describe how many nodes a replica serves. A relay connects to all replicas, but prefers one of them."""
    preferred = {link.relay for chain in status.chains for link in chain.connections if link.relay}
    if not preferred or not replica.nodes:
        return _serves(replica.nodes)
    is_known = any(other.id in preferred for other in status.replicas)
    return f"{_serves(replica.nodes)} through a relay" if replica.id in preferred or not is_known else _serves(0)


def _serves(nodes: int) -> str:
    return f"serves {nodes} node{'s' if nodes > 1 else ''}" if nodes else "standby"
