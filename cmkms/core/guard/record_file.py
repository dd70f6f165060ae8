"""Crash-safe storage for a guard's record: two slots with two copies each, overwritten in place, then fdatasync.

Theory of operation
-------------------
The file consists of four 4 KiB blocks, two per slot. The record with sequence number s is written to both blocks of
slot s mod 2, so the previous record is left untouched and a lost sector damages only one copy. A record fits in one
sector, so it cannot be torn. If both copies in a slot are unreadable, the disk is at fault and the lost record may
already have been acknowledged. This disables the guard; it never falls back to the older slot.

On opening, the file is synced, and the newest record is rewritten and synced again before any request is served. A
killed process may have left that record only in the page cache, and after a failed sync the cache may differ from the
disk. After any crash or power failure, the two slots hold consecutive records.

Writes happen one at a time. After a failed write or sync, every further write raises `DiskError`.
"""

import errno
import os
from enum import Enum
from pathlib import Path
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from cmkms.core.errors import Defect, DiskError, GuardInvariantError, OperatorError, UnavailableError
from cmkms.core.files import read_bounded
from cmkms.core.guard.disk_operations import AlreadyLockedError, Disk, OpenFile
from cmkms.core.guard.record_format import RECORD_BYTES, GuardRecord, RecordDamagedError, decode_record, encode_record
from cmkms.core.guard.roster_id import FIRST_ROSTER, NO_ROSTER

BLOCK_BYTES: Final = 4096
"""The physical sector size of modern drives, which bounds the damage from a single failed write."""
COPIES: Final = 2
SLOTS: Final = 2
SLOT_BYTES: Final = COPIES * BLOCK_BYTES
FILE_BYTES: Final = SLOTS * SLOT_BYTES
MAX_READ_BYTES: Final = 1024 * 1024
"""The read limit. A guard file is 16 KiB; we read more only to report the size of an oversized one."""
_PADDING: Final = bytes(BLOCK_BYTES - RECORD_BYTES)


class GuardBusyError(UnavailableError):
    """Another process is using this guard."""


class GuardUnopenedError(UnavailableError):
    """The guard file exists but cannot be opened."""


class GuardCorruptError(DiskError):
    """The file's contents cannot be trusted, so the guard must be disabled."""


class Corruption(Enum):
    """The kinds of corruption that make a guard file untrustworthy."""

    SIZE = "it is {} bytes long instead of {}"
    UNREADABLE_SLOT = "both copies of slot {} are unreadable ({})"
    WRONG_SLOT = "slot {} holds record {}, which belongs in the other slot"
    LOST_WRITE = "records {} and {} are not consecutive, so a write was lost"
    LOWERED = "its watermark went backwards from {} to {}"
    OTHER_SIGN_BYTES = "its sign-bytes at {} have changed"
    NO_MEMBERS = "its record is active but has no membership"
    OTHER_GUARD = "its records belong to different guards"
    DEACTIVATED = "its record went from active to inactive"
    WRONG_ROSTER = "its record went from membership version {} to {}"


class Survey(Struct, frozen=True):
    """The result of validating a guard file."""

    highest: GuardRecord | None
    """The newest readable record, or None if every copy is unreadable."""
    corruption: Defect | None
    """The reason the file must not be used, or None."""
    damage: tuple[str, ...]
    """Descriptions of individual damaged copies, which can be repaired."""


def survey(data: bytes) -> Survey:
    """Validate the complete contents of a guard file. This performs no I/O and never raises."""
    if len(data) != FILE_BYTES:
        records, _ = _decode_copies(data)
        wrong_size = Defect(Corruption.SIZE, (len(data), FILE_BYTES))
        return Survey(highest=_newest(records), corruption=wrong_size, damage=())
    slot_records: list[GuardRecord] = []
    damage: list[str] = []
    corruption: Defect | None = None
    # Only the first defect is reported, but both slots are read, so that even a corrupt file yields its newest record.
    for slot in range(SLOTS):
        start = slot * SLOT_BYTES
        records, errors = _decode_copies(data[start : start + SLOT_BYTES])
        damage += [f"slot {slot}, copy {copy}: {reason}" for copy, reason in errors.items()]
        # The copies differ if a power failure interrupted the write of this slot.
        record = _newest(records)
        if record is None:
            corruption = corruption or Defect(Corruption.UNREADABLE_SLOT, (slot, errors[0]))
        else:
            slot_records.append(record)
            corruption = corruption or _placement_defect(slot, records)
    if corruption is None:
        older, newer = sorted(slot_records, key=lambda record: record.sequence)
        corruption = _successor_defect(older, newer)
    return Survey(_newest(slot_records), corruption, tuple(damage))


