"""One guard: it decides requests by the record in its file, and writes the record before it answers ACCEPTED.

It handles one request at a time. It never answers for a record that is not on disk, and never after it was disabled.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from cmkms.core.errors import BrokenInvariantError, DiskError
from cmkms.core.guard.decide import (
    Accepted,
    AcceptRequest,
    Decision,
    Refused,
    RefusedBecause,
    decide,
    highest_allowed,
)
from cmkms.core.guard.disabled import DisabledReason, DisabledState
from cmkms.core.guard.doubts import Doubts, GuardClocks
from cmkms.core.guard.expected_guard import (
    GuardLocation,
    GuardRefusedError,
    members_in,
    read_expected_guard,
    write_expected_guard,
    write_founders,
)
from cmkms.core.guard.host import GuardHost
from cmkms.core.guard.initial_watermark import UNKNOWN, InitialWatermark, WatermarkKind, joined, possible, unusable
from cmkms.core.guard.liveness import LivenessMarker
from cmkms.core.guard.record_file import GuardCorruptError, GuardFile, LowersWatermarkError, readable_record
from cmkms.core.guard.record_format import MAX_ALLOWED_HEIGHT, Custody, GuardRecord
from cmkms.core.guard.roster import Roster, Watermark, can_sign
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
from cmkms.core.guard.rpc import digest_of
from cmkms.core.guard.status import LIFE, GuardPhase, GuardStatus, short_reason
from cmkms.core.votes.hrs import HRS, NEVER, Step, just_below, place_of
from cmkms.core.votes.names import KeyId, chain_of


class Guard:
    """The guard of one chain and key. `file` is None if its content cannot be trusted, or if the replica refuses it."""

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
        """`refused`: why the replica does not use it; then no file is read. Raises BrokenInvariantError."""
        if file is None and disabled_state.disabled is None and not refused:
            raise BrokenInvariantError(f"guard {files.path} has neither a file nor a fault")
        self._files = files
        self._disk = disabled_state.disk
        self.path: Final = files.path
        self._file = file
        self._clocks = clocks
        self._host = host
        self._last_record = None if refused or file is not None else readable_record(files.path)
        self._claim: tuple[object, GuardStatus] | None = None
        self._is_stopping = False
        self.doubts: Final = Doubts(clocks, host)
        """The votes that this guard may have forgotten."""
        self.disabled_state = disabled_state
        self.refused: Final = refused
        """Why the replica does not use it, as long as it runs."""
        self._members = () if refused else members_in(files.marker_file, None if file is None else file.record)
        if file is not None and not self._members:
            self._members = members_in(files.founders_file, file.record)
        self.joins = False
        """Whether it waits for a roster that names it, and takes part in no activation."""
        self.opened_at: Final = 0 if file is None else file.opened_at
        """The sequence number of its file at the start."""
        self._load()

    def _load(self) -> None:
        """Read what a subclass needs from other files."""

    @property
    def record(self) -> GuardRecord | None:
        """The durable record, or the highest readable one of a disabled guard; None if there is none."""
        return self._file.record if self._file is not None else self._last_record

    @property
    def members(self) -> tuple[Member, ...]:
        """The members of its roster, in order of id; empty if it has none, or if they are not known."""
        return self._members

    @property
    def phase(self) -> GuardPhase:
        record = self.record
        if self.refused:
            return GuardPhase.REFUSED
        return GuardPhase.FUSED if self.disabled_state.disabled is not None or record is None else _phase_of(record)

    @property
    def disabled(self) -> DisabledReason | None:
        return self.disabled_state.disabled

    def accept(self, request: AcceptRequest) -> Decision:
        """Decide one request. When this returns ACCEPTED, the bytes are durable."""
        if self.disabled_state.disabled is not None or self._file is None:
            return Refused(
                RefusedBecause.FUSE, self.disabled.reason if self.disabled and not self.refused else str(self.refused)
            )
        if self._is_stopping:
            return Refused(RefusedBecause.NOT_READY, "the guard is closed: this process is stopping")
        try:
            while isinstance(reported := self.doubts.check_vote(self._file.record, request), Watermark):
                self.raise_to(reported.hrs, reported.sign_bytes)
        except DiskError as error:
            return Refused(RefusedBecause.FUSE, str(error))
        if reported is not None:
            return reported
        record = self._file.record
        verdict = decide(record, request)
        if not (isinstance(verdict, Accepted) and verdict.advances):
            return verdict
        after = record.advanced(request.hrs, request.sign_bytes, int(self._clocks.wall()))
        if record.custody is Custody.UNPROVEN:
            after = after.in_custody(Custody.HELD)
        try:
            self._write(after)
        except DiskError as error:
            return Refused(RefusedBecause.FUSE, str(error))
        return verdict

    def raise_to(self, hrs: HRS, sign_bytes: bytes | None, *, elsewhere: bool = False) -> bool:
        """Raise the watermark to a signature that was made without this guard. Returns whether anything changed.

        The watermark has no bytes then, and blocks this place, if the bytes are of another place, if other bytes may be
        signed, or if another signer has the key. `elsewhere`: another signer made it, and may have signed more. Raises
        LowersWatermarkError, and DiskError if the guard is disabled by then.
        """
        record = self._usable_record()
        if hrs < record.hrs:
            raise LowersWatermarkError(f"the guard stands at {record.hrs}, above {hrs}: this would lower it")
        signed = possible(Watermark(hrs, None if record.is_exported else sign_bytes), record.chain_id)
        raised = record.raised(hrs, signed.sign_bytes, int(self._clocks.wall()))
        if raised is record:
            return False
        if elsewhere and not record.is_exported:
            raised = raised.in_custody(Custody.UNPROVEN)
        self._write(replace(raised, sequence=record.sequence + 1))
        return True

    def load_liveness(self, open_note: Callable[[bytes, int], LivenessMarker] = LivenessMarker) -> None:
        """Use the note in memory about the guard's file from the last process."""
        if (record := self.record) is not None:
            self.doubts.load_liveness(open_note(record.nonce, self.opened_at))

    def check_for_doubt(self, *, is_served: bool) -> None:
        """Check whether this guard may have forgotten something, and whether the others know it. Called each second.

        `is_served`: whether a node is connected to any replica.
        """
        record = self.record
        if record is None or not record.armed:
            return
        if (reported := self.doubts.check_for_doubt(record, is_served=is_served)) is not None:
            with suppress(DiskError):  # The guard is disabled then, and reports it.
                self.raise_to(reported.hrs, reported.sign_bytes)

    def give_away(self) -> None:
        """Sign nothing any more, because another signer gets the key. Raises DiskError."""
        record = self._usable_record()
        self._write(replace(record.in_custody(Custody.EXPORTED), sequence=record.sequence + 1))

    def take_back(self) -> None:
        """Sign again, after another signer had the key. It may have signed more. Raises DiskError."""
        record = self._usable_record()
        self._write(replace(record.in_custody(Custody.UNPROVEN), sequence=record.sequence + 1))

    def allow_height(self, height: int) -> int | None:
        """Allow a height that is too far ahead, because an operator confirmed it. Returns the highest height that is
        allowed next.

        The watermark stays. Raises DiskError.
        """
        record = self._usable_record()
        if record.custody is Custody.HELD:
            height = max(height, record.allowed_height or 0)
            record = replace(record, sequence=record.sequence + 1, allowed_height=min(height, MAX_ALLOWED_HEIGHT))
            self._write(record)
        return highest_allowed(record)

    # ------------------------------------------------------------------------------------------ activation and change

    def wait_for_roster(self) -> None:
        """Take part in no activation, because this guard replaces one that may have signed."""
        self.joins = True

    @property
    def founders(self) -> frozenset[tuple[str, bytes]]:
        """The ids and identities that must activate a successor of this key: its members, while this guard signs."""
        record = self.record
        signs = record is not None and record.armed and not record.is_exported and not self.disabled
        return frozenset((member.id, member.identity) for member in self.members if signs)

    def bind(self, members: tuple[Member, ...], initial: InitialWatermark, predecessor: Guard | None = None) -> None:
        """Bind durably, and only once, to the activation of these members, which starts at `initial`.

        Two majorities of the replicas share a guard, and it binds once. So two activations never both finish, and none
        starts in a home that has signed with another guard. A rotated key needs all members of its `predecessor`
        instead, because the peer list may be outdated by then. The guard answers nothing yet.

        Raises RecordTooLargeError, and DiskError: the guard is disabled then, except if only the list of members could
        not be written. In that case this can be repeated.
        """
        record, members = self._usable_record(), _in_order(members)
        if record.armed or record.roster_id != NO_ROSTER:
            raise BrokenInvariantError(f"guard {self.path} has member list {record.roster_id} already")
        ids, replicas, files = {member.id for member in members}, self._files.members, self._files
        if files.marker_file.exists() or files.joins_file.exists():
            raise BrokenInvariantError(f"guard {self.path} is new, and the one before may have signed")
        if predecessor is not None:
            is_same_chain = predecessor.record and chain_of(predecessor.record.chain_id) == chain_of(record.chain_id)
            if not is_same_chain or {(member.id, member.identity) for member in members} != predecessor.founders:
                raise BrokenInvariantError(f"guard {self.path} is to begin without the members of its predecessor")
        elif not ids <= {*replicas} or len(ids) < majority(len(replicas)):
            raise BrokenInvariantError(f"guard {self.path} is to begin without a majority of {', '.join(replicas)}")
        bound = replace(
            record,
            sequence=record.sequence + 1,
            roster_id=first_roster(record.chain_id, record.key_hash, *members),
            hrs=initial.hrs,
            sign_bytes=initial.sign_bytes,
            accepted_at=initial.accepted_at,
        )
        self._check_members(bound, NO_ROSTER.hash, members)
        write_founders(self._files, self._disk, bound, members)
        self._write(bound)
        self._members = members

    def activate(self, members: tuple[Member, ...] = (), reported: Iterable[GuardStatus] = ()) -> None:
        """Start to answer, after all members are bound to the activation, or one of them has started.

        No other activation with one of these files can finish then. `members` are needed if they were forgotten in a
        restart. A second call changes nothing. Raises DiskError: the guard is disabled then, except if only the marker
        could not be written. In that case this can be repeated.
        """
        record = self._usable_record()
        if record.armed:
            return
        members, agreed = members or self.members, _activation_of(record)
        claims = [claim for claim in reported if claim.roster_id == record.roster_id]
        bound = {record.nonce, *(claim.nonce for claim in claims if claim.agrees == agreed)}
        has_begun = any(
            claim.phase is GuardPhase.ARMED or (claim.phase is GuardPhase.FUSED and not claim.agrees)
            for claim in claims
        )
        if not has_begun and not {member.nonce for member in members} <= bound:
            raise BrokenInvariantError(f"guard {self.path} is to begin before all other members are ready")
        beyond = (claim.beyond for claim in claims)
        self._arm(members, above=joined(mark for mark in beyond if not unusable(mark, record.chain_id)))

    def resume(self, above: InitialWatermark = UNKNOWN) -> None:
        """Start after a process died between the marker and the record. `above`: the last signature by another signer
        since.

        Raises DiskError.
        """
        record, marker = self._usable_record(), read_expected_guard(self._files.marker_file)
        if marker is None or (why := marker.mismatch(record)):
            raise BrokenInvariantError(f"guard {self.path} was not about to begin: {why if marker else 'no marker'}")
        self._arm(marker.members, link=marker.link, above=above)

    def _arm(
        self,
        members: tuple[Member, ...],
        *,
        link: bytes = NO_ROSTER.hash,
        above: InitialWatermark = UNKNOWN,
    ) -> None:
        """Answer from now on. The marker is written first. `link` is that of its roster."""
        record = self._usable_record()
        if record.armed:
            return
        members = _in_order(members)
        self._check_members(record, link, members)
        record = replace(record, armed=True)
        write_expected_guard(self._files, self._disk, record, link, members)
        raised = record.raised(above.hrs, above.sign_bytes, above.accepted_at)
        if link == NO_ROSTER.hash and raised.hrs.step is not Step.NONE:
            # The starting height comes from a file or an operator, and more may have been signed since.
            raised = raised.in_custody(Custody.UNPROVEN)
        self._write(replace(raised, sequence=record.sequence + 1))
        self._members, self.joins = members, False
        self.doubts.start_new()

    def _stop_answering(self, after: RosterId) -> None:
        """Accept nothing more for this roster. `after` names the next one, until it is known. Raises DiskError."""
        record = self._usable_record()
        if record.roster_id != after:
            self._write(replace(record, sequence=record.sequence + 1, roster_id=after, armed=False))

    def _enter(self, roster: Roster, stand: Watermark) -> None:
        """Enter this roster. After it is armed, the guard accepts nothing at or below `stand`, except for the bytes
        there.

        Raises DiskError.
        """
        record = self._usable_record()
        entered = replace(
            record,
            sequence=record.sequence + 1,
            roster_id=roster.id,
            armed=False,
            hrs=stand.hrs,
            sign_bytes=stand.sign_bytes,
            accepted_at=int(self._clocks.wall()) if roster.lowered else record.accepted_at,
        )
        if stand.hrs < record.hrs:
            entered = entered.in_custody(Custody.HELD)
        holds = (record.hrs, record.sign_bytes)
        if stand.sign_bytes is not None and stand.hrs <= record.hrs and holds != (stand.hrs, stand.sign_bytes):
            # The file accepts neither other bytes at the same place nor a lower one. So the guard first goes below
            # them.
            self._write(replace(entered, hrs=just_below(stand.hrs), sign_bytes=None))
            entered = replace(entered, sequence=entered.sequence + 1)
        self._write(entered)

    def _check_members(self, record: GuardRecord, link: bytes, members: tuple[Member, ...]) -> None:
        """Compute the hash again. An activation that does not name this file is a bug."""
        if record.roster_id.hash != roster_hash(record.chain_id, record.key_hash, link, members):
            raise BrokenInvariantError(f"guard {self.path}: {record.roster_id} is not that of its members")
        if self._member(record) not in members or not can_sign(members, majority(len(members))):
            raise BrokenInvariantError(f"guard {self.path} is no member of list {record.roster_id}, or that is none")

    def _member(self, record: GuardRecord) -> Member:
        return Member(self._files.member_id, self._files.identity, record.nonce)

    # ----------------------------------------------------------------------------------------------------------- status

    def claim(
        self,
        chain_id: KeyId,
        key_hash: bytes,
        *,
        initial: InitialWatermark = UNKNOWN,
        agrees: bytes = b"",
        returned: bool = False,
        note: str = "",
    ) -> GuardStatus:
        """Return the status that this replica reports. `initial` and `agrees` count while the guard is not bound.

        `returned`: see `Doubts.report`. `note`: a sentence for the operator, unless the guard is disabled. Cached,
        because it is needed several times per second.
        """
        record = self.record
        if record is not None and record.armed:
            initial = self.doubts.report(record, returned=returned)
        disabled = self.disabled_state.disabled
        reported = (record, disabled.reason if disabled else note, initial, agrees)
        if self._claim is None or self._claim[0] != reported:
            claim = GuardStatus(chain_id, key_hash, self.phase, agrees=agrees, reason=short_reason(reported[1]))
            self._claim = reported, claim if record is None else _with_record(claim, record, initial)
        return self._claim[1]

    # ------------------------------------------------------------------------------------------------------------- file

    def disable(self, reason: str, *, disk_failed: bool = False) -> None:
        """Stop answering permanently."""
        if self.disabled_state.disabled is not None or self.refused:
            return
        if not self.disabled_state.disable(reason, self._clocks.wall()):
            reason += " (the marker could not be written either)"
        self._host.disabled(reason, disk_failed=disk_failed)

    def close(self) -> None:
        """Close the file, which releases its lock."""
        self._is_stopping = True
        self.doubts.close()
        if self._file is not None:
            self._file.close()

    def _write(self, record: GuardRecord) -> None:
        file = self._file
        if file is None:
            raise BrokenInvariantError(f"guard {self.path} has no file to write to")
        places = ((record.chain_id, record.hrs), (chain_of(record.chain_id), record.hrs))  # See `signs_for`.
        if record.sign_bytes is not None and place_of(record.sign_bytes) not in places:
            raise BrokenInvariantError(f"guard {self.path} is to keep a vote of another place at {record.hrs}")
        step = _phase_of(file.record), _phase_of(record)
        if step[0] is not step[1] and step not in LIFE:
            raise BrokenInvariantError(f"guard {self.path} is to go from {step[0].name} to {step[1].name}")
        started = self._clocks.monotonic()
        try:
            file.write(record)
        except DiskError as error:
            self.disable(str(error), disk_failed=not isinstance(error, GuardCorruptError))
            raise
        if file.record != record:
            raise BrokenInvariantError(f"guard {self.path} wrote {record.hrs} and holds {file.record.hrs}")
        self.doubts.written(record.sequence)
        self._host.synced(self._clocks.monotonic() - started)

    def _usable_record(self) -> GuardRecord:
        if self.disabled_state.disabled is not None or self._file is None:
            raise DiskError(f"the guard {self.path} is disabled; see `cmkms guard replace --help`")
        return self._file.record


