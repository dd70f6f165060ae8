"""The activation protocol, which bootstraps a key's guards. This module performs no I/O.

Given the reported status of every guard, `next_step` determines one replica's next action. An activation specifies one
guard *file* per member, by its file ID, and the watermark at which they all start. Each replica computes the
same activation from the same statuses, and announces its digest.

1. A guard **binds** once every other member announces the same digest. Binding is durable, and happens only once per
   file.
2. A guard **activates**, and starts accepting votes, once every other member reports that it is bound to that
   activation. It also activates if another member is already active in it, because no member activates before all are
   bound.

Statuses may be stale, and home directories may be recreated at any time. Safety does not depend on how fresh a status
is. It rests on three rules: a file binds only once; it activates only when every file covered by the roster's hash is
bound; and it is itself one of those files. Two activations that share a file can therefore never both complete, and two
that share none would require a new home for every member.

An operator sets the initial watermark on one replica. A state file does not start an activation, but a guard that is
not active yet will activate above it. A bound guard reports the watermark that it is bound to, and the other guards
bind to the same watermark. The proposal therefore stays fixed while only some guards are bound, regardless of any new
information that the unbound guards receive.
"""

from collections.abc import Mapping
from itertools import combinations

from msgspec import Struct

from cmkms.core.guard.initial_watermark import (
    UNKNOWN,
    InitialWatermark,
    WatermarkKind,
    merge_watermarks,
    watermark_defect,
)
from cmkms.core.guard.roster_id import FIRST_ROSTER, NO_ROSTER, Member, RosterId, activation_digest, first_roster
from cmkms.core.guard.status import NO_FILE_ID, GuardPhase, GuardStatus, ObservedGuard
from cmkms.core.votes.names import KeyId
from cmkms.problems import Problem, Verbatim, all_of
from cmkms.problems.membership import (
    ActivatedWithoutGuard,
    ActivationFailed,
    Agreed,
    AwaitingAgreement,
    AwaitingBinding,
    AwaitingMembers,
    CopiedHome,
    CorrectAndRestart,
    DisabledBeforeActivation,
    GuardFileChanged,
    JoinsAfterwards,
    KeysDiffer,
    MemberGuardUnusable,
    NeverSignedDisputed,
    NotActivated,
    OtherActivation,
    OtherStart,
    ReadyToBegin,
    RosterForgotten,
    RosterLost,
    UnusableStart,
)


class Wait(Struct, frozen=True):
    """There is nothing to agree on yet, so announce no digest. `why` is for display."""

    why: Problem


class Announce(Struct, frozen=True):
    """Announce `digest`, and wait for the remaining replicas to do the same."""

    digest: bytes
    why: Problem


class Bind(Struct, frozen=True):
    """All replicas have announced this activation, so bind to it durably."""

    roster_id: RosterId
    members: tuple[Member, ...]
    initial: InitialWatermark
    why: Problem


class Arm(Struct, frozen=True):
    """All guards are bound, so activate. `above` covers anything that another signer has signed since."""

    roster_id: RosterId
    members: tuple[Member, ...]
    above: InitialWatermark = UNKNOWN


class Activated(Struct, frozen=True):
    """The guard is active, and there is nothing left to do."""


class Blocked(Struct, frozen=True):
    """The activation cannot finish without an operator. `what_to_do` gives the remedy."""

    what_to_do: Problem


NextStep = Wait | Announce | Bind | Arm | Activated | Blocked


