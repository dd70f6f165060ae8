"""Report what an operator must do before the next vote is signed, and the evidence for a confirmation."""

from cmkms.common.reports import NodeState, RejectedBecause, SignResult
from cmkms.core.guard.status import GuardPhase
from cmkms.core.votes.hrs import HRS, MAX_ROUND, NEVER
from cmkms.diagnosis.status.obstacles import UNANSWERED_SECONDS, ChainView, exclusion
from cmkms.monitoring.chain_status import GuardEvidence, ProofEvidence
from cmkms.monitoring.health import ELSEWHERE_SECONDS
from cmkms.monitoring.on_chain import OnChain
from cmkms.monitoring.recent_requests import RecentRequests
from cmkms.monitoring.timeline import CompletedRequest
from cmkms.monitoring.times import duration, rfc3339, unix
from cmkms.nodes.rpc_observer import Standstill
from cmkms.problems import Problem
from cmkms.problems.signing import ConfirmationCanceled, NodeGaveUp, NodeGaveUpBeforeConfirmation
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.key.proof_forecast import last_vote_time
from cmkms.replica.key.queries import unrecorded_vote
from cmkms.replica.ports import Environment


def operator_task(key: OpenKey, view: ChainView, abandoned: CompletedRequest | None, now: float) -> Problem | None:
    """Return what keeps ready replicas from signing the next vote, if anything. `now` is a monotonic time."""
    if exclusion(view.standing):
        return None  # No vote is due outside the validator set.
    # Until the node is back, nothing shows whether the guards will need an operator: it is their only endpoint, or it
    # may be a sentry's only peer, without which that sentry shows no votes.
    if not view.served and (key.rpc.are_all_own or key.proof_forecast.chain_awaits_key):
        return None
    available = [member.replica for member in view.participants if not member.guard]
    if lack_of_proof := key.skipped_heights.forecast(available, view.needed):
        return lack_of_proof
    # A node that is stopped will ask again when it starts, so it is merely absent.
    if abandoned is None or not view.served or not _could_sign_now(key, view, abandoned):
        return None
    event = abandoned.event
    confirmed = key.skipped_heights.confirmed
    # If the node's connection is much newer than the request, the node has been restarted already. It may then take
    # minutes to reach the vote again.
    request_age = now - abandoned.when
    nodes = key.nodes.by_replica
    connection_ages = [node.seconds for seen in nodes.values() for node in seen if node.state == NodeState.SERVED]
    is_same_node = any(age + ELSEWHERE_SECONDS >= request_age for age in connection_ages)
    relies_on_confirmation = any(guard.is_confirmed for guard in key.proof_forecast.unverified.values())
    if is_same_node and relies_on_confirmation and confirmed is not None:
        return NodeGaveUpBeforeConfirmation(key.chain_id, event.height, confirmed.height)
    return NodeGaveUp(event.height)


def canceled_confirmation(key: OpenKey, requests: RecentRequests) -> Problem | None:
    """Return a problem if the guards need proof again, because a node disconnected after the last confirmation."""
    confirmed = key.skipped_heights.confirmed
    guard = key.proof_forecast.reported
    if confirmed is None or guard is None:
        return None
    is_still_wanted = key.guards.highest_vote.height <= confirmed.height <= guard.needs_proof_at
    lost_node = requests.last_lost_node(key.chain_id, since=confirmed.at)
    return ConfirmationCanceled(confirmed.height, lost_node) if is_still_wanted and lost_node else None


def _could_sign_now(key: OpenKey, view: ChainView, abandoned: CompletedRequest) -> bool:
    """Return True if the chain still needs a vote on which the node gave up, and the guards would now accept it."""
    event = abandoned.event
    is_committed = event.height <= view.standing.height
    if is_committed or event.height < view.next_hrs.height:
        return False
    if event.result != SignResult.REFUSED:
        # A node that is merely stopped leaves a request behind too, but without having waited long for it.
        return abandoned.waited >= UNANSWERED_SECONDS
    # The only refusal that can be lifted is that of a skipped height, by an operator's confirmation.
    confirmed = key.skipped_heights.confirmed
    return event.reason == RejectedBecause.BLOCKED and confirmed is not None and confirmed.height <= event.height


def proof_evidence(key: OpenKey, environment: Environment) -> ProofEvidence | None:
    """Return the evidence, or None if no guard has a use for a confirmation."""
    if not key.skipped_heights.is_confirmable:
        return None
    reports = key.rpc.reports
    standstills = key.rpc.standstills
    lost_vote = unrecorded_vote(key)
    active = [member for member, guard in key.guards.all.items() if guard.report.phase is GuardPhase.ARMED]
    return ProofEvidence(
        tuple(_guard_evidence(key, member, environment) for member in sorted(active)),
        {
            name: _describe_endpoint(reports.get(name), standstills.get(name), environment.wall())
            for name in key.rpc.names
        },
        "" if lost_vote is None else _describe_vote(lost_vote),
    )


def _describe_vote(vote: HRS) -> str:
    return f"precommit in block {vote.height}" if vote.round == MAX_ROUND else vote.words


def _guard_evidence(key: OpenKey, member: str, environment: Environment) -> GuardEvidence:
    unverified = key.proof_forecast.unverified.get(member)
    reason = unverified.reason if unverified else None
    peer = key.guards.others.get(member)
    booted_at = voted_at = 0  # Unknown.
    if peer is None:  # The member is this replica.
        if (record := key.guard.record) is not None:
            booted_at = environment.booted_at
            voted_at = last_vote_time(record)
    elif peer.proof_report is not None:
        booted_at = peer.proof_report.booted_at
        voted_at = unverified.voted_at if unverified else 0
    return GuardEvidence(
        replica=member,
        booted_at=rfc3339(booted_at) if booted_at else "",
        last_vote=key.guards.all[member].report.hrs.words,
        voted_at=rfc3339(voted_at) if voted_at else "",
        reason=reason,
        needs_proof=unverified is not None and unverified.needs_proof_at > 0,
    )


def _describe_endpoint(report: OnChain | None, standstill: Standstill | None, now: float) -> str:
    if report is None:
        return "no response yet"
    if not report.has_responded:
        return f"unusable: {report.trouble}"
    clauses = [f"last block {report.height}" if report.height else "no block yet"]
    if report.height and (block_time := unix(report.block_time)) is not None:
        clauses[0] += f", {duration(max(0.0, now - block_time))} old"
    if standstill is not None and standstill.problem is None and standstill.tip == report.height:
        vote = "no vote by this key" if standstill.voted == NEVER else f"this key's {standstill.voted.words}"
        clauses.append(f"at height {standstill.height} with {standstill.peers} of its peers, and shows {vote}")
    return "; ".join(clauses)
