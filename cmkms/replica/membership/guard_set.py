"""One replica's view of a key's guards: the local guard, the peers' reports and the current roster."""

from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from cmkms.cluster.other_replicas import OtherReplicas
from cmkms.common.reports import UNUSED_STATE, ProofReason
from cmkms.core.guard.initial_watermark import UNKNOWN, InitialWatermark
from cmkms.core.guard.roster import Roster
from cmkms.core.guard.status import GuardPhase, GuardStatus, ObservedGuard, short_reason
from cmkms.core.membership.voting import VotingGuard
from cmkms.core.votes.hrs import HRS
from cmkms.keys.guard_files import GuardFiles
from cmkms.problems import Problem, problem_of, text_of
from cmkms.replica.filters.watermark_reset import WatermarkReset


@dataclass(slots=True)
class Membership:
    """Holds a key's current roster, which is None until the key is active here, and its last watermark reset."""

    roster: Roster | None = None
    reset: WatermarkReset | None = None


@dataclass(slots=True)
class Announcement:
    """The information that a replica reports about its guard in addition to the guard's record."""

    initial: InitialWatermark = UNKNOWN
    """The initial watermark, if this replica's operator has set one."""
    proposed_digest: bytes = b""
    """The digest of the activation that this replica proposes, or empty."""
    later_signature: InitialWatermark = UNKNOWN
    """A later signature found in the home directory that the guard does not have."""
    has_unused_state: bool = False
    """Whether the home has a state file at height 0."""
    refused: Problem | None = None
    """Why the state file keeps the guard out of the activation."""
    unapplied_state: Problem | None = None
    """Why the active guard has not applied the state file in its home."""


class GuardSet:
    """A key's local guard, together with the peers' reports about their guards."""

    def __init__(self, files: GuardFiles, local: VotingGuard, others: OtherReplicas, membership: Membership) -> None:
        self.files = files
        self.key_id: Final = files.key_id
        self.chain_id: Final = files.chain_id
        self.local: Final = local
        self.others: Final = others
        self.membership: Final = membership
        self.announcement: Final = Announcement()

    @property
    def roster(self) -> Roster | None:
        return self.membership.roster

    @property
    def is_active(self) -> bool:
        """Whether the key has a roster."""
        return self.membership.roster is not None

    @property
    def is_closed(self) -> bool:
        """Whether the local guard has stopped accepting votes until the next roster is installed."""
        roster = self.membership.roster
        return self.local.closed is not None and roster is not None and roster.has(self.own.member)

    @property
    def report(self) -> GuardStatus:
        """The local guard's status, as sent to the peers."""
        announcement = self.announcement
        key_hash = self.files.key_hash
        if self.local.refused or announcement.refused:
            return GuardStatus(self.key_id, key_hash, GuardPhase.REFUSED, reason=short_reason(str(self.refusal)))
        note = "" if announcement.unapplied_state is None else text_of(self.note)
        status = self.local.report(
            self.key_id,
            key_hash,
            initial=announcement.initial,
            agreed_digest=announcement.proposed_digest,
            note=note,
        )
        # The `state_file_signature` field tells the peers what the previous signer's state file in this home shows.
        if announcement.later_signature != UNKNOWN:
            return replace(status, state_file_signature=announcement.later_signature)
        if announcement.has_unused_state and status.phase is GuardPhase.UNBOUND:
            return replace(status, state_file_signature=UNUSED_STATE)
        return status

    @property
    def refusal(self) -> Problem | None:
        """The reason, if any, why the replica refuses to use the local guard."""
        return problem_of(self.local.refused) if self.local.refused else self.announcement.refused

    @property
    def note(self) -> Problem | None:
        """A problem that needs an operator's attention even though the local guard is signing."""
        return self.announcement.unapplied_state if self.local.phase is GuardPhase.ARMED else None

    @property
    def own(self) -> ObservedGuard:
        """The local guard, as the peers see it."""
        return ObservedGuard(self.files.member_id, self.files.identity, self.report)

    @property
    def peers(self) -> dict[str, ObservedGuard]:
        """The guards of the connected peers."""
        return self.others.guards(self.key_id)

    @property
    def has_unproven_peer(self) -> bool:
        """Whether a peer's guard needs proof because another signer has had the key."""
        reports = (peer.proof_report for peer in self.others if peer.proof_report is not None)
        reasons = {guard.reason for report in reports for guard in report.guards if guard.key_id == self.key_id}
        return not reasons.isdisjoint({ProofReason.HANDED_OVER, ProofReason.UNKNOWN_VOTE})

    @property
    def all(self) -> dict[str, ObservedGuard]:
        """The local guard, followed by those of the connected peers."""
        return {self.files.member_id: self.own, **self.others.guards(self.key_id)}

    @property
    def highest_vote(self) -> HRS:
        """The highest vote reported by any guard."""
        return max(guard.report.hrs for guard in self.all.values())
