"""The guard: evaluates requests against its durable record, and writes the record before responding ACCEPTED.

It handles one request at a time. It never acts on a record that is not on disk and accepts nothing once disabled.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Final

from msgspec.structs import replace

from cmkms.core.errors import CmkmsError, DiskError, GuardBugError, GuardInvariantError, updates_guard
from cmkms.core.guard.activation_marker import (
    GuardLocation,
    GuardRefusedError,
    members_in,
    read_expected_guard,
    write_expected_guard,
    write_founders,
)
from cmkms.core.guard.custody import Custody, Holder
from cmkms.core.guard.decide import (
    Accepted,
    AcceptRequest,
    Decision,
    Refused,
    RefusedBecause,
    decide,
)
from cmkms.core.guard.disabled import DisabledReason, DisabledState
from cmkms.core.guard.host import GuardHost
from cmkms.core.guard.initial_watermark import (
    UNKNOWN,
    InitialWatermark,
    WatermarkKind,
    merge_watermarks,
    sanitized_watermark,
    watermark_defect,
)
from cmkms.core.guard.liveness_marker import LivenessMarker, Mark
from cmkms.core.guard.messages import digest_of
from cmkms.core.guard.record_file import GuardCorruptError, GuardFile, LowersWatermarkError, readable_record
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.roster import Roster, Watermark, is_valid_membership
from cmkms.core.guard.roster_id import (
    FIRST_ROSTER,
    NO_ROSTER,
    Member,
    RosterId,
    activation_digest,
    first_roster,
    majority,
    roster_hash,
)
from cmkms.core.guard.status import PHASE_TRANSITIONS, GuardPhase, GuardStatus, short_reason, with_custody
from cmkms.core.guard.trust_transitions import Interrupted, Vouched
from cmkms.core.guard.verifier import GuardClocks, GuardVerifier
from cmkms.core.votes.hrs import HRS, NEVER, Step, chain_and_hrs_of
from cmkms.core.votes.names import KeyId, chain_of


class Guard:
    """The guard for one chain and key.

    `file` is None if the file's contents cannot be trusted or the replica refuses to use it.
    """

    def __init__(
        self,
        files: GuardLocation,
        file: GuardFile | None,
        disabled_state: DisabledState,
        clocks: GuardClocks,
        host: GuardHost,
        *,
        refused: GuardRefusedError | None = None,
    ) -> None:
        """Raise `GuardInvariantError` unless the guard has a file, is disabled or is `refused`."""
        if file is None and disabled_state.disabled is None and not refused:
            raise GuardInvariantError(f"guard {files.path} has no file, but is neither disabled nor refused")
        self._files = files
        self._disk = disabled_state.disk
        self.path: Final = files.path
        self._file = file
        self._clocks = clocks
        self._host = host
        is_disabled_without_file = file is None and not refused
        self._salvaged_record = readable_record(files.path) if is_disabled_without_file else None
        """The newest readable record of a guard that was opened as disabled. No vote is decided from it."""
        self._report: GuardStatus | None = None
        self._report_inputs: object = None
        """The values from which the cached `_report` was built."""
        self._is_stopping = False
        self.verifier: Final = GuardVerifier(files.key_id, clocks, host)
        """Tracks how far this guard can trust its watermark."""
        self.disabled_state = disabled_state
        self.refused: Final = refused
        """The reason the replica refuses to use this guard until it restarts. If set, no file is read."""
        record = None if file is None else file.record
        self._members = () if refused else members_in(files.marker_file, record)
        if record is not None and not self._members:
            self._members = members_in(files.founders_file, record)  # A guard has no marker until it is active.
        self.joins = False
        """Whether the guard is waiting for a roster that includes it, instead of taking part in an activation."""
        self._load()

    def _load(self) -> None:
        """Load any additional state that a subclass keeps in other files."""

    @property
    def record(self) -> GuardRecord | None:
        """The durable record or, for a disabled guard, the newest readable one. None if there is neither."""
        return self._file.record if self._file is not None else self._salvaged_record

    @property
    def members(self) -> tuple[Member, ...]:
        """The members of the guard's roster, sorted by ID. Empty if it has no roster or they are unknown."""
        return self._members

    @property
    def phase(self) -> GuardPhase:
        record = self.record
        if self.refused:
            return GuardPhase.REFUSED
        if self.disabled is not None or record is None:
            return GuardPhase.DISABLED
        return _phase_of(record)

    @property
    def disabled(self) -> DisabledReason | None:
        return self.disabled_state.disabled

    def accept(self, request: AcceptRequest) -> Decision:
        """Evaluate one request. If the result is `Accepted`, the sign-bytes are already durable.

        A guard that may have lost votes can first raise its watermark to its peers', even if it then rejects the
        request. A failed write disables the guard and results in `Refused`.
        """
        disabled = self.disabled_state.disabled  # Bypasses the property to save a call per signature.
        if disabled is not None or self._file is None:
            cause = self.refused or disabled  # Never None: `__init__` requires one of them if there is no file.
            reason = cause.reason if isinstance(cause, DisabledReason) else str(cause)
            return Refused(RefusedBecause.DISABLED, reason)
        if self._is_stopping:
            return Refused(RefusedBecause.NOT_READY, "the guard is closed because this process is shutting down")
        try:
            obstacle = self.verifier.check_vote(self._file.record, request)
            while isinstance(obstacle, Watermark):  # The guard has to catch up with its peers first.
                self.raise_to(obstacle.hrs, obstacle.sign_bytes)
                obstacle = self.verifier.check_vote(self._file.record, request)
            if obstacle is not None:
                return obstacle
            record = self._file.record
            decision = decide(record, request)
            is_new_vote = isinstance(decision, Accepted) and decision.advances
            if not is_new_vote:
                return decision
            advanced = record.advanced(request.hrs, request.sign_bytes, int(self._clocks.wall()))
            if record.is_unproven:
                advanced = replace(advanced, is_unproven=False)  # This vote has passed the proof rule in `check_vote`.
            self._write(advanced)
        except DiskError as error:
            return Refused(RefusedBecause.DISABLED, str(error))
        except CmkmsError, GuardBugError:
            raise
        except Exception as error:  # `updates_guard` is inlined here to save a call per signature.
            raise GuardBugError(f"{type(error).__name__} in Guard.accept") from error
        return decision

    @updates_guard()
    def raise_to(self, hrs: HRS, sign_bytes: bytes | None, *, elsewhere: bool = False) -> bool:
        """Raise the watermark to a signature that was issued without this guard, and return True if it changed.

        The new watermark blocks `hrs` instead of storing `sign_bytes` if they belong to another HRS, if different bytes
        may have been signed there, or if the key is not ours. Set `elsewhere` to import another signer's state. That
        signer may have issued more signatures, so if the watermark changes, the next vote needs proof.

        Raises:
            LowersWatermarkError: If `hrs` is below the watermark.
            DiskError: If the guard is disabled, or the write fails and disables it.
        """
        record = self._usable_record()
        if hrs < record.hrs:
            raise LowersWatermarkError(f"the guard's watermark is at {record.hrs} and cannot be lowered to {hrs}")
        if not record.custody.is_ours:
            sign_bytes = None
        signed = sanitized_watermark(Watermark(hrs, sign_bytes), record.key_id)
        raised = record.raised(hrs, signed.sign_bytes, int(self._clocks.wall()))
        if raised is record:  # The watermark already covers the signature.
            return False
        raised = replace(raised, sequence=record.sequence + 1)
        if elsewhere:
            self._write_unproven(replace(raised, is_imported=True))
        else:
            self._write(raised)
        return True

    @updates_guard()
    def mark_unproven(self) -> None:
        """Record that another signer may have signed past the watermark. Raises `DiskError` on failure."""
        record = self._usable_record()
        self._write_unproven(replace(record, sequence=record.sequence + 1))

    def _write_unproven(self, record: GuardRecord) -> None:
        """Store a record after another signer has had the key, and discard the evidence from before."""
        self._write(record.unproven_if_ours())
        self.verifier.apply(Interrupted())

    @updates_guard()
    def load_liveness(self, open_marker: Callable[[bytes], LivenessMarker]) -> Mark | None:
        """Take over this guard file's liveness marker, and return what the previous process left in it.

        A recent marker that matches the file ends the doubt about lost votes.
        """
        if (record := self.record) is None:
            return None
        marker = open_marker(record.file_id)
        self.verifier.start(record, marker)
        return marker.found

    def tick(self) -> None:
        """Recover lost votes from the other guards. Called at least once a second."""
        record = self.record
        if record is None or not record.armed:
            return
        try:
            recovered = self.verifier.tick(record)
            if recovered is not None:
                self.raise_to(recovered.hrs, recovered.sign_bytes)
        except DiskError:
            return  # A failed write disables the guard, which reports the error.
        except CmkmsError, GuardBugError:
            raise
        except Exception as error:  # As in `accept`.
            raise GuardBugError(f"{type(error).__name__} in Guard.tick") from error

    @updates_guard()
    def transfer_custody(self, holder: Holder, reported: Sequence[Custody] = ()) -> None:
        """Record an export, takeover or reclaim, superseding those `reported` by peers. May raise `DiskError`."""
        record = self._usable_record()
        self._write_custody(record, record.custody.transferred(holder, reported))

    def mark_exported(self) -> None:
        """Export the key without consulting any peer. Raises `DiskError` on failure."""
        self.transfer_custody(Holder.EXPORTED)

    @updates_guard()
    def adopt_custody(self, custody: Custody) -> None:
        """Store the result of `next_custody`, unless the record is as recent. Raises `DiskError` on failure."""
        record = self._usable_record()
        if custody > record.custody:
            self._write_custody(record, custody)

    def _write_custody(self, record: GuardRecord, custody: Custody) -> None:
        """Store a new custody. Every reclaim leaves the record unproven, as a guard can miss the preceding export."""
        self._write_unproven(replace(record, sequence=record.sequence + 1, custody=custody))

    # -------------------------------------------------------------------------------- activation and membership changes

    def wait_for_roster(self) -> None:
        """Stay out of any activation, because this guard replaces one that may have signed."""
        self.joins = True

    @property
    def founders(self) -> frozenset[tuple[str, bytes]]:
        """The IDs and identities that must activate this key's successor: its members, as long as this guard signs."""
        record = self.record
        is_signing = record is not None and record.armed and record.custody.is_ours and not self.disabled
        return _identities_of(self.members) if is_signing else frozenset()

    @updates_guard()
    def bind(self, members: tuple[Member, ...], initial: InitialWatermark, predecessor: Guard | None = None) -> None:
        """Durably bind the guard to an activation by `members` that starts at `initial`. A guard binds only once.

        Any two majorities of replicas have a guard in common, and that guard binds only once, so two activations can
        never both complete. An activation also cannot start in a home that has signed with another guard. A rotated key
        instead requires all members of its `predecessor`, because the peer list may be out of date by then. A bound
        guard does not accept votes yet.

        Raises:
            RecordTooLargeError: If a field does not fit in the record.
            DiskError: If a write fails. This disables the guard unless only the founders file was affected, in which
                case the call can be retried.
        """
        record = self._usable_record()
        members = _in_order(members)
        if record.armed or record.roster_id != NO_ROSTER:
            raise GuardInvariantError(f"guard {self.path} already belongs to membership version {record.roster_id}")
        if self._files.marker_file.exists() or self._files.joins_file.exists():
            raise GuardInvariantError(f"guard {self.path} is new, but replaces one that may have signed")
        self._check_founders(record, members, predecessor)
        bound = replace(
            record,
            sequence=record.sequence + 1,
            roster_id=first_roster(record.key_id, record.key_hash, *members),
            hrs=initial.hrs,
            sign_bytes=initial.sign_bytes,
            accepted_at=initial.accepted_at,
        )
        self._check_members(bound, link=NO_ROSTER.hash, members=members)
        write_founders(self._files, self._disk, bound, members)
        self._write(bound)
        self._members = members
        self.verifier.apply(Vouched())  # The guard has no votes to lose yet.

    def _check_founders(self, record: GuardRecord, members: tuple[Member, ...], predecessor: Guard | None) -> None:
        """Check that any other activation of this key would need one of `members`. A failure is a bug."""
        if predecessor is not None:
            is_same_chain = predecessor.record and chain_of(predecessor.record.key_id) == chain_of(record.key_id)
            if not is_same_chain or _identities_of(members) != predecessor.founders:
                raise GuardInvariantError(f"attempt to activate guard {self.path} without its predecessor's members")
            return
        replicas = self._files.members
        member_ids = {member.id for member in members}
        if not member_ids.issubset(replicas) or len(member_ids) < majority(len(replicas)):
            raise GuardInvariantError(
                f"attempt to activate guard {self.path} without a majority of {', '.join(replicas)}"
            )

    @updates_guard()
    def activate(self, members: tuple[Member, ...] = (), reported: Iterable[GuardStatus] = ()) -> None:
        """Start accepting votes once all members are bound to the activation or one of them is already active.

        At that point no other activation involving any of these guard files can complete. Pass `members` if they were
        lost in a restart. Calling this again has no effect.

        Raises:
            DiskError: If a write fails. This disables the guard unless only the marker was affected, in which case the
                call can be retried.
        """
        record = self._usable_record()
        if record.armed:
            return
        members = members or self.members
        activation = _activation_of(record)
        reports = [report for report in reported if report.roster_id == record.roster_id]
        bound_files = {report.file_id for report in reports if report.agreed_digest == activation}
        bound_files.add(record.file_id)
        are_all_bound = all(member.file_id in bound_files for member in members)
        if not are_all_bound and not any(map(_has_been_active, reports)):
            raise GuardInvariantError(f"attempt to activate guard {self.path} before all other members are ready")
        # A later state file may have reached a member's home since the guards were bound.
        state_file_signatures = [
            report.state_file_signature
            for report in reports
            if not watermark_defect(report.state_file_signature, record.key_id)
        ]
        self._arm(members, above=merge_watermarks(state_file_signatures))

    @updates_guard()
    def resume(self, above: InitialWatermark = UNKNOWN) -> None:
        """Complete an activation that a crash interrupted between writing the marker and writing the record.

        `above` is the last signature that another signer has issued since. Raises `DiskError` on failure.
        """
        record = self._usable_record()
        marker = read_expected_guard(self._files.marker_file)
        if marker is None:
            raise GuardInvariantError(f"guard {self.path} has no activation to resume: no marker")
        if mismatch := marker.mismatch(record):
            raise GuardInvariantError(f"guard {self.path} has no activation to resume: {mismatch}")
        self._arm(marker.members, link=marker.link, above=above)

    def _arm(
        self,
        members: tuple[Member, ...],
        *,
        link: bytes = NO_ROSTER.hash,
        above: InitialWatermark = UNKNOWN,
    ) -> None:
        """Write the activation marker and then make the guard active, unless it already is.

        A key's first activation leaves the record unproven, unless its starting height was declared unsigned.

        Args:
            members: The members of the guard's roster.
            link: That roster's `Roster.link`. The default stands for a key's first roster.
            above: Another signer's last vote, to which the watermark is raised. The default raises nothing.
        """
        record = self._usable_record()
        if record.armed:
            return
        members = _in_order(members)
        self._check_members(record, link, members)
        record = replace(record, armed=True)
        write_expected_guard(self._files, self._disk, record, link, members)
        record = record.raised(above.hrs, above.sign_bytes, above.accepted_at)
        is_activation = link == NO_ROSTER.hash
        # A watermark before a height's first step means that an operator has declared that height unsigned.
        is_declared_unsigned = record.hrs.step is Step.NONE
        if is_activation and not is_declared_unsigned:
            # The starting height came from a state file, an operator or the chain, so more may have been signed since.
            record = record.unproven_if_ours()
        self._write(replace(record, sequence=record.sequence + 1))
        self._members = members
        self.joins = False
        self.verifier.apply(Interrupted())

    def _stop_answering(self, after: RosterId) -> None:
        """Stop accepting votes under the current roster. `after` is a placeholder until the next roster is known."""
        record = self._usable_record()
        if record.roster_id != after:
            self._write(replace(record, sequence=record.sequence + 1, roster_id=after, armed=False))

    def _enter(self, roster: Roster, watermark: Watermark) -> None:
        """Move the guard to `roster` as an inactive member. Raises `DiskError` on failure.

        Once active, it accepts nothing at or below `watermark` except the sign-bytes stored there.
        """
        record = self._usable_record()
        entered = replace(
            record,
            sequence=record.sequence + 1,
            roster_id=roster.id,
            armed=False,
            hrs=watermark.hrs,
            sign_bytes=watermark.sign_bytes,
            accepted_at=int(self._clocks.wall()) if roster.lowered else record.accepted_at,
        )
        if watermark.hrs < record.hrs:
            # Only a watermark reset gets here, and these fields concern the heights that it has released.
            entered = replace(entered, is_unproven=False, is_imported=False, allowed_height=None)
        self._write(entered)

    def _check_members(self, record: GuardRecord, link: bytes, members: tuple[Member, ...]) -> None:
        """Recompute the roster hash and check that the roster includes this guard file. A mismatch is a bug."""
        if record.roster_id.hash != roster_hash(record.key_id, record.key_hash, link, members):
            raise GuardInvariantError(f"guard {self.path}: membership {record.roster_id} does not match its members")
        is_included = self._member(record) in members
        if not is_included or not is_valid_membership(members, needed=majority(len(members))):
            raise GuardInvariantError(
                f"guard {self.path}: membership version {record.roster_id} is invalid or does not include this guard"
            )

    def _member(self, record: GuardRecord) -> Member:
        return Member(self._files.member_id, self._files.identity, record.file_id)

    # ----------------------------------------------------------------------------------------------------------- status

    def report(
        self,
        key_id: KeyId,
        key_hash: bytes,
        *,
        initial: InitialWatermark = UNKNOWN,
        agreed_digest: bytes = b"",
        note: str = "",
    ) -> GuardStatus:
        """Return the status that this replica reports to its peers.

        It is needed several times a second, so it is cached.

        `initial` and `agreed_digest` are what an unbound guard proposes.
        `note` is a message for the operator; a disabled guard reports the reason it was disabled instead.
        """
        record = self.record
        if record is not None and record.armed:
            # An active guard needs no initial watermark, so that field carries its trust and custody (see `status.py`).
            initial = with_custody(self.verifier.report(), record.custody)
        disabled = self.disabled_state.disabled
        reason = disabled.reason if disabled else note
        inputs = (record, reason, initial, agreed_digest)
        if self._report is None or inputs != self._report_inputs:
            report = GuardStatus(key_id, key_hash, self.phase, agreed_digest=agreed_digest, reason=short_reason(reason))
            self._report = report if record is None else _with_record(report, record, initial)
            self._report_inputs = inputs
        return self._report

    # ------------------------------------------------------------------------------------------------------------- file

    @updates_guard()
    def disable(self, reason: str, *, disk_failed: bool = False) -> None:
        """Disable the guard permanently and notify the host, unless the guard is already disabled or refused."""
        if self.disabled_state.disabled is not None or self.refused:
            return
        is_persisted = self.disabled_state.disable(reason, self._clocks.wall())
        if not is_persisted:
            reason += " (this could not be recorded on disk either)"
        self._host.disabled(reason, disk_failed=disk_failed)

    def close(self) -> None:
        """Refuse all further votes, close the liveness marker and the file, and release their locks."""
        self._is_stopping = True
        self.verifier.close()
        if self._file is not None:
            self._file.close()

    def _write(self, record: GuardRecord) -> None:
        """Check a record's invariants, inform the verifier and make it durable. A `DiskError` disables the guard."""
        file = self._file
        if file is None:
            raise GuardInvariantError(f"guard {self.path} has no file to write to")
        # A key ID is either the chain ID itself, or the chain ID with a rotated key's number (see `signs_for`).
        expected = ((record.key_id, record.hrs), (chain_of(record.key_id), record.hrs))
        if record.sign_bytes is not None and chain_and_hrs_of(record.sign_bytes) not in expected:
            raise GuardInvariantError(
                f"attempt to store a vote for another chain or height/round/step in guard {self.path} at {record.hrs}"
            )
        stays_armed = file.record.armed and record.armed
        if not stays_armed:  # A vote leaves the guard armed, so the hot path skips this.
            old_phase = _phase_of(file.record)
            new_phase = _phase_of(record)
            if old_phase is not new_phase and (old_phase, new_phase) not in PHASE_TRANSITIONS:
                raise GuardInvariantError(
                    f"invalid transition from {old_phase.name} to {new_phase.name} for guard {self.path}"
                )
        # The liveness marker is written first, so that it still matches if the process is killed during the slow sync.
        self.verifier.sync_with_record(record)
        started = self._clocks.monotonic()
        try:
            file.write(record)
        except DiskError as error:
            is_file_replaced = isinstance(error, GuardCorruptError)  # Or removed. Neither is the disk's fault.
            self.disable(str(error), disk_failed=not is_file_replaced)
            raise
        if file.record != record:
            raise GuardInvariantError(f"guard {self.path} wrote {record.hrs} but holds {file.record.hrs}")
        self._host.synced(self._clocks.monotonic() - started)

    def _usable_record(self) -> GuardRecord:
        """Return the durable record. Raises `DiskError` if the guard is disabled or has no file."""
        if self.disabled_state.disabled is not None or self._file is None:
            raise DiskError(f"the guard {self.path} is disabled; see `cmkms guard replace --help`")
        return self._file.record


