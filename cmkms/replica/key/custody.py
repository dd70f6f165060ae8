"""Apply the custody rules of `core/guard/custody.py` to one key's local guard and to the members' reports.

An operator exports or reclaims a key or imports a state file on one replica, or a replica detects another signer. The
others follow.
"""

from __future__ import annotations

from collections.abc import Mapping

from cmkms.cluster.compat import UncountedCustody, may_lack_custody_counter
from cmkms.core.errors import DiskError, OperatorError
from cmkms.core.guard.custody import NEVER_TRANSFERRED, Custody, Holder, next_custody
from cmkms.core.guard.roster import Roster, Watermark
from cmkms.core.guard.status import GuardPhase, GuardStatus, ObservedGuard
from cmkms.monitoring.logs import Log
from cmkms.problems import Problem
from cmkms.problems.guards import KeyExported, KeyTaken
from cmkms.replica.key.imported_vote import ImportedVote, reports_needed
from cmkms.replica.membership.guard_set import GuardSet


class KeyCustody:
    """One replica's view of who holds a key. Only `OpenKey` calls the methods that write to the guard."""

    def __init__(self, guards: GuardSet, log: Log) -> None:
        self._guards = guards
        self._log = log
        self._uncounted = UncountedCustody()
        self._imported_vote = ImportedVote(guards.local.record)
        self._has_state_file = False
        """Whether the home has had a state file at the guard's watermark since the last `follow`."""
        self._has_interrupted = False
        """Whether a peer's reclaim has made the guard unproven since the node connected."""

    @property
    def own(self) -> Custody:
        """The custody in the local guard's record."""
        record = self._guards.local.record
        return record.custody if record is not None and record.armed else NEVER_TRANSFERRED

    @property
    def problem(self) -> Problem | None:
        """Why the local guard has stopped signing, or None if the key is ours."""
        own = self.own
        if own.is_ours:
            return None
        return KeyTaken() if own.holder is Holder.TAKEN else KeyExported()

    @property
    def cluster_problem(self) -> Problem | None:
        """Why any member's guard has stopped signing, or None if the key is ours on all of them."""
        if not self.stopped_count:
            return None
        return KeyTaken() if self.is_taken else KeyExported()

    @property
    def stopped_count(self) -> int:
        """The number of members whose guards have stopped signing because another signer has the key."""
        stopped_peers = sum(not report.is_ours for report in self._peer_reports.values())
        return stopped_peers if self.own.is_ours else stopped_peers + 1

    @property
    def is_taken(self) -> bool:
        """Whether any member has stopped signing because another signer was detected."""
        custodies = (self.own, *(report.custody for report in self._peer_reports.values()))
        return any(custody is not None and custody.holder is Holder.TAKEN for custody in custodies)

    @property
    def may_still_sign(self) -> bool:
        """Whether the members that have not stopped, or are about to resume, could still form a quorum."""
        roster = self._guards.roster
        if roster is None:
            return False
        custodies = [self.own, *self._uncounted.interpret(self.own, self._peer_reports)]
        reclaims = [custody for custody in custodies if custody.is_ours]
        # Count down from all members, because one that has not reported may still be signing.
        possible_signers = len(roster.members)
        for custody in custodies:
            # A member that has stopped will resume if the others report a later reclaim.
            eventual_custody = next_custody(custody, reclaims, min_reports=roster.min_reports, is_served=False)
            if not eventual_custody.is_ours:
                possible_signers -= 1
        return possible_signers >= roster.needed

    @property
    def needs_second_reclaim(self) -> bool:
        """Whether an operator must reclaim the key on a second replica before the peers resume signing."""
        roster = self._guards.roster
        if roster is None or not self.stopped_count:
            return False
        confirmations = sum(self._confirms_reclaim(report) for report in self._peer_reports.values())
        if self.own.is_ours:
            confirmations += 1
        return confirmations < roster.min_reports

    def _confirms_reclaim(self, report: GuardStatus) -> bool:
        """Return True if a peer is signing because of a reclaim, and not because it has missed the last export."""
        if not report.is_ours:
            return False
        custody = report.custody or NEVER_TRANSFERRED
        return report.announces_reclaim or custody >= self.own

    @property
    def would_export_be_undone(self) -> bool:
        """Whether a peer with an earlier release is still announcing the last reclaim, which would undo an export."""
        reports = self._peer_reports.values()
        # Only an earlier release reports no custody.
        return self.own.is_ours and any(report.announces_reclaim and report.custody is None for report in reports)

    def is_reclaimed_by(self, member: str) -> bool:
        """Return True if a peer reports a reclaim that the local guard has not adopted."""
        peer = self._guards.others.get(member)
        report = None if peer is None else peer.guards.get(self._guards.key_id)
        return report is not None and report.is_ours and (report.custody or NEVER_TRANSFERRED) > self.own

    @property
    def _peer_reports(self) -> dict[str, GuardStatus]:
        roster = self._guards.roster
        return {} if roster is None else _reports_of_members(roster, self._guards.peers)

    def transfer(self, holder: Holder) -> None:
        """Record an export, takeover or reclaim that happened on this replica.

        Raises:
            OperatorError: If this replica has no guard or the write fails.
        """
        guard = self._guards.local
        before = self.own
        reports = self._peer_reports
        if guard.refused:
            raise OperatorError("this replica has no guard")
        try:
            guard.transfer_custody(holder, self._uncounted.interpret(before, reports))
        except DiskError as error:
            raise OperatorError(str(error)) from error
        if holder is Holder.OURS or holder is not before.holder:
            self._note_new_holder()
        self._announce(reports)

    def node_disconnected(self) -> None:
        """Allow a peer's reclaim to interrupt the guard again. `follow` may never see that the node was gone."""
        self._has_interrupted = False

    def follow(self, roster: Roster, peers: Mapping[str, ObservedGuard], *, is_served: bool) -> None:
        """Adopt a later custody that the peers report. Raises `DiskError` if the write fails."""
        guard = self._guards.local
        before = self.own
        if not is_served:
            self._has_interrupted = False
        has_state_file = self._has_state_file
        self._has_state_file = False  # `note_import` sets this again for as long as the file is there.
        if before == NEVER_TRANSFERRED and not any(peer.report.reports_transfer for peer in peers.values()):
            return  # Most keys never change hands, and this runs every second for each of them.
        reports = _reports_of_members(roster, peers)
        reported = self._uncounted.interpret(before, reports)
        min_reports = reports_needed(before, roster, reports.values(), has_state_file=has_state_file)
        custody = next_custody(before, reported, min_reports=min_reports, is_served=is_served)
        # Adopting a reclaim while the validator is signing costs a block. A lying peer could repeat that to keep it
        # from signing for good, so we allow only one such interruption until the node reconnects.
        is_interruption = is_served and before.is_ours
        is_repeated_interruption = is_interruption and self._has_interrupted
        may_adopt = guard.phase is GuardPhase.ARMED and not is_repeated_interruption
        if custody != before and may_adopt:
            guard.adopt_custody(custody)
            if is_interruption:
                self._has_interrupted = True
            if custody.holder is not before.holder:
                self._note_new_holder()
        self._announce(reports)

    # ------------------------------------------------------------------------------------------------------ state files

    @property
    def has_unshared_import(self) -> bool:
        """Whether a state file was imported here, and the reclaim that makes the other guards unproven is still due."""
        return self._imported_vote.needs_reclaim

    def note_import(self, vote: Watermark) -> None:
        """Take note of the vote in a state file. Call this before the peers can learn its signature."""
        self._has_state_file = vote.hrs == self._guards.report.hrs
        self._imported_vote.note(vote)
        self.compare_import()

    def compare_import(self) -> None:
        """Check whether a peer lacks the imported vote. Call this as soon as one connects, before it can catch up."""
        if self._imported_vote.is_pending and (record := self._guards.local.record) is not None:
            self._imported_vote.compare(record, self._peer_reports.values())

    def share_import(self, roster: Roster) -> bool:
        """Reclaim the key if an import requires it, and return True if so. Raises `DiskError` if the write fails."""
        self.compare_import()
        if not self._imported_vote.needs_reclaim:
            return False
        return self._imported_vote.reclaim(self._guards.local, roster, self._peer_reports.values())

    def has_followed(self, guard: ObservedGuard) -> bool:
        """Return True if a member's guard has caught up with the local guard's custody, or has no way to report it."""
        peer = self._guards.others.get(guard.member_id)
        if peer is not None and may_lack_custody_counter(peer):
            return True
        return (guard.report.custody or NEVER_TRANSFERRED) >= self.own

    # -------------------------------------------------------------------------------------------------------- reporting

    def _note_new_holder(self) -> None:
        """Log who holds the key now. After a reclaim, also note that the other members have yet to learn of it."""
        key_id = self._guards.key_id
        roster = self._guards.roster
        me = self._guards.files.member_id
        match self.own.holder:
            case Holder.OURS:
                members = roster.members if roster else ()
                self._uncounted.reclaimed(member.id for member in members if member.id != me)
                self._log.warning("the key was reclaimed", chain=key_id)
            case Holder.EXPORTED:
                self._log.warning("the key was exported to another signer; signing has stopped", chain=key_id)
            case Holder.TAKEN:
                self._log.critical("the key was taken by another signer; signing has stopped", chain=key_id)

    def _announce(self, reports: Mapping[str, GuardStatus]) -> None:
        """Keep announcing a reclaim for as long as a peer with an earlier release has yet to learn of it."""
        self._guards.announcement.announces_reclaim = self._uncounted.update(self.own, reports)


def _reports_of_members(roster: Roster, peers: Mapping[str, ObservedGuard]) -> dict[str, GuardStatus]:
    """Return the reports of the peers whose guards are active members of `roster`."""
    roster_id = roster.id
    return {
        member: guard.report
        for member, guard in peers.items()
        if guard.report.is_active_under(roster_id) and roster.has(guard.member)
    }
