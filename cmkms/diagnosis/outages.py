"""Name the one reason why a chain's votes are in danger, stopped or unconfirmed.

One fault usually has many symptoms, but an operator needs one thing to do. The functions below are therefore in order
of urgency, as are the cases within each, and the first that applies hides the rest, which are vaguer or follow from it.
Every case needs an example state in `tests/support/states.py`, which a test checks.
"""

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from cmkms.diagnosis.case import Case
from cmkms.diagnosis.concerns import KEY_CHECK, Concern, absences, sentry_errors
from cmkms.monitoring.chain_status import InclusionState
from cmkms.monitoring.events import ConnectionPhase
from cmkms.monitoring.miss_causes import CAUSES, MissCause, code_of, describe
from cmkms.monitoring.summaries import merge_subjects
from cmkms.problems import Problem
from cmkms.problems.guards import KeyTaken, SentriesSilent
from cmkms.problems.host import DiskSlow, NoiseIdentityMissing, ReplicaPaused, TurnedAway, Unreachable
from cmkms.problems.inclusion import ChainUnseen, NodeQuiet, VotesStopped
from cmkms.problems.manual import remedy_for
from cmkms.problems.membership import AwaitsAdmission
from cmkms.problems.network import OldMembership, RelayChanged, RelayRejects, ReplicasTooFar
from cmkms.problems.signing import (
    CutOff,
    KeyFails,
    LeaderCutOff,
    NodeHangs,
    NodeHostLost,
    NodeIsBack,
    NotListed,
    OthersSign,
    QuorumAwaitsBlock,
    Removed,
    TooFew,
    Unanswered,
    UnansweredWithoutReplica,
    VoteHeld,
)

OTHER_CHAIN: Final = "other-chain"
NO_NODE: Final = "no-node"
NO_RELAY: Final = "no-relay"
STALLS: Final = frozenset({DiskSlow.code, ReplicaPaused.code})
"""Problems that stop the whole process for a while."""
ISOLATING: Final = frozenset({*STALLS, Unreachable.code, ReplicasTooFar.code})
"""Problems on this host that make healthy peers look unresponsive."""

_UNVERIFIED: Final = code_of(MissCause.VERIFICATION)
_VERIFICATION_PENDING: Final = "verification-pending"
_VAGUE: Final = frozenset({Unanswered.code, CutOff.code, LeaderCutOff.code})
"""Obstacles that say only that the replicas are not responding."""
_WAITS_FOR_PEERS: Final = frozenset(map(code_of, (MissCause.NO_QUORUM, MissCause.SLOW_REPLICAS, MissCause.DISK)))
"""The same for a vote that is on hold."""
_STOPPED_GUARDS: Final = frozenset({MissCause.NO_QUORUM, MissCause.DISK, MissCause.VERIFICATION})
"""Causes of a miss for which the current obstacle gives the specifics."""
_UNREACHABLE: Final = frozenset({"timeout", "unreachable", "unresolved"})
"""The dial errors of a host that does not respond. One that refuses the connection is up."""


def find_outage(case: Case) -> Concern | None:
    return (
        _key_at_risk(case)
        or _fault_of_this_replica(case)
        or _obstacle(case)
        or _task(case)
        or _last_miss(case)
        or _absent_node(case)
        or _absent_votes(case)
    )


def _key_at_risk(case: Case) -> Concern | None:
    danger = [case.danger.diagnosis] if case.danger else []
    if case.notice and case.chain.jail == "Tombstoned":
        return Concern.of(case.notice).also(danger)  # Another signer may still endanger other chains.
    old_membership = case.warned(OldMembership.code)
    if old_membership and not _is_removed(case) and not _is_rejected_by_peers(case):
        # To a replica that has missed a change, the current members look like another signer, but must not be stopped.
        return Concern.of(old_membership[0]).also(danger)
    if case.danger is None:
        return None
    if any(member.guard and member.guard.remedy == KeyTaken().remedy for member in case.members):
        return Concern.of(KeyTaken())._replace(code=case.danger.code).because(danger)  # The guards have stopped.
    return Concern.of(case.danger)