def readable_record(path: Path) -> GuardRecord | None:
    """Return the newest readable record in a possibly damaged guard file, without locking or writing it."""
    try:
        return survey(read_bounded(path, MAX_READ_BYTES)).highest
    except FileNotFoundError, OperatorError, DiskError:
        return None


class LowersWatermarkError(OperatorError):
    """An operation would lower a guard's watermark.

    This is allowed only in a watermark reset, which every operator has approved.
    """


class GuardFile:
    """An open, locked guard file. Use `create` to write a new file and `open` to obtain an instance."""

    def __init__(self, path: Path, file: OpenFile, record: GuardRecord, damage: tuple[str, ...]) -> None:
        self._path = path
        self._file = file
        self.record = record
        self._usable = True
        self.damage: Final = damage

    @staticmethod
    def create(disk: Disk, path: Path, record: GuardRecord, *, lowers: bool = False) -> None:
        """Durably create a file with `record` in both slots.

        If this replaces a file for the same key, `record` must not fall below or contradict its newest readable record,
        unless `lowers` is set because a testnet was reset. Raises `LowersWatermarkError` or `DiskError`.
        """
        former = readable_record(path)
        if former is not None and former.key_hash == record.key_hash and not lowers:
            if former.hrs > record.hrs:
                raise LowersWatermarkError(
                    f"the guard's watermark is at {former.hrs} and cannot be lowered to {record.hrs}"
                )
            stores_other_vote = record.sign_bytes not in {None, former.sign_bytes}
            if former.hrs == record.hrs and stores_other_vote:
                raise LowersWatermarkError(f"the guard holds a different vote at {former.hrs}, which would be lost")
        # A valid file holds two consecutive records, each in the slot that its sequence number selects.
        repeat = _repeated(record)
        slots = {record.sequence % SLOTS: _slot(record), repeat.sequence % SLOTS: _slot(repeat)}
        disk.create(path, slots[0] + slots[1])

    @classmethod
    def open(cls, disk: Disk, path: Path) -> GuardFile:
        """Open, lock and validate the file, then rewrite its newest record to ensure that it is on disk.

        Raises:
            FileNotFoundError: If the file does not exist.
            GuardBusyError: If another process holds the lock.
            GuardUnopenedError: If the file cannot be opened.
            GuardCorruptError: If its contents cannot be read or trusted.
            DiskError: If a write or sync fails.
        """
        try:
            file = disk.open_locked(path)
        except AlreadyLockedError as error:
            holder = f"process {error.pid}" if error.pid else "another process"
            raise GuardBusyError(
                f"the guard {path} is in use by {holder}; stop it first, because two signers that share a home would "
                "double-sign"
            ) from error
        except FileNotFoundError:
            raise
        except OSError as error:
            # Nothing has been read or acknowledged yet, so a wrong user or a symlink need not disable the guard.
            raise GuardUnopenedError(_why_unopened(path, error)) from error
        try:
            return cls._recover(path, file)
        except BaseException:
            file.close()
            raise

    @classmethod
    def _recover(cls, path: Path, file: OpenFile) -> GuardFile:
        """Validate a locked file, make its newest record durable and repair any damaged copy."""
        try:
            data = file.read(0, FILE_BYTES + 1)  # The extra byte reveals an oversized file.
            contents = survey(data)
        except OSError as error:
            raise GuardCorruptError(f"cannot read the guard file {path}: {error}") from error
        if contents.corruption is not None or contents.highest is None:
            raise GuardCorruptError(f"the guard file {path} cannot be trusted: {contents.corruption}")
        try:
            # A killed process may have left the newest record only in the page cache. It must reach the disk before the
            # next record overwrites the older slot, or a power failure in between could leave two records that are not
            # consecutive and disable the guard.
            file.sync()
        except OSError as error:
            raise DiskError(f"cannot write the guard file {path}: {error}") from error
        opened = cls(path, file, contents.highest, contents.damage)
        # The sync is not enough: after an earlier sync failed, the kernel may treat unwritten pages as clean.
        opened.write(_repeated(opened.record))
        if contents.damage:
            # Rewrite the other slot too, so that every copy is valid before the first response.
            opened.write(_repeated(opened.record))
        return opened

    def write(self, record: GuardRecord) -> None:
        """Durably write `record`, which must be a valid successor. After a `DiskError` the file is unusable."""
        if not self._usable:
            raise DiskError(f"the guard file {self._path} is unusable after an earlier failure")
        if (defect := _successor_defect(self.record, record)) is not None:
            raise GuardInvariantError(f"refusing to write the guard {self._path}: {defect}")
        data = _slot(record)
        offset = (record.sequence % SLOTS) * SLOT_BYTES
        # Any exception from here on leaves the file unusable, because we could not tell what reached the disk.
        self._usable = False
        try:
            self._file.write(offset, data)
            self._file.sync()
            # This check comes last, so that it shows that the record is in the file that the next process will open.
            if not self._file.still_named_by_its_path():
                raise GuardCorruptError(
                    f"the guard file {self._path} was replaced or removed while the signer was running"
                )
        except OSError as error:
            raise DiskError(f"cannot write the guard file {self._path}: {error}") from error
        self._usable = True
        self.record = record

    def close(self) -> None:
        """Close the file and release its lock."""
        self._usable = False
        self._file.close()


