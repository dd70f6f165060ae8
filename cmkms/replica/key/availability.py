"""Determine which replicas are available to sign with a key, and why the others are not."""

from collections.abc import Callable, Mapping

from msgspec.structs import replace

from cmkms.cluster.other_replicas import OtherReplica
from cmkms.core.guard.custody import Holder
from cmkms.core.guard.roster import Roster
from cmkms.core.guard.roster_id import majority
from cmkms.core.guard.status import GuardPhase, GuardStatus
from cmkms.keys.consensus import ConsensusKey, key_problem
from cmkms.monitoring.health import ELSEWHERE_SECONDS, Participant
from cmkms.monitoring.logs import Log
from cmkms.monitoring.repeat_filter import RepeatFilter
from cmkms.problems import Problem, Verbatim
from cmkms.problems.guards import (
    ChainNotServed,
    GuardAwaitsProof,
    GuardExported,
    GuardIsNew,
    GuardTaken,
    HomeIsNew,
    NoShare,
    Offline,
    PeerGuardDisabled,
    PeerGuardRolledBack,
    PeerHasOtherRoster,
    PeerHomeOutdated,
    Silent,
)
from cmkms.problems.membership import Inactive
from cmkms.replica.membership.guard_set import GuardSet
from cmkms.signing.shares.sharing import Sharing