def _fault_of_this_replica(case: Case) -> Concern | None:
    """Return what would otherwise be blamed on the peers."""
    here = case.replica.id
    if _is_removed(case):
        return Concern.of(Removed(here, case.chain.chain_id))
    if isinstance(case.obstacle, AwaitsAdmission):
        return Concern.of(case.obstacle)
    if _is_rejected_by_peers(case):
        peers = tuple(peer.id for peer in case.replica.peers)
        return Concern.of(NotListed(peers) if case.chain.is_inactive else TurnedAway(peers))
    if case.chain.missing and case.miss_cause is MissCause.DISK and case.on_host(STALLS):
        return Concern(code_of(MissCause.DISK), [case.chain.missing.why])
    if not _do_peers_seem_down(case):
        return None
    if isolating := case.on_host(ISOLATING):
        return Concern.of(isolating)
    if _are_offline_peers_signing(case):
        return Concern.of(OthersSign(here, case.offline, case.chain.inclusion.text))
    return None


def _obstacle(case: Case) -> Concern | None:
    problem = case.obstacle
    if problem is None or _does_miss_say_more(case, problem):
        return None
    concern = Concern.of(problem)._replace(code=_code_of_obstacle(case, problem))
    concern = concern.because([_tied_to_misses(case, problem.diagnosis)])
    if isinstance(problem, TooFew) and case.lacking:
        quorum = _tied_to_misses(case, f"{problem.needed} of {problem.members} replicas are needed to sign")
        return concern.because([quorum, *absences(case.lacking)]).repaired_at(case.lacking, case.replica.id)
    if isinstance(problem, UnansweredWithoutReplica):
        return concern.repaired_at(case.lacking, case.replica.id)
    if problem.code == KeyFails.code:
        return concern.repaired_by(replace(KEY_CHECK, replica=case.replica.leader_id), case.replica.id)
    if case.chain.is_inactive and case.notice:
        return concern.also([str(case.notice)])  # The old signer is still running.
    if isinstance(problem, QuorumAwaitsBlock):
        return _with_sentries_first(case, concern)
    if concern.code in {SentriesSilent.code, _UNVERIFIED}:
        return _wait_for_sentries(case, concern)
    return concern


def _task(case: Case) -> Concern | None:
    if case.task is None:
        return None
    concern = Concern.of(case.task)
    return _with_sentries_first(case, concern) if isinstance(case.task, QuorumAwaitsBlock) else concern


def _last_miss(case: Case) -> Concern | None:
    if case.chain.missing is None or case.miss_cause is None:
        return None
    concern = Concern(code_of(case.miss_cause), [case.chain.missing.why])
    if case.miss_cause is MissCause.VERIFICATION:
        return _wait_for_sentries(case, concern)
    if case.miss_cause is not MissCause.NO_NODE:
        return concern
    is_accepted = any(link.state == ConnectionPhase.WAITING for link in case.chain.connections)
    is_back = case.has_node or (is_accepted and not case.warned(RelayChanged.code))  # A stranger accepts too.
    if not is_back:
        return None  # The node is still away, and `_absent_node` says why.
    if case.lacking:
        return concern.also(absences(case.lacking)).repaired_at(case.lacking, case.replica.id)
    return Concern.of(NodeIsBack(case.chain.missing.why))


def _absent_node(case: Case) -> Concern | None:
    if case.has_node:
        return None
    concern = node_turned_away(case) or _unreachable_node(case)
    if case.miss_cause is None:
        return concern
    return concern.because([describe(case.miss_cause, "; ".join(concern.reasons))])


def node_turned_away(case: Case) -> Concern | None:
    """Return the mistake, if any, for which a node gets no signer even while it is running."""
    if no_identity := case.on_host({NoiseIdentityMissing.code}):
        return Concern.of(no_identity)
    if case.chain.foreign_nodes:
        return Concern(OTHER_CHAIN, case.chain.foreign_nodes)
    if rejections := case.warned(RelayRejects.code):
        return Concern.of(rejections[0]).because([problem.diagnosis for problem in rejections])
    if changes := case.warned(RelayChanged.code):
        return Concern.of(changes[0]).because([problem.diagnosis for problem in changes])
    return None


