"""The status queries about an open key: whether the cluster, this replica and its guard can sign, and if not, why.

Each answer is derived from the key's components when it is requested. No query changes them or writes to disk.
"""

from typing import Final

from msgspec.structs import replace

from cmkms.core.guard.status import GuardPhase
from cmkms.core.votes.hrs import HRS, NEVER, end_of
from cmkms.keys.consensus import is_async, key_problem
from cmkms.monitoring.health import ClusterView, why_unable
from cmkms.problems import Problem, Verbatim
from cmkms.problems.guards import OnlyGuardDisabled
from cmkms.problems.membership import ChangeWaits, Changing
from cmkms.replica.filters.ruling import Action
from cmkms.replica.key.open_key import OpenKey
from cmkms.signing.route_types import LocalLeader, NoLeader, ViaPeer

FIRST_BLOCK_SECONDS: Final = 20.0
"""How long a rolling restart waits for a restarted guard's first vote, in case the chain is halted."""

# ---------------------------------------------------------------------------------------------------------- the cluster


def can_sign(key: OpenKey) -> bool:
    """Return True if the cluster can currently sign with this key, as far as this replica can tell."""
    return waiting_for(key) is None


def waiting_for(key: OpenKey) -> Problem | None:
    """Return why the cluster cannot sign with this key, as far as this replica can tell."""
    return why_unable(situation(key))


def situation(key: OpenKey) -> ClusterView:
    """Return this replica's view of whether the cluster can sign with the key, regardless of node requests."""
    precondition = _unmet_precondition(key)
    view = ClusterView(
        key.availability.shown,
        key.availability.needed,
        shared=key.sharing is not None,
        precondition=precondition or key.skipped_heights.silent_sentries_problem,
        hears=key.guards.others.hears,
        passed=_quorum_watermark(key),
    )
    if precondition is None:
        proof_problem = key.skipped_heights.quorum_problem(view.participants, view.needed)
        if proof_problem:
            return replace(view, precondition=proof_problem, is_able=False)
    return _with_leader(key, view)


def _with_leader(key: OpenKey, view: ClusterView) -> ClusterView:
    """Add to `view` who the leader is, whether it can sign, and any problem with its key."""
    match key.guards.others.route():
        case LocalLeader():
            is_able = key.is_able and key.signer.majority is not None
            return replace(view, is_able=is_able, key=key_problem(key.consensus_key))
        case ViaPeer(member=via, leader=leader):
            # With key shares, the leader needs no key of its own.
            key_problems = {} if view.shared else {member.replica: member.key for member in view.participants}
            return replace(
                view, leader=leader, is_able=_can_leader_sign(key, leader, via), key=key_problems.get(leader)
            )
        case NoLeader(why=why):
            return replace(view, why_no_leader=why)


def _can_leader_sign(key: OpenKey, leader: str, via: str) -> bool:
    """Return True if the leader can sign with this key. `via` is the peer to which we send our requests."""
    others = key.guards.others
    is_leader_able = others.is_able(leader, key.key_id)
    if is_leader_able is not None:
        return is_leader_able
    # The leader has not reported, so assume that it can sign if this replica or the intermediary could.
    return key.is_able or bool(others.is_able(via, key.key_id))


def _unmet_precondition(key: OpenKey) -> Problem | None:
    """Return the condition, if any, that must be resolved before anything can be signed."""
    if key.guards.is_closed:
        obstacle = key.roster_change.waiting_for
        return ChangeWaits(obstacle) if obstacle else Changing()
    if not key.is_active:
        return key.activation.waiting_for
    if key.files.is_standalone and key.guard.disabled:
        return OnlyGuardDisabled(key.guard.disabled.reason)
    return key.custody.problem


def _quorum_watermark(key: OpenKey) -> HRS:
    """Return the HRS below which the cluster can sign nothing anymore, because too few guards are still below it."""
    if key.roster is None:
        return NEVER
    watermarks = sorted(
        guard.report.hrs for guard in key.guards.all.values() if guard.report.is_active_under(key.roster.id)
    )
    quorum_size = key.roster.needed
    if len(watermarks) < quorum_size:
        return max(watermarks, default=NEVER)
    # The guards with the lowest watermarks are the quorum that could sign the earliest vote.
    return watermarks[quorum_size - 1]


# --------------------------------------------------------------------------------------------------------- this replica


def rpc_problems(key: OpenKey) -> tuple[Problem, ...]:
    """Return the problems of the chain's RPC endpoints."""
    ruling = key.filters.ruling
    is_vote_obstructed = ruling is not None and ruling.rule.action in {Action.WAIT, Action.SKIP}
    problems = [*key.rpc.problems(is_awaited=is_vote_obstructed), *key.on_chain.unreliable.values()]
    return tuple(dict.fromkeys(problems))  # Drop duplicates, but keep the order.


def unrecorded_vote(key: OpenKey) -> HRS | None:
    """Return the latest vote by this key that an endpoint shows, unless a guard has recorded it.

    A precommit in a block counts as the end of its height.
    """
    recorded = key.guards.highest_vote
    shown = [key.filters.shown_vote or NEVER, *(standstill.voted for standstill in key.rpc.standstills.values())]
    in_blocks = [end_of(report.signed) for report in key.rpc.reports.values() if report.signed > recorded.height]
    latest = max(shown + in_blocks)
    return latest if latest > recorded else None


def key_notice(key: OpenKey) -> Problem | None:
    """Return any problem with the consensus key. It does not necessarily prevent signing."""
    consensus_key = key.consensus_key
    if problem := key_problem(consensus_key):
        return problem
    if is_async(consensus_key) and consensus_key.warning:
        return consensus_key.warning
    return Verbatim(key.loaded.notice) if key.loaded.notice else None


def is_guard_starting(key: OpenKey) -> bool:
    """Return True if the guard was just opened, and its first vote would have to wait for a sentry."""
    if key.guard.phase is not GuardPhase.ARMED:
        return False
    if key.filters.is_verified or not key.rpc.names:
        return False
    return key.seconds_open < FIRST_BLOCK_SECONDS


def is_left_out(key: OpenKey) -> bool:
    """Return True if the membership excludes this replica's identity, so that the members would sign nothing for it.

    A new replica has no roster of its own yet, and goes by those that its peers report.
    """
    rosters = key.roster_change.peer_rosters if key.roster is None else [key.roster]
    identities = {member.identity for roster in rosters for member in roster.members}
    return bool(identities) and key.files.identity not in identities


def has_lost_its_guard(key: OpenKey) -> bool:
    """Return True if the local guard is permanently unusable: missing, disabled or superseded."""
    if key.guard.refused:
        return not key.files.path.exists()
    if key.guard.phase is GuardPhase.DISABLED:
        return True
    # The guard is superseded if a membership change gave this replica a different guard file.
    roster = key.roster
    roster_entry = None if roster is None else roster.member(key.files.member_id)
    return roster_entry is not None and roster_entry.file_id != key.guards.own.report.file_id