def next_step(  # noqa: C901, PLR0912 - the protocol, in order
    key_id: KeyId,
    members: tuple[str, ...],
    mine: ObservedGuard,
    others: Mapping[str, ObservedGuard],
    *,
    known: tuple[Member, ...] = (),
    absent: Mapping[str, str] | None = None,
) -> NextStep:
    """Return this replica's next step in the activation.

    Args:
        key_id: The key being activated.
        members: The replicas to activate, which are all configured replicas or a majority of them.
        mine: The local guard.
        others: The guards of the connected peers.
        known: The members that the local guard is bound to, if known (`Guard.members`).
        absent: Why each missing member is not connected, for display.
    """
    own = mine.report
    guards = _GuardSnapshot(key_id, members, mine, others, absent or {})
    match own.phase:
        case GuardPhase.ARMED:
            return Activated()
        case GuardPhase.REFUSED | GuardPhase.DISABLED:
            return Blocked(guards.explain_unusable(own))
        case GuardPhase.BOUND if guards.has_active_member(own.roster_id):
            return guards.activation_step(known)  # No member activates before all are bound.

    # Everything else needs all members to be connected and usable.
    if problem := guards.why_incompatible() or guards.why_left_out():
        return Blocked(problem)
    if problem := guards.why_waiting():
        # Wait rather than advise starting over. A missing member may already be active, in which case a bound guard can
        # still activate once that member reconnects.
        return Wait(problem)

    # Step 1: bind once every peer announces the digest of the same activation.
    if own.phase is GuardPhase.UNBOUND:
        if problem := guards.why_start_is_disputed():
            return Blocked(problem)
        # Once any guard is bound, only the bound guards determine the initial watermark. A guard that has found a later
        # signature binds to their watermark too, and then all guards activate above that signature.
        deciding_reports = guards.in_phase(GuardPhase.BOUND) or guards.in_phase(GuardPhase.UNBOUND)
        initial = merge_watermarks(report.initial for report in deciding_reports.values())
        if initial == UNKNOWN:
            return Wait(NotActivated(key_id))
        digest = activation_digest(guards.roster_id, initial.hrs, initial.sign_bytes, initial.accepted_at)
        if problem := guards.conflicting_binding(guards.roster_id, digest):
            return Blocked(problem)
        peers = {member: guard.report for member, guard in guards.present.items() if guard is not mine}
        if yet_to_agree := tuple(member for member, report in peers.items() if report.agreed_digest != digest):
            return Announce(digest, AwaitingAgreement(yet_to_agree, str(initial)))
        return Bind(guards.roster_id, guards.present_members, initial, Agreed(tuple(guards.present), str(initial)))

    # Step 2: activate once every peer is bound. A guard can only ever complete the activation that it is bound to.
    if problem := guards.conflicting_binding(own.roster_id, own.agreed_digest):
        return Blocked(problem)
    if guards.roster_id != own.roster_id:
        return Blocked(guards.unfinishable(GuardFileChanged()))
    if unbound := guards.in_phase(GuardPhase.UNBOUND):
        return Wait(AwaitingBinding(tuple(unbound)))
    return guards.activation_step(known)


