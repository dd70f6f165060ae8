"""Track heights that unverified guards skip or hold, and confirmations that nothing was signed there.

`core/guard/proof_rule.py` and `replica/filters/` decide which votes are skipped or held.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple

from cmkms.cluster.peers.messages import UnsignedHeight
from cmkms.core.guard.custody import Custody
from cmkms.core.guard.decide import MAX_HEIGHT_JUMP
from cmkms.core.guard.roster_id import RosterId
from cmkms.core.guard.status import GuardPhase, GuardStatus, ObservedGuard
from cmkms.core.guard.trust_transitions import Confirmed
from cmkms.monitoring.health import Participant
from cmkms.monitoring.logs import Log
from cmkms.monitoring.repeat_filter import RepeatFilter
from cmkms.problems.guards import GuardAwaitsProof, SentriesSilent
from cmkms.problems.signing import (
    ConfirmationNeeded,
    HeightSkipped,
    HeightSkippedUnseen,
    QuorumAwaitsBlock,
    QuorumAwaitsProof,
    QuorumSeesNoBlock,
)
from cmkms.replica.filters.ruling import Action
from cmkms.replica.filters.vote_filters import VoteFilters
from cmkms.replica.key.proof_forecast import ProofForecast, Prospect
from cmkms.replica.membership.guard_set import GuardSet
from cmkms.replica.ports import Send

STANDING_SECONDS: Final = 15.0
"""How long a skipped height is routine. On a live chain, the node requests the next, signable height sooner."""
SECOND_CONFIRMATION_SECONDS: Final = 600.0
"""How long an operator's confirmation waits for a second one, where the roster requires two."""


class _Confirmation(NamedTuple):
    """An operator's confirmation. It lapses at `expires`, or when the guard's roster or custody (`scope`) changes."""

    height: int
    expires: float
    scope: tuple[RosterId, Custody | None]


class AppliedConfirmation(NamedTuple):
    """A confirmed height, the monotonic time at which it took effect, and the replica on which it was given."""

    height: int
    at: float
    replica: str