class Availability:
    """Evaluates the reports of the members or, before activation, of the replicas in the peer list."""

    def __init__(
        self,
        guards: GuardSet,
        key: ConsensusKey,
        sharing: Sharing | None,
        unresponsive: Callable[[], Mapping[str, str]],
        log: Log,
    ) -> None:
        """Initialize the evaluator. On the leader, `unresponsive` returns why each failing guard is not responding."""
        self._guards = guards
        self.key = key
        self._sharing = sharing
        self._unresponsive_guards = unresponsive
        self._others = guards.others
        self._log = log
        self._logged_problems: dict[str, Problem | None] = {}
        self._repeat_filters: dict[str, RepeatFilter] = {}
        self._last_reports: dict[str, OtherReplica] = {}
        """The last report of every peer that has ever connected."""

    @property
    def has_quorum(self) -> bool:
        """Whether enough replicas are available to sign."""
        roster = self._guards.roster
        unresponsive = self._unresponsive_guards()
        if roster is None:
            return False
        responding = [member.id for member in roster.members if not unresponsive.get(member.id)]
        available = [member for member in responding if not self._guard_problem(member)]
        # A signature needs every signer's key share. With a whole key, only the leader's copy has to work.
        if self._sharing is not None:
            available = [member for member in available if not self._key_problem(member)]
        return len(available) >= self.needed

    @property
    def needed(self) -> int:
        """The number of members needed to sign. Just after a key split, the threshold may exceed the quorum size."""
        roster = self._guards.roster
        sharing = self._sharing
        if roster is None:
            return majority(len(self._others.members))
        if sharing is None or sharing.current is None:
            return roster.needed
        return max(roster.needed, sharing.current.threshold)

    @property
    def participants(self) -> tuple[Participant, ...]:
        """The state of each replica, including anything that keeps it from signing."""
        return self._participants(self._unresponsive_guards())

    @property
    def shown(self) -> tuple[Participant, ...]:
        """The state of each replica for display, which also covers relayed reports and guards that await proof."""
        return self._for_display(self.participants)

    @property
    def self_reported(self) -> tuple[Participant, ...]:
        """The state of each replica for display, leaving out the guards' failures to accept the latest vote.

        Only the leader knows of those failures, and they remain on record until the next vote.
        """
        return self._for_display(self._participants(unresponsive={}))

    def _participants(self, unresponsive: Mapping[str, str]) -> tuple[Participant, ...]:
        """Describe each member's guard and key. `unresponsive` has the reason for each guard that is not responding."""
        roster = self._guards.roster
        ids = self._others.members if roster is None else [member.id for member in roster.members]
        return tuple(
            Participant(
                member_id,
                self._guard_problem(member_id) or _verbatim(unresponsive.get(member_id)),
                self._key_problem(member_id),
                just_disconnected=self._just_disconnected(member_id),
                is_offline=member_id != self._others.me and self._others.get(member_id) is None,
            )
            for member_id in ids
        )

    def _for_display(self, participants: tuple[Participant, ...]) -> tuple[Participant, ...]:
        """Flag the guards that are waiting for proof, and fill in the relayed reports of disconnected replicas."""
        awaiting_proof = {
            member: GuardAwaitsProof(guard.report.skipped)
            for member, guard in self._guards.all.items()
            if guard.report.awaits_proof and not self._guard_problem(member)
        }
        displayed: list[Participant] = []
        for participant in participants:
            if participant.replica in awaiting_proof:
                displayed.append(replace(participant, guard=awaiting_proof[participant.replica]))
            else:
                displayed.append(self._as_relayed(participant))
        return tuple(displayed)

    def note_report(self, other: OtherReplica) -> None:
        """Log when a connected peer's guard drops out of or rejoins the quorum, which changes the fault tolerance."""
        self._last_reports[other.member] = other
        report = other.guards.get(self._guards.key_id)
        if self._guards.roster is None or report is None:
            return  # Activation and configuration mismatches are reported elsewhere.
        # A working guard may briefly have another roster during a membership change, which is not worth a warning.
        is_working = report.phase in {GuardPhase.BOUND, GuardPhase.ARMED} and not report.reason
        member = other.member
        problem = None if is_working else self._guard_problem(other.member)
        if problem == self._logged_problems.get(member):
            return
        self._logged_problems[member] = problem
        repeat_filter = self._repeat_filters.setdefault(member, RepeatFilter())
        if not repeat_filter.should_log(problem, self._others.clock()):
            return
        if problem:
            self._log.warning(
                "a replica's guard is excluded from the quorum",
                chain=self._guards.key_id,
                peer=member,
                why=str(problem),
            )
        else:
            self._log.info("a replica's guard has rejoined the quorum", chain=self._guards.key_id, peer=member)

    def _just_disconnected(self, member: str) -> bool:
        """Return True if the replica disconnected only a moment ago."""
        if self._others.get(member):
            return False
        last_report = self._last_reports.get(member)
        return last_report is not None and self._others.clock() - last_report.heard < ELSEWHERE_SECONDS

    def _key_problem(self, member: str) -> Problem | None:
        """Return the problem, if any, with a replica's key or key share."""
        if self._sharing is not None:
            return NoShare() if self._sharing.lacks_share(member) else None
        if member == self._others.me:
            return key_problem(self.key)
        other = self._others.get(member)
        if other is None or other.node_info is None:
            return None
        for failing_key in other.node_info.silent:
            if failing_key.key_id == self._guards.key_id:
                return _verbatim(failing_key.why)
        return None

    def _guard_problem(self, member: str) -> Problem | None:
        """Return the reason, if any, why a replica's guard does not count toward the quorum."""
        others = self._others
        key_id = self._guards.key_id
        if member == others.me:
            return self._guards.refusal or self._reported_problem(member, self._guards.report)
        if (other := others.get(member)) is None:
            return Offline()
        if (report := other.guards.get(key_id)) is None:
            return ChainNotServed()
        if others.is_silent(other):
            return Silent()
        if not others.trusts(member, key_id, report.file_id):
            return PeerGuardRolledBack(member)
        return self._reported_problem(member, report)

    def _as_relayed(self, participant: Participant) -> Participant:
        """Describe a disconnected replica by the report that another peer has relayed, if there is one."""
        relayed = self._others.reported(participant.replica)
        if relayed is None:
            return participant
        _, peer = relayed
        report = peer.guards.get(self._guards.key_id)
        if report is None:
            return participant
        return replace(participant, guard=self._reported_problem(participant.replica, report), is_offline=False)

    def _reported_problem(self, member: str, report: GuardStatus) -> Problem | None:
        """Return the reason, if any, why a guard's own report excludes it from the quorum."""
        roster = self._guards.roster
        has_our_roster = roster is None or report.roster_id == roster.id
        if report.phase is GuardPhase.ARMED and has_our_roster:
            if report.is_ours:
                return None
            is_taken = report.custody is not None and report.custody.holder is Holder.TAKEN
            return GuardTaken() if is_taken else GuardExported()
        if report.phase is GuardPhase.UNBOUND:
            return Inactive() if roster is None else self._why_not_admitted(member, roster)
        if report.phase is GuardPhase.DISABLED:
            return PeerGuardDisabled(member, report.reason)
        if report.reason:
            return Verbatim(report.reason)
        # The guard is on another roster than ours. It is outdated if our roster does not list its file, or if it is
        # still active under that other roster.
        is_unlisted = roster is not None and all(listed.file_id != report.file_id for listed in roster.members)
        if is_unlisted or report.phase is GuardPhase.ARMED:
            return PeerHomeOutdated(member)
        return PeerHasOtherRoster(report.roster_id.number)

    def _why_not_admitted(self, member: str, roster: Roster) -> Problem:
        """Return why a new guard is not in the roster: either its whole home is new, or only the guard file is."""
        guard = self._guards.all.get(member)
        has_new_identity = guard is not None and all(listed.identity != guard.identity for listed in roster.members)
        return HomeIsNew(member) if has_new_identity else GuardIsNew(member)


def _verbatim(reported: str | None) -> Problem | None:
    """Wrap a peer's error text in a `Problem`."""
    return Verbatim(reported) if reported else None
