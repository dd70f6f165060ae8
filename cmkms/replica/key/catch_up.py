"""Advance the local guard's watermark to cover signatures that were issued without it.

We learn of such signatures from peers, or when an operator copies another signer's state file into the home directory.
The guard then accepts nothing new at or below that point, so a key can be migrated back from another signer without
stopping any replica.
"""

from contextlib import suppress

from msgspec.structs import replace

from cmkms.core.errors import DiskError, OperatorError
from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.guard import Guard
from cmkms.core.guard.initial_watermark import UNKNOWN
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.roster import Watermark
from cmkms.core.guard.roster_id import majority
from cmkms.core.guard.status import GuardPhase, ObservedGuard
from cmkms.keys.guard_files import last_known_signature, read_home_state, set_state_file_aside
from cmkms.keys.state_file import SignState
from cmkms.monitoring.logs import Log
from cmkms.problems import Problem, problem_of
from cmkms.problems.guards import StateAtNonMember, StateUnapplied, StateUnknownToMost
from cmkms.replica.home.guard_opening import SIGNED_ELSEWHERE, state_objection
from cmkms.replica.key.custody import KeyCustody
from cmkms.replica.key.predictions import knows
from cmkms.replica.membership.guard_set import GuardSet
from cmkms.signing.last_signature import Signatures


class CatchUp:
    """Keeps one key's local guard up to date with the last known signature."""

    def __init__(self, guards: GuardSet, custody: KeyCustody, disk: Disk, signatures: Signatures, log: Log) -> None:
        self._guards = guards
        self._custody = custody
        self._disk = disk
        self._signatures = signatures
        self._log = log
        self._last_warning = ""

    def raise_guard(self) -> None:
        """Raise an active guard to the last known signature. On a disk failure, the guard disables itself."""
        guard = self._guards.local
        record = self._current_record()
        with suppress(DiskError):
            self._import_state_file(guard, record)
            if record is not None:
                self._raise_to_last_signature(guard)

    def _current_record(self) -> GuardRecord | None:
        """Return the guard's record if it is active under the roster that the signatures belong to."""
        guard = self._guards.local
        if guard.record is None or guard.phase is not GuardPhase.ARMED:
            return None
        # Signatures from another roster may predate a watermark reset, and applying them would undo it.
        if guard.record.roster_id.number != self._signatures.roster_number:
            return None
        return guard.record

    def _raise_to_last_signature(self, guard: Guard) -> None:
        """Raise the guard to the cluster's last signature, if it was issued under the guard's roster."""
        issued = self._signatures.last
        record = guard.record
        if issued is None or record is None:
            return
        if issued.hrs < record.hrs:
            return
        if (issued.hrs, issued.sign_bytes) == (record.hrs, record.sign_bytes):
            return
        if issued.roster_number == record.roster_id.number:
            # If the guard holds a different, never-signed vote at this HRS, the HRS becomes blocked.
            guard.raise_to(issued.hrs, issued.sign_bytes)

    def _import_state_file(self, guard: Guard, record: GuardRecord | None) -> None:
        """Apply the state file and rename it once a majority of guards reflect it, or report why we cannot.

        `record` is None unless the guard is active under the current roster.
        """
        self._guards.announcement.unapplied_state = None
        event = "found a state file"
        problem: Problem | None = None
        try:
            state = read_home_state(self._guards.files)
            if state is None:
                return
            if record is None:
                event = "cannot apply the state file, because this replica has no active guard"
                problem = StateAtNonMember()
            elif problem := state_objection(self._guards.files, record):
                event = "the state file in this home was not applied to the guard"
            elif self._apply_state(state, guard, record):
                # A majority of the guards now reflect the file, so it is no longer needed.
                notice = set_state_file_aside(self._guards.files, self._disk, guard.record or record)
                if notice:
                    self._warn(event, str(notice))
            else:
                problem = StateUnknownToMost()
        except OperatorError as error:
            # The file may be incomplete because it is still being copied.
            event = "the state file in this home cannot be used"
            problem = problem_of(error)
        if problem:
            # Announce this to the peers too, since an operator may check any replica before starting a node.
            self._guards.announcement.unapplied_state = StateUnapplied(problem)
            self._warn(event, str(problem))

    def _apply_state(self, state: SignState, guard: Guard, record: GuardRecord) -> bool:
        """Raise the local guard to `state`, tell the peers, and return True once a majority of guards reflect it."""
        later_signature = last_known_signature(self._guards.files, record)
        if later_signature != UNKNOWN:
            guard.raise_to(later_signature.hrs, later_signature.sign_bytes, elsewhere=True)
            self._log.warning(SIGNED_ELSEWHERE, chain=self._guards.files.key_id, signed_at=str(later_signature.hrs))
        self._custody.note_import(Watermark(state.hrs, state.sign_bytes))
        record = guard.record or record  # Raising the guard has replaced its record.
        if state.signature is not None and state.hrs == record.hrs:
            # Peers treat this like any other signature and raise their guards. Announce it even if our guard was
            # already raised, which happens at startup or on activation.
            self._signatures.learn(replace(state, roster_number=record.roster_id.number))
        return self._majority_knows(state)

    def _majority_knows(self, state: SignState) -> bool:
        """Return True if a majority of guards would reject what conflicts with `state`, and follow our custody."""
        roster = self._guards.roster
        if roster is None or self._custody.has_unshared_import:
            return False
        members = [guard for guard in self._guards.all.values() if roster.has(guard.member)]
        informed_count = sum(guard.report.is_active_under(roster.id) and self._knows(guard, state) for guard in members)
        return informed_count >= majority(len(roster.members))

    def _knows(self, guard: ObservedGuard, state: SignState) -> bool:
        """Return True if a guard is past `state`, or has that vote and has also adopted our custody."""
        if guard.report.hrs > state.hrs:
            return True
        return knows(guard.report, state.hrs, state.sign_bytes) and self._custody.has_followed(guard)

    def _warn(self, event: str, reason: str) -> None:
        if reason and reason != self._last_warning:
            self._last_warning = reason
            self._log.warning(event, chain=self._guards.files.key_id, why=reason)