class SkippedHeights:
    """Collects confirmations that a height is unsigned, and reports when an operator's confirmation is needed."""

    def __init__(self, guards: GuardSet, filters: VoteFilters, proof: ProofForecast, send: Send, log: Log) -> None:
        self._guards = guards
        self._filters = filters
        self._proof = proof
        self._others = guards.others
        self._send_to = send
        self._log = log
        self._repeats = RepeatFilter()
        self._verifier = guards.local.verifier
        self._skipped_height = 0
        """The height that the guards have been skipping since `_skipping_since`, or 0 if there is none."""
        self._skipping_since = 0.0
        self._confirmations: dict[str, _Confirmation] = {}
        """The confirmations that are waiting for a second one, by replica."""
        self.confirmed: AppliedConfirmation | None = None
        """The last confirmation that took effect, for display. The guards may have discarded it since."""

    # ---------------------------------------------------------------------------------------------------- confirmations

    @property
    def is_confirmable(self) -> bool:
        """Whether an operator's confirmation would help, because a guard is skipping a height or has a doubt."""
        if self.highest:
            return True
        return any(report.is_ours and not report.is_intact for report in self._active_reports)

    def is_plausible(self, height: int) -> bool:
        """Return False if every guard has voted above `height`, or if it is too far ahead to be signed."""
        lowest_watermark = min((report.hrs.height for report in self._active_reports), default=0)
        if not lowest_watermark:
            return height >= 1  # A key that has never signed can start anywhere.
        max_plausible = max(lowest_watermark, self.highest) + MAX_HEIGHT_JUMP
        return lowest_watermark <= height <= max_plausible

    @property
    def _active_reports(self) -> list[GuardStatus]:
        return [guard.report for guard in self._guards.all.values() if guard.report.phase is GuardPhase.ARMED]

    @property
    def members(self) -> dict[str, GuardStatus]:
        """The connected members that a confirmation can reach, with the reports of their guards."""
        roster = self._guards.roster
        return {
            member: guard.report
            for member, guard in self._guards.all.items()
            if roster is not None and guard.report.is_active_under(roster.id) and guard.report.is_ours
        }

    def members_allowing(self, height: int) -> list[str]:
        """Return the members whose guards report that they have a confirmation for `height`, or need none."""
        unverified = self._proof.unverified
        confirmed = {name for name, guard in unverified.items() if guard.is_confirmed and guard.needs_proof_at < height}
        return [
            member
            for member, report in self.members.items()
            if report.skipped < height and (report.is_intact or member in confirmed)
        ]

    def confirm_unsigned(self, height: int) -> None:
        """Allow signing at `height` and above, which the local operator has confirmed are unsigned."""
        self._count_confirmation(self._others.me, height)
        if self.needs_second_confirmation:
            self._confirm(height, self._others.me)  # A replica needs no second opinion on its own operator.
        for other in self._others:
            self._send_to(other.member, UnsignedHeight(self._guards.key_id, height, by_operator=True))

    @property
    def needs_second_confirmation(self) -> bool:
        """Whether an operator must confirm on a second replica before the peers will sign."""
        return self._others.me in self._confirmations

    def observe_remote(self, member: str, unsigned: UnsignedHeight) -> None:
        """Handle a confirmation that an operator gave on a peer. It takes effect once enough replicas have one."""
        if unsigned.by_operator:
            self._count_confirmation(member, unsigned.height)

    def _count_confirmation(self, member: str, height: int) -> None:
        """Record an operator's confirmation on `member`, and apply it once enough replicas have a valid one."""
        now = self._others.clock()
        report = self._guards.report
        scope = report.roster_id, report.custody
        self._confirmations[member] = _Confirmation(height, now + SECOND_CONFIRMATION_SECONDS, scope)
        valid_heights = [
            confirmation.height
            for confirmation in self._confirmations.values()
            if now < confirmation.expires and confirmation.scope == scope
        ]
        roster = self._guards.roster
        if roster is not None and len(valid_heights) >= roster.min_reports:
            # Use each confirmation only once, so that one that an interruption has voided cannot take effect again.
            self._confirmations.clear()
            self._confirm(max(valid_heights), member)

    def _confirm(self, height: int, replica: str) -> None:
        now = self._others.clock()
        self.confirmed = AppliedConfirmation(height, now, replica)
        self._verifier.apply(Confirmed(height))
        self._proof.update()
        # A faulty peer could send any number of confirmations, so only the local operator's are all logged.
        if replica == self._others.me or self._repeats.should_log(replica, now):
            fields = {"chain": self._guards.key_id, "height": height, "replica": replica}
            self._log.warning("an operator confirmed that a height is unsigned", **fields)

    # ----------------------------------------------------------------------------------------------------------- status

    def quorum_problem(self, participants: Sequence[Participant], needed: int) -> QuorumAwaitsBlock | None:
        """Return a problem if the quorum is incomplete only because some guards are waiting for proof."""
        # A participant's `guard` field holds the problem with its guard, if there is one.
        held_heights = [member.guard.height for member in participants if isinstance(member.guard, GuardAwaitsProof)]
        usable = [member for member in participants if not member.guard]
        shortfall = needed - len(usable)
        would_proof_complete_quorum = 0 < shortfall <= len(held_heights)
        if not would_proof_complete_quorum:
            return None
        match self._proof.prospect:
            case Prospect.NEW_BLOCK:
                return QuorumAwaitsBlock()
            case Prospect.UNKNOWN:
                return QuorumSeesNoBlock()
            case Prospect.CONFIRMATION:
                return QuorumAwaitsProof(self._guards.chain_id, max(held_heights))

    def forecast(self, available: Collection[str], needed: int) -> QuorumAwaitsBlock | None:
        """Return a problem if the `available` members would hold the next vote, and no new block is expected."""
        unverified = self._proof.unverified
        unverified_guards = [unverified[member] for member in available if member in unverified]
        held_heights = [guard.needs_proof_at for guard in unverified_guards if guard.needs_proof_at]
        if not held_heights:
            return None
        has_quorum_without_them = len(available) - len(held_heights) >= needed
        if has_quorum_without_them:
            return None
        match self._proof.prospect:
            case Prospect.NEW_BLOCK:
                return None
            case Prospect.UNKNOWN:
                return QuorumSeesNoBlock()
            case Prospect.CONFIRMATION:
                return ConfirmationNeeded(self._guards.chain_id, max(held_heights))

    @property
    def silent_sentries_problem(self) -> SentriesSilent | None:
        """The problem that names the unresponsive sentries for which a vote is being held, if any."""
        record = self._guards.local.record
        ruling = self._filters.ruling
        if record is None or ruling is None or ruling.rule.action is not Action.WAIT:
            return None
        case = self._filters.case(record, ruling.hrs)
        return SentriesSilent(tuple(sorted(case.silent_sentries)), ruling.hrs.height) if case.silent_sentries else None

    @property
    def highest(self) -> int:
        """The highest height that a member's guard is skipping or holding but could still sign, or 0."""
        held = self._filters.height_of(Action.WAIT) or 0
        skipped = [report.skipped for report in self._active_reports if report.is_ours]
        return max([held, *skipped])

    def recheck(self, own: GuardStatus, peers: Mapping[str, ObservedGuard]) -> None:
        """Record when the guards started to skip their current height."""
        height = _highest_skipped_height(own, peers)
        if height != self._skipped_height:
            self._skipped_height = height
            self._skipping_since = self._others.clock()

    @property
    def skip_problem(self) -> HeightSkipped | HeightSkippedUnseen | None:
        """The problem with a height that the guards have been skipping for long, unless the chain has moved on."""
        height = self._skipped_height
        if not height or self._others.clock() < self._skipping_since + STANDING_SECONDS:
            return None
        is_still_skipped = height == _highest_skipped_height(self._guards.report, self._guards.peers)
        if not is_still_skipped or self._proof.is_committed(height):
            return None
        if self._proof.prospect is Prospect.CONFIRMATION:
            return HeightSkipped(self._guards.chain_id, height)
        return HeightSkippedUnseen(height)


def _highest_skipped_height(own: GuardStatus, peers: Mapping[str, ObservedGuard]) -> int:
    """Return the highest height that a guard is skipping in order to sign the next one, or 0 if there is none."""
    reports = [own, *(guard.report for guard in peers.values())]
    # A guard that awaits proof reports a skipped height too, but would not sign the next one either.
    heights = [report.skipped for report in reports if report.is_ours and not report.awaits_proof]
    return max(heights, default=0)
