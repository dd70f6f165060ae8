"""Apply the custody rules of `core/guard/custody.py` to one key's local guard and to the members' reports.

An operator exports or reclaims a key or imports a state file on one replica, or a replica detects another signer. The
others follow.
"""

from collections.abc import Mapping

from cmkms.core.errors import DiskError, OperatorError, TryAgainError
from cmkms.core.guard.custody import NEVER_TRANSFERRED, Custody, Holder, next_custody
from cmkms.core.guard.roster import Roster, Watermark
from cmkms.core.guard.status import GuardPhase, GuardStatus, ObservedGuard
from cmkms.monitoring.logs import Log
from cmkms.problems import Problem
from cmkms.problems.guards import KeyExported, KeyTaken
from cmkms.replica.key.imported_vote import ImportedVote
from cmkms.replica.membership.guard_set import GuardSet


class KeyCustody:
    """One replica's view of who holds a key. Only `OpenKey` calls the methods that write to the guard."""

    def __init__(self, guards: GuardSet, log: Log) -> None:
        self._guards = guards
        self._log = log
        self._imported_vote = ImportedVote(guards.local.record)
        self._shared_stops: dict[str, Custody] = {}
        """For each peer, the local guard's custody when both were last seen to have stopped."""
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
    def needs_second_reclaim(self) -> bool:
        """Whether an operator must reclaim the key on a second replica before the peers resume signing."""
        roster = self._guards.roster
        if roster is None or not self.stopped_count:
            return False
        custodies = (self.own, *self._peer_custodies.values())
        return sum(custody.is_ours and custody >= self.own for custody in custodies) < roster.min_reports

    def require_reclaimable(self) -> None:
        """Raise `TryAgainError` or `OperatorError` if the stopped members would not follow a reclaim here."""
        roster = self._guards.roster
        if roster is None or not self.stopped_count:
            return
        peers = self._peer_custodies
        connected_count = 1 + len(peers)
        if connected_count < roster.needed:
            raise TryAgainError(
                f"only {connected_count} of {len(roster.members)} guards are connected, and a reclaim needs "
                f"{roster.needed}; start the other replicas"
            )
        stopped = sorted(member for member, custody in peers.items() if not custody.is_ours)
        if self.own.is_ours and connected_count - len(stopped) < roster.needed:
            # They would have no evidence that this command came after their stop.
            raise OperatorError(f"this replica's guard has not stopped; run this command on {' or '.join(stopped)}")

    def is_reclaimed_by(self, member: str) -> bool:
        """Return True if a peer reports a reclaim that the local guard has not adopted."""
        peer = self._guards.others.get(member)
        report = None if peer is None else peer.guards.get(self._guards.key_id)
        return report is not None and report.is_ours and (report.custody or NEVER_TRANSFERRED) > self.own

    @property
    def _peer_reports(self) -> dict[str, GuardStatus]:
        roster = self._guards.roster
        return {} if roster is None else _reports_of_members(roster, self._guards.peers)

    @property
    def _peer_custodies(self) -> dict[str, Custody]:
        return _custodies_in(self._peer_reports)

    def transfer(self, holder: Holder) -> None:
        """Record an export, takeover or reclaim that happened on this replica.

        Raises:
            OperatorError: If this replica has no guard or the write fails.
        """
        guard = self._guards.local
        before = self.own
        if guard.refused:
            raise OperatorError("this replica has no guard")
        try:
            guard.transfer_custody(holder, [*self._peer_custodies.values()])
        except DiskError as error:
            raise OperatorError(str(error)) from error
        if holder is Holder.OURS or holder is not before.holder:
            self._log_holder()
        self.note_reports()

    def note_reports(self) -> None:
        """Take note of the peers' reports. Call this as soon as one changes, because the next one may replace it."""
        own = self.own
        if not own.is_ours:
            for member, custody in self._peer_custodies.items():
                if not custody.is_ours and custody >= own:
                    self._shared_stops[member] = own
        if self._imported_vote.is_pending and (record := self._guards.local.record) is not None:
            self._imported_vote.compare(record, self._peer_reports.values())

    def node_disconnected(self) -> None:
        """Allow a peer's reclaim to interrupt the guard again. `follow` may never see that the node was gone."""
        self._has_interrupted = False

    def follow(self, roster: Roster, peers: Mapping[str, ObservedGuard], *, is_served: bool) -> None:
        """Adopt a later custody that the peers report. Raises `DiskError` if the write fails."""
        guard = self._guards.local
        before = self.own
        if not is_served:
            self._has_interrupted = False
        if before == NEVER_TRANSFERRED and not any(peer.report.reports_transfer for peer in peers.values()):
            return  # Most keys never change hands, and this runs every second for each of them.
        reported = _custodies_in(_reports_of_members(roster, peers))
        custody = next_custody(
            before,
            [*reported.values()],
            resumed=[custody for member, custody in reported.items() if self._shared_stops.get(member) == before],
            min_reports=roster.min_reports,
            quorum=roster.needed,
            is_served=is_served,
        )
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
                self._log_holder()
            self.note_reports()

    # ------------------------------------------------------------------------------------------------------ state files

    @property
    def has_unshared_import(self) -> bool:
        """Whether a state file was imported here, and the reclaim that makes the other guards unproven is still due."""
        return self._imported_vote.needs_reclaim

    def note_import(self, vote: Watermark) -> None:
        """Take note of the vote in a state file. Call this before the peers can learn its signature."""
        self._imported_vote.note(vote)
        self.note_reports()

    def share_import(self, roster: Roster) -> bool:
        """Reclaim the key if an import requires it, and return True if so. Raises `DiskError` if the write fails."""
        self.note_reports()
        if not self._imported_vote.needs_reclaim:
            return False
        return self._imported_vote.reclaim(self._guards.local, roster, self._peer_reports.values())

    def has_followed(self, guard: ObservedGuard) -> bool:
        """Return True if a member's guard has caught up with the local guard's custody."""
        return (guard.report.custody or NEVER_TRANSFERRED) >= self.own

    # -------------------------------------------------------------------------------------------------------- reporting

    def _log_holder(self) -> None:
        key_id = self._guards.key_id
        match self.own.holder:
            case Holder.OURS:
                self._log.warning("the key was reclaimed", chain=key_id)
            case Holder.EXPORTED:
                self._log.warning("the key was exported to another signer; signing has stopped", chain=key_id)
            case Holder.TAKEN:
                self._log.critical("the key was taken by another signer; signing has stopped", chain=key_id)


def _reports_of_members(roster: Roster, peers: Mapping[str, ObservedGuard]) -> dict[str, GuardStatus]:
    """Return the reports of the peers whose guards are active members of `roster`."""
    roster_id = roster.id
    return {
        member: guard.report
        for member, guard in peers.items()
        if guard.report.is_active_under(roster_id) and roster.has(guard.member)
    }


def _custodies_in(reports: Mapping[str, GuardStatus]) -> dict[str, Custody]:
    return {member: report.custody or NEVER_TRANSFERRED for member, report in reports.items()}