def _why_unopened(path: Path, error: OSError) -> str:
    if error.errno == errno.ELOOP:
        return f"the guard {path} is a symbolic link, which cmkms never follows; replace the link with the file itself"
    if error.errno in {errno.EACCES, errno.EPERM}:
        return (
            f"user {os.geteuid()} has no permission to open the guard {path}; start cmkms as the user that owns "
            "the home directory"
        )
    if error.errno == errno.EROFS:
        return f"the guard {path} is on a read-only file system; check the kernel log for disk errors"
    return f"cannot open the guard {path}: {error.strerror or error}"


def _repeated(record: GuardRecord) -> GuardRecord:
    """Return the same record with the next sequence number."""
    return replace(record, sequence=record.sequence + 1)


def _slot(record: GuardRecord) -> bytes:
    """Encode a whole slot, with each copy of the record in its own block."""
    return (encode_record(record) + _PADDING) * COPIES


def _decode_copies(data: bytes) -> tuple[list[GuardRecord], dict[int, str]]:
    """Decode the record in each block. Return the valid records, and the error for each invalid copy by its index."""
    records: list[GuardRecord] = []
    errors: dict[int, str] = {}
    for copy, start in enumerate(range(0, len(data), BLOCK_BYTES)):
        try:
            records.append(decode_record(data[start : start + RECORD_BYTES]))
        except RecordDamagedError as error:
            errors[copy] = str(error)
    return records, errors


def _newest(records: list[GuardRecord]) -> GuardRecord | None:
    return max(records, key=lambda record: record.sequence, default=None)


def _placement_defect(slot: int, records: list[GuardRecord]) -> Defect | None:
    """Return a defect if a record that was read from `slot` belongs in the other slot, or None."""
    for record in records:
        if record.sequence % SLOTS != slot:
            return Defect(Corruption.WRONG_SLOT, (slot, record.sequence))
    return None


def _successor_defect(older: GuardRecord, newer: GuardRecord) -> Defect | None:
    """Return the reason `newer` is not a valid successor of `older`, or None if it is.

    This check runs before every write and at every startup, independently of the rules in `decide.py`.
    """
    if newer.sequence != older.sequence + 1:
        return Defect(Corruption.LOST_WRITE, (older.sequence, newer.sequence))
    if newer.hrs < older.hrs and not _may_lower_watermark(older, newer):
        return Defect(Corruption.LOWERED, (older.hrs, newer.hrs))
    # At the same HRS, a guard may discard its vote, which blocks the HRS, but may never store another.
    if newer.hrs == older.hrs and newer.sign_bytes is not None and newer.sign_bytes != older.sign_bytes:
        return Defect(Corruption.OTHER_SIGN_BYTES, (newer.hrs,))
    if newer.armed and newer.roster_id == NO_ROSTER:
        return Defect(Corruption.NO_MEMBERS)
    older_guard = (older.key_id, older.member_id, older.key_hash, older.file_id)
    newer_guard = (newer.key_id, newer.member_id, newer.key_hash, newer.file_id)
    if newer_guard != older_guard:
        return Defect(Corruption.OTHER_GUARD)
    return _roster_change_defect(older, newer)


def _may_lower_watermark(older: GuardRecord, newer: GuardRecord) -> bool:
    """Return True if the guard is entering another roster, blocked and inactive, as `Guard._enter` does."""
    return newer.roster_id != older.roster_id and newer.sign_bytes is None and not newer.armed


def _roster_change_defect(older: GuardRecord, newer: GuardRecord) -> Defect | None:
    """Return the reason the roster transition from `older` to `newer` is invalid, or None if it is valid.

    A guard is inactive when it enters a roster, and never returns to a lower roster number.
    """
    before = older.roster_id
    after = newer.roster_id
    if after == before:
        if older.armed and not newer.armed:
            return Defect(Corruption.DEACTIVATED)
        return None
    if after.number == before.number:
        # A closed guard already has the next number, and changes only the hash as it promises, votes and installs. The
        # first roster is excluded, because a guard binds to only one activation.
        may_enter = not older.armed and before.number > FIRST_ROSTER
    else:
        may_enter = after.number > before.number
    if newer.armed or not may_enter:
        return Defect(Corruption.WRONG_ROSTER, (before, after))
    return None
