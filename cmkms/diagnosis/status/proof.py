"""Report what an operator must do before the next vote is signed, and the evidence for a confirmation."""

from __future__ import annotations

from cmkms.core.guard.status import GuardPhase
from cmkms.core.votes.hrs import NEVER
from cmkms.diagnosis.status.obstacles import UNANSWERED_SECONDS, ChainView, exclusion
from cmkms.monitoring.chain_status import GuardEvidence, ProofEvidence
from cmkms.monitoring.health import ELSEWHERE_SECONDS
from cmkms.monitoring.on_chain import OnChain
from cmkms.monitoring.timeline import CompletedRequest
from cmkms.monitoring.times import duration, rfc3339, unix
from cmkms.nodes.rpc_observer import Standstill
from cmkms.problems import Problem
from cmkms.problems.signing import NodeGaveUp, NodeGaveUpBeforeConfirmation
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.key.proof_forecast import last_vote_time
from cmkms.replica.ports import Environment


def operator_task(key: OpenKey, view: ChainView, abandoned: CompletedRequest | None, now: float) -> Problem | None:
    """Return what keeps ready replicas from signing the next vote, if anything. `now` is a monotonic time."""
    if exclusion(view.standing):
        return None
    available = [member.replica for member in view.participants if not member.guard]
    if needed := key.skipped_heights.forecast(available, view.needed):
        return needed
    if abandoned is None or view.standing.height >= abandoned.event.height:
        return None
    event = abandoned.event
    confirmed = key.skipped_heights.confirmed
    if event.result == "refused":
        is_signable = event.reason == "sealed" and confirmed is not None and confirmed <= event.height
    else:
        is_signable = abandoned.waited >= UNANSWERED_SECONDS  # A node that is merely stopped leaves one behind too.
    if not is_signable or event.height < view.next_hrs.height:
        return None
    # A node that connected later has been restarted already, and may take minutes to reach the vote.
    connected = [node.seconds for seen in key.nodes.values() for node in seen if node.state == "served"]
    is_same_node = any(seconds + ELSEWHERE_SECONDS >= now - abandoned.when for seconds in connected)
    if is_same_node and confirmed is not None and any(one.is_confirmed for one in key.proof.unverified.values()):
        return NodeGaveUpBeforeConfirmation(key.chain_id, event.height, confirmed)
    return NodeGaveUp(event.height)


def proof_evidence(key: OpenKey, environment: Environment) -> ProofEvidence | None:
    """Return the evidence, or None if no guard has a use for a confirmation."""
    if not key.skipped_heights.is_confirmable:
        return None
    guards = key.guards
    reports = key.rpc.reports
    standstills = key.rpc.standstills
    shown = [
        key.filters.shown_vote or NEVER,
        *(standstill.voted for standstill in standstills.values()),
    ]
    signed = max((report.signed for report in reports.values()), default=0)
    unknown_vote = max(shown).words if max(shown) > guards.highest_vote else ""
    if not unknown_vote and signed > guards.highest_vote.height:
        unknown_vote = f"precommit in block {signed}"
    return ProofEvidence(
        _guards(key, environment),
        {name: _describe(reports.get(name), standstills.get(name), environment.wall()) for name in key.rpc.names},
        unknown_vote,
    )


def _guards(key: OpenKey, environment: Environment) -> tuple[GuardEvidence, ...]:
    others = key.guards.others
    unverified = key.proof.unverified
    found = []
    for member, guard in sorted(key.guards.all.items()):
        if guard.claim.phase is not GuardPhase.ARMED:
            continue
        state = unverified.get(member)
        peer = others.get(member)
        booted_at = 0
        voted_at = 0
        if peer is None and (record := key.guard.record) is not None:
            booted_at = environment.booted_at
            voted_at = last_vote_time(record)
        elif peer is not None and peer.proof_report is not None:
            booted_at = peer.proof_report.booted_at
            voted_at = state.voted_at if state else 0
        found.append(
            GuardEvidence(
                member,
                rfc3339(booted_at) if booted_at else "",
                guard.claim.hrs.words,
                rfc3339(voted_at) if voted_at else "",
                state.reason if state and (peer is None or peer.proof_report) else None,
                needs_proof=state is not None and state.needs_proof_at > 0,
            )
        )
    return tuple(found)


def _describe(report: OnChain | None, standstill: Standstill | None, now: float) -> str:
    if report is None:
        return "no response yet"
    if report.trouble and not report.is_behind:
        return f"unusable: {report.trouble}"
    clauses = [f"last block {report.height}" if report.height else "no block yet"]
    if report.height and (made := unix(report.block_time)) is not None:
        clauses[0] += f", {duration(max(0.0, now - made))} old"
    if standstill is not None and standstill.problem is None and standstill.tip == report.height:
        vote = "no vote by this key" if standstill.voted == NEVER else f"this key's {standstill.voted.words}"
        clauses.append(f"at height {standstill.height} with {standstill.peers} of its peers, and shows {vote}")
    return "; ".join(clauses)