def _with_record(report: GuardStatus, record: GuardRecord, initial: InitialWatermark) -> GuardStatus:
    """Add the record's contents to a report. They override the values from the state file or the operator."""
    agreed_digest = report.agreed_digest
    # Go by the record's phase, because a guard that was disabled while bound must still report its activation.
    if _phase_of(record) is GuardPhase.BOUND:
        kind = WatermarkKind.NEVER_SIGNED if record.hrs == NEVER else WatermarkKind.STATE
        initial = InitialWatermark(kind, record.hrs, record.sign_bytes, record.accepted_at)
        if record.roster_id.number == FIRST_ROSTER:
            agreed_digest = _activation_of(record)
    elif report.phase is GuardPhase.DISABLED:
        initial = UNKNOWN  # A disabled guard vouches for nothing.
    return replace(
        report,
        roster_id=record.roster_id,
        file_id=record.file_id,
        sequence=record.sequence,
        hrs=record.hrs,
        initial=initial,
        agreed_digest=agreed_digest,
        vote_digest=b"" if record.sign_bytes is None else digest_of(record.sign_bytes),
    )


def _phase_of(record: GuardRecord) -> GuardPhase:
    if record.armed:
        return GuardPhase.ARMED
    return GuardPhase.UNBOUND if record.roster_id == NO_ROSTER else GuardPhase.BOUND


def _activation_of(record: GuardRecord) -> bytes:
    """Return the digest of the activation that a guard is bound to."""
    return activation_digest(record.roster_id, record.hrs, record.sign_bytes, record.accepted_at)


def _has_been_active(report: GuardStatus) -> bool:
    """Return True if a guard has completed its activation. One that was disabled while bound still reports a digest."""
    return report.phase is GuardPhase.ARMED or (report.phase is GuardPhase.DISABLED and not report.agreed_digest)


def _identities_of(members: tuple[Member, ...]) -> frozenset[tuple[str, bytes]]:
    return frozenset((member.id, member.identity) for member in members)


def _in_order(members: tuple[Member, ...]) -> tuple[Member, ...]:
    return tuple(sorted(members, key=lambda member: member.id))