class _GuardSnapshot:
    """A snapshot of all guard statuses."""

    def __init__(
        self,
        key_id: KeyId,
        members: tuple[str, ...],
        mine: ObservedGuard,
        others: Mapping[str, ObservedGuard],
        absent: Mapping[str, str],
    ) -> None:
        all_guards = {**others, mine.member_id: mine}
        self._key_id = key_id
        self._local_guard = mine
        self._others = others
        self.present = {member: all_guards[member] for member in members if member in all_guards}
        """This replica and the connected members, in order."""
        self._missing = {member: absent.get(member, "not connected") for member in members if member not in all_guards}
        self.present_members = tuple(guard.member for _, guard in sorted(self.present.items()))
        self.roster_id = self._roster_of(self.present_members)
        """The ID of the roster that the present guard files would form."""

    def in_phase(self, phase: GuardPhase) -> dict[str, GuardStatus]:
        """Return the members whose guards are in `phase`, or were when they were disabled."""
        return {member: guard.report for member, guard in self.present.items() if _phase_reached(guard.report) is phase}

    def has_active_member(self, roster_id: RosterId) -> bool:
        return any(report.roster_id == roster_id for report in self.in_phase(GuardPhase.ARMED).values())

    def activation_step(self, bound_members: tuple[Member, ...]) -> NextStep:
        """Return the step that activates the local guard, given that all of its members are bound."""
        roster_id = self._local_guard.report.roster_id
        # The guard's record has only the roster's hash, so look for the list of members that matches it.
        for members in (bound_members, self.present_members):
            if self._roster_of(members) == roster_id:
                return Arm(roster_id, members, above=self._latest_state_file_signature())
        if self._missing:
            # The list may yet match once the missing members have connected.
            return Wait(RosterForgotten(roster_id, self._describe_missing()))
        return Blocked(RosterLost(roster_id))

    def _latest_state_file_signature(self) -> InitialWatermark:
        """Return the latest valid signature that any member has found in a previous signer's state file."""
        reported = (guard.report.state_file_signature for guard in self.present.values())
        return merge_watermarks(watermark for watermark in reported if not watermark_defect(watermark, self._key_id))

    # ------------------------------------------------------------------------------------------ obstacles to activation

    def why_incompatible(self) -> Problem | None:
        """Check for two replicas that cannot be in the same roster."""
        mine = self._local_guard
        for member, guard in self.present.items():
            if guard.report.key_hash != mine.report.key_hash and guard.report.phase is not GuardPhase.REFUSED:
                return KeysDiffer(member, self._key_id, mine.member_id)
        for first, second in combinations(self.present.values(), 2):
            names = (first.member_id, second.member_id)
            if first.identity == second.identity:
                return CopiedHome(names, "identity")
            has_file = first.report.file_id != NO_FILE_ID
            if has_file and first.report.file_id == second.report.file_id:
                return CopiedHome(names, "guard file")
        return None

    def why_left_out(self) -> Problem | None:
        """Check whether other guards were activated in a roster that excludes the local guard file."""
        reports = {member: guard.report for member, guard in self._others.items()}
        activated = [member for member, report in reports.items() if _phase_reached(report) is GuardPhase.ARMED]
        # A guard is inactive during a membership change, but its roster number shows that the key was activated.
        in_later_roster = [member for member, report in reports.items() if report.roster_id.number > FIRST_ROSTER]
        peers_ahead = activated or in_later_roster
        if not peers_ahead:
            return None
        roster_id = reports[peers_ahead[0]].roster_id
        me = self._local_guard.member_id
        return ActivatedWithoutGuard(tuple(peers_ahead), roster_id, is_moving=not activated, local=me)

    def conflicting_binding(self, roster_id: RosterId, digest: bytes) -> Problem | None:
        """Check whether another guard is bound to a different activation."""
        for member, report in self.in_phase(GuardPhase.BOUND).items():
            if report.roster_id != roster_id:
                return self.unfinishable(OtherActivation(member, report.roster_id, roster_id))
            if report.agreed_digest != digest:
                return self.unfinishable(OtherStart(member, report.hrs))
        return None

    def why_start_is_disputed(self) -> Problem | None:
        """Check that the members' initial watermarks are valid, and do not contradict what any member knows."""
        reports = {member: guard.report for member, guard in self.present.items()}
        for member, report in reports.items():
            if defect := watermark_defect(report.initial, self._key_id):
                return UnusableStart(member, self._key_id, str(defect))
        return self._never_signed_dispute(reports)

    def _never_signed_dispute(self, reports: Mapping[str, GuardStatus]) -> Problem | None:
        """Check whether an operator has declared that the key never signed, although a member knows of a signature."""
        never_signed = [
            member for member, report in reports.items() if report.initial.kind is WatermarkKind.NEVER_SIGNED
        ]
        # A bound guard's state file is no obstacle, because the guards will simply activate above its signature.
        watermarks = {
            member: report.state_file_signature
            for member, report in reports.items()
            if report.phase is GuardPhase.UNBOUND
        }
        # An initial watermark above height 0 is evidence of a signature too, whether or not the guard is bound.
        watermarks |= {member: report.initial for member, report in reports.items() if report.initial.hrs.height}
        with_sign_state = [member for member, watermark in watermarks.items() if watermark.kind is WatermarkKind.STATE]
        if not with_sign_state or not never_signed:
            return None
        disputing_member = with_sign_state[0]
        dispute = NeverSignedDisputed(tuple(never_signed), disputing_member, watermarks[disputing_member].hrs)
        if self.in_phase(GuardPhase.BOUND):
            return self.unfinishable(dispute)
        return CorrectAndRestart(dispute)

    def unfinishable(self, cause: Problem) -> Problem:
        return ActivationFailed(cause, tuple(self.in_phase(GuardPhase.BOUND)), self._key_id)

    def explain_unusable(self, report: GuardStatus) -> Problem:
        """Return what is wrong with a refused or disabled guard."""
        if report.phase is not GuardPhase.DISABLED:
            return Verbatim(report.reason)
        problem = DisabledBeforeActivation(report.reason, self._key_id)
        was_bound = _phase_reached(report) is not GuardPhase.DISABLED
        return JoinsAfterwards(problem) if was_bound else problem

    # ----------------------------------------------------------------------------------------------------- availability

    def why_waiting(self) -> Problem | None:
        """Describe the members that we are waiting for, or return None if all are connected and usable."""
        unusable_guards = {**self.in_phase(GuardPhase.REFUSED), **self.in_phase(GuardPhase.DISABLED)}
        problems: list[Problem] = [AwaitingMembers(self._describe_missing())] if self._missing else []
        problems += [
            MemberGuardUnusable(member, self.explain_unusable(report)) for member, report in unusable_guards.items()
        ]
        if not problems:
            return None
        if bound := self.in_phase(GuardPhase.BOUND):
            problems.append(ReadyToBegin(tuple(bound)))
        elif merge_watermarks(guard.report.initial for guard in self.present.values()) == UNKNOWN:
            problems.append(NotActivated(self._key_id))
        return all_of(problems)

    def _describe_missing(self) -> tuple[str, ...]:
        return tuple(f"{member} ({reason})" for member, reason in self._missing.items())

    def _roster_of(self, members: tuple[Member, ...]) -> RosterId:
        return first_roster(self._key_id, self._local_guard.report.key_hash, *members)


def _phase_reached(report: GuardStatus) -> GuardPhase:
    """Return the phase that a guard reached, even if it has since been disabled.

    Binding and activation are permanent, so they still count. A guard that was disabled before it bound remains
    `DISABLED`.
    """
    if report.phase is not GuardPhase.DISABLED or report.roster_id == NO_ROSTER:
        return report.phase
    # A guard announces the digest of its activation only until it is active.
    announces_digest = bool(report.agreed_digest)
    return GuardPhase.BOUND if announces_digest else GuardPhase.ARMED
