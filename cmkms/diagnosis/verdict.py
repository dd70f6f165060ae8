"""Reach each chain's verdict, and derive from it whether the chain can sign. Nothing else judges a chain's health."""

from collections.abc import Sequence
from typing import Final

from msgspec.structs import asdict, replace

from cmkms.diagnosis.case import Case
from cmkms.diagnosis.concerns import Concern
from cmkms.diagnosis.findings import Findings
from cmkms.diagnosis.outages import ISOLATING, NO_NODE, NO_RELAY, node_turned_away
from cmkms.diagnosis.ranking import rank
from cmkms.monitoring.chain_status import (
    AWAITED_VOTES,
    ChainStatus,
    GuardState,
    InclusionState,
    ReplicaHealth,
    RpcFailure,
)
from cmkms.monitoring.miss_causes import MissCause, code_of
from cmkms.monitoring.status import NodeStatus, ProblemStatus
from cmkms.monitoring.summaries import group_by_text, name_some
from cmkms.monitoring.verdict import Outcome, Severity, Verdict
from cmkms.problems import Problem, text_of
from cmkms.problems.inclusion import (
    AwaitsVote,
    BlockStuck,
    LeftBehind,
    MissesShared,
    NodeQuiet,
    VotesStopped,
)
from cmkms.problems.network import OldMembership
from cmkms.problems.signing import (
    ConfirmationNeeded,
    HeightSkipped,
    NodeGaveUp,
    NodeVotesNil,
    OthersSign,
    QuorumAwaitsBlock,
    TooFew,
)

_STUCK_VOTES: Final = frozenset({LeftBehind.code, *AWAITED_VOTES})
"""The reasons for an absent vote which show that one is due."""

_NODE_MISSES: Final = (
    MissCause.NODE_LINK,
    MissCause.NODE_SILENT,
    MissCause.NODE_LATE,
    MissCause.NOT_INCLUDED,
    MissCause.OTHER_CHAIN,
    MissCause.TOO_HIGH,
    MissCause.CONFLICT,
    MissCause.UNKNOWN,
)
_ABOUT_EVERY_NODE: Final = frozenset(
    {
        *map(code_of, _NODE_MISSES),
        NO_NODE,
        NO_RELAY,
        VotesStopped.code,
        NodeGaveUp.code,
        HeightSkipped.code,
        AwaitsVote.code,
        BlockStuck.code,
        LeftBehind.code,
        NodeQuiet.code,
        NodeVotesNil.code,
    }
)
"""The codes whose remedy concerns all of a validator's nodes, since any one could have prevented the problem.

Every other problem that concerns a node names it.
"""


def with_host_problems(replica: NodeStatus, host_problems: Sequence[Problem]) -> NodeStatus:
    troubles = tuple(map(str, host_problems))
    return replace(replica, troubles=troubles, problems=tuple(map(ProblemStatus.of, host_problems)))


def conclude_chain(replica: NodeStatus, host_problems: Sequence[Problem], found: Findings) -> ChainStatus:
    """Return a chain's status with its verdict. `replica` is the replica's status, which need not have any chains."""
    chain = _with_problems(found)
    tasks = replace(replica, chains=(chain,)).restricted_to({chain.chain_id}).guard_tasks()
    case = Case(
        **asdict(replace(found, chain=chain)),
        replica=replica,
        host_problems=host_problems,
        guard_tasks=tasks.get(chain.chain_id, ()),
        has_node=chain.served > 0,
    )
    return replace(chain, verdict=_verdict(case), can_sign=_can_sign(case))


def _with_problems(found: Findings) -> ChainStatus:
    """Return a chain's status with every problem in words, whatever its rank."""
    warnings = group_by_text((problem.code, str(problem)) for problem in (found.task, *found.warnings) if problem)
    return replace(
        found.chain,
        participants=tuple(map(ReplicaHealth.of, found.members)),
        notice=text_of(found.notice),
        key_notice=text_of(found.key_notice),
        rpc_failures=tuple(map(RpcFailure.of, found.sentries)),
        warnings={code: "; ".join(texts) for code, texts in warnings.items()},
    )


def _can_sign(case: Case) -> bool:
    """Return False if the key is in danger, or something is known to keep the votes from being signed.

    The readiness checks rest on this, and must not wait for the end of a halt. Whatever a halt can look like therefore
    does not count: a node that is merely absent or silent, and sentries that show nothing new.
    """
    if case.danger or case.obstacle or case.task or case.warned(OldMembership.code):
        return False
    if not case.has_node:
        return node_turned_away(case) is None
    is_chain_going_on = case.miss_cause not in {None, MissCause.NO_NODE} and case.is_unconfirmed
    return not (case.is_overdue and (is_chain_going_on or case.chain.inclusion.code in _STUCK_VOTES))