def _with_record(claim: GuardStatus, record: GuardRecord, initial: InitialWatermark) -> GuardStatus:
    """Add the content of the record. It takes precedence over the state file or operator that it came from."""
    agrees = claim.agrees
    if not record.armed and record.roster_id != NO_ROSTER:
        kind = WatermarkKind.NEVER_SIGNED if record.hrs == NEVER else WatermarkKind.STATE
        initial = InitialWatermark(kind, record.hrs, record.sign_bytes, record.accepted_at)
        if record.roster_id.number == FIRST_ROSTER:
            agrees = _activation_of(record)
    elif claim.phase is GuardPhase.FUSED:
        initial = UNKNOWN
    return replace(
        claim,
        roster_id=record.roster_id,
        nonce=record.nonce,
        sequence=record.sequence,
        hrs=record.hrs,
        initial=initial,
        agrees=agrees,
        holds=b"" if record.sign_bytes is None else digest_of(record.sign_bytes),
    )


def _phase_of(record: GuardRecord) -> GuardPhase:
    if record.armed:
        return GuardPhase.ARMED
    return GuardPhase.UNBOUND if record.roster_id == NO_ROSTER else GuardPhase.BOUND


def _activation_of(record: GuardRecord) -> bytes:
    """Return the digest of the activation that a guard is bound to."""
    return activation_digest(record.roster_id, record.hrs, record.sign_bytes, record.accepted_at)


def _in_order(members: tuple[Member, ...]) -> tuple[Member, ...]:
    return tuple(sorted(members, key=lambda member: member.id))