def _unreachable_node(case: Case) -> Concern:
    links = case.chain.connections
    errors = merge_subjects((link.diagnosis or link.detail, link.address) for link in links if link.detail)
    code = NO_RELAY if any(node.is_relay for node in case.chain.nodes) else NO_NODE
    if links and all(link.reason in _UNREACHABLE for link in links):
        return Concern(code, errors, NodeHostLost().instruction)
    return Concern(code, errors)


def _absent_votes(case: Case) -> Concern | None:
    """Return why no block is known to have the votes, although the replicas are ready and have a node."""
    inclusion = case.chain.inclusion
    if stall := case.on_host(STALLS):
        return Concern.of(stall)
    if case.is_chain_unseen and case.is_overdue:
        return Concern.of(VotesStopped()).also(sentry_errors(case.sentries) or [inclusion.text])
    if case.is_chain_unseen:
        return Concern(ChainUnseen.code, [inclusion.text, *sentry_errors(case.sentries, with_hints=True)])
    if case.is_unconfirmed:
        return Concern(inclusion.code, [inclusion.text])  # `status/inclusion.py` has a code for each answer.
    if case.is_overdue:
        return Concern.of(NodeQuiet())
    return None


# ----------------------------------------------------------------------------------------------------------- conditions


def _is_removed(case: Case) -> bool:
    members: Sequence[str] = case.chain.roster.members if case.chain.roster else case.chain.guard.members
    return bool(members) and case.replica.id not in members


def _is_rejected_by_peers(case: Case) -> bool:
    peers = case.replica.peers
    return case.obstacle is not None and bool(peers) and all(peer.rejects_us for peer in peers)


def _do_peers_seem_down(case: Case) -> bool:
    """Return True if the votes are blocked in a way that this host's own isolation would also explain."""
    if case.obstacle is None:
        return False
    if case.chain.is_inactive and case.offline:
        return True
    return _code_of_obstacle(case, case.obstacle) in {TooFew.code, *_VAGUE, *_WAITS_FOR_PEERS}


def _are_offline_peers_signing(case: Case) -> bool:
    """Return True if blocks have precommits that this replica never saw, so its unreachable peers must have signed."""
    chain = case.chain
    if not case.is_quorum_offline or chain.inclusion.state != InclusionState.INCLUDED:
        return False
    last_seen = max(chain.signed_height, chain.guard.height)
    return chain.inclusion.height > last_seen + 1  # They may have signed one more height, and then stopped.


def _code_of_obstacle(case: Case, obstacle: Problem) -> str:
    """Return an obstacle's code. A vote that is on hold takes that of the miss that it is about to become."""
    return code_of(case.chain.held) if isinstance(obstacle, VoteHeld) and case.chain.held else obstacle.code


def _does_miss_say_more(case: Case, obstacle: Problem) -> bool:
    """Return True if the cause of the missed blocks is more useful than what blocks the votes now."""
    if case.miss_cause is None:
        return False
    if obstacle.code in {*_VAGUE, NodeHangs.code}:
        return True
    has_own_remedy = bool(obstacle.instruction) or isinstance(obstacle, TooFew)
    return not has_own_remedy and not CAUSES[case.miss_cause].is_general


def _tied_to_misses(case: Case, reason: str) -> str:
    return describe(case.miss_cause, reason) if case.miss_cause in _STOPPED_GUARDS else reason


def _wait_for_sentries(case: Case, concern: Concern) -> Concern:
    """Blame the sentries for a wait only if one is failing, or they show no new blocks."""
    do_blocks_advance = case.chain.missing is not None or case.chain.inclusion.state != InclusionState.UNCONFIRMED
    if case.chain.rpc and not case.sentries and do_blocks_advance:
        return Concern(_VERIFICATION_PENDING, concern.reasons)
    return Concern(concern.code, [*concern.reasons, *sentry_errors(case.sentries, with_hints=True)])


def _with_sentries_first(case: Case, concern: Concern) -> Concern:
    """If every sentry is down, advise repairing one, because its proof is safer than an operator's confirmation."""
    if not case.chain.rpc or any(endpoint.is_up for endpoint in case.chain.rpc):
        return concern
    instruction = remedy_for(_UNVERIFIED)
    if concern.command is not None:
        instruction += f" Failing that, {concern.advice[0].lower()}{concern.advice[1:]}"
    return concern._replace(instruction=instruction).also(sentry_errors(case.sentries))