def _verdict(case: Case) -> Verdict:
    main, others = rank(case)
    verdict = replace(_headline(case, main.code if main else ""), is_danger=case.danger is not None)
    if main is None:
        return verdict
    advice = _advice(main, case.chain)
    return replace(
        verdict, code=main.code, reasons=tuple(main.reasons), advice=advice, command=main.command, others=others
    )


def _advice(main: Concern, chain: ChainStatus) -> str:
    """Return what to do, and name the nodes if that speaks of "the node" although there are several."""
    addresses = [*chain.distinct_nodes.values()]
    if main.code in _ABOUT_EVERY_NODE and len(addresses) > 1:
        return f"{main.advice} This applies to each of the validator's nodes: {name_some(addresses)}."
    return main.advice


# ------------------------------------------------------------------------------------------------------------ headlines


def _headline(case: Case, main_code: str) -> Verdict:
    """Say what is happening. That need not be the main problem: any outage can cause missed blocks or jail."""
    return _penalty(case) or _stopped_replicas(case, main_code) or _absent_votes(case) or _signing(case, main_code)


def _penalty(case: Case) -> Verdict | None:
    chain = case.chain
    if chain.jail == "Tombstoned":
        return Verdict(Outcome.TOMBSTONED)
    if case.danger:
        return Verdict(Outcome.DANGER, extent="this validator may double-sign")
    if chain.jail:
        readiness = "but the replicas are ready to sign" if case.has_node else "and no node is connected"
        return Verdict(Outcome.JAILED, extent="and the replicas cannot sign" if case.obstacle else readiness)
    if chain.missing:
        return Verdict(Outcome.MISSING_BLOCKS, extent=chain.missing.extent(chain.on_chain), since=chain.missing.since)
    return None


def _stopped_replicas(case: Case, main_code: str) -> Verdict | None:
    here = case.replica.id
    count = len(case.members)
    if case.warned(OldMembership.code):
        return Verdict(Outcome.CUT_OFF, extent=f"so {here} is not signing")
    if case.obstacle is None:
        return None
    could_others_sign = case.chain.guard.state == GuardState.ACTIVE and count > case.chain.needed
    if main_code in ISOLATING and could_others_sign:
        return Verdict(Outcome.CUT_OFF, extent=f"so {here} cannot tell whether the others are signing")
    if main_code == OthersSign.code:
        return Verdict(Outcome.CUT_OFF, extent="but the validator is still voting")
    if main_code == TooFew.code and case.is_quorum_offline:
        extent = f"as far as {here} can tell: it can reach {count - len(case.offline)} of {count} replicas"
        return Verdict(Outcome.CANNOT_SIGN, extent=extent)
    return Verdict(Outcome.CANNOT_SIGN)


def _absent_votes(case: Case) -> Verdict | None:
    chain = case.chain
    if isinstance(case.task, ConfirmationNeeded):
        return Verdict(Outcome.CONFIRMATION_NEEDED, extent="before the next vote")
    if isinstance(case.task, QuorumAwaitsBlock):
        return Verdict(Outcome.CANNOT_SIGN)
    if case.task:
        return Verdict(Outcome.NODE_GAVE_UP, extent="so nothing is being signed")
    if not case.has_node:
        return Verdict(Outcome.NO_NODE, extent="so nothing is being signed")
    if case.is_overdue:
        return Verdict(Outcome.NOT_SIGNING, extent="although the replicas are ready", since=chain.signed_at)
    tip = chain.on_chain.height if chain.on_chain else 0
    if case.is_chain_unseen and chain.signed_at and chain.signed_height > tip + 1:
        extent = "although they are being signed"
        return Verdict(Outcome.UNCONFIRMED, extent=extent, tone=Severity.WARNING, is_voting_unseen=True)
    if case.is_unconfirmed:
        return Verdict(Outcome.UNCONFIRMED, extent="although the replicas can sign", tone=Severity.WARNING)
    return None


def _signing(case: Case, main_code: str) -> Verdict:
    inclusion = case.chain.inclusion
    # Green needs evidence from the chain, and nothing to repair.
    is_green = inclusion.state in {InclusionState.INCLUDED, InclusionState.STANDBY} and main_code in {
        "",
        MissesShared.code,
    }
    return Verdict(
        Outcome.CAN_SIGN,
        extent=case.chain.prospects,
        tone=Severity.GOOD if is_green else Severity.WARNING,
        evidence=""
        if inclusion.state == InclusionState.NOT_DUE
        else inclusion.text,  # If no vote is due, a problem says why.
    )
