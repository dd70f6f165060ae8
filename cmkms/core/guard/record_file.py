"""The guard's file: two slots, each with the record twice. They are rewritten in place, and on disk before any answer.

Theory of operation
-------------------
The file has four blocks of 4 KiB, two for each slot. A record with sequence number s is written to slot s mod 2, once
in each of its blocks. So the record before it stays untouched, and a lost sector damages only one copy. A record fits
one sector, so no write is ever torn. If both copies of a slot are unreadable, the disk is at fault, and the lost record
may have been answered. That disables the guard, and is never a reason to use the older slot.

At opening, the file is synced. Then the highest record is written again and synced, before anything is answered: a
killed process may have left it only in the page cache, and after a failed sync the cache may differ from the disk.
After any kill or power cut, the two slots have successive records.

One write at a time. After a failed write or sync the file cannot be used any more (`DiskError`).
"""

from __future__ import annotations

import errno
import os
from enum import Enum
from pathlib import Path
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from cmkms.core.errors import BrokenInvariantError, Defect, DiskError, OperatorError, UnavailableError
from cmkms.core.files import read_bounded
from cmkms.core.guard.disk_operations import Disk, LockHeldError, OpenFile
from cmkms.core.guard.record_format import RECORD_BYTES, GuardRecord, RecordDamagedError, decode_record, encode_record
from cmkms.core.guard.roster_id import FIRST_ROSTER, NO_ROSTER

BLOCK_BYTES: Final = 4096
"""A physical sector of today's drives: the most that one failing write can damage."""
COPIES: Final = 2
SLOTS: Final = 2
SLOT_BYTES: Final = COPIES * BLOCK_BYTES
FILE_BYTES: Final = SLOTS * SLOT_BYTES
MAX_READ_BYTES: Final = 1024 * 1024
"""A guard file has 16 KiB. More is read only to report its size."""
_PADDING: Final = bytes(BLOCK_BYTES - RECORD_BYTES)


class GuardBusyError(UnavailableError):
    """Another running process uses this guard."""


class GuardUnopenedError(UnavailableError):
    """The guard's file exists, but cannot be opened."""


class GuardCorruptError(DiskError):
    """The content of the file cannot be trusted, so the guard must be disabled."""


class Rot(Enum):
    """Why the content of a guard file cannot be trusted."""

    SIZE = "it has {} bytes instead of {}"
    UNREADABLE_SLOT = "slot {} can be read in neither copy ({})"
    WRONG_SLOT = "slot {} holds record {}, which belongs to the other slot"
    LOST_WRITE = "records {} and {} are not successive: a write went missing"
    LOWERED = "its record went backwards, from {} to {}"
    OTHER_SIGN_BYTES = "its record has other sign-bytes at {} than before"
    NO_MEMBERS = "its record is ready, but has no member list"
    OTHER_GUARD = "its records belong to different guards"
    DEACTIVATED = "its record is not ready any more"
    WRONG_ROSTER = "its record went from member list {} to {}"


class Survey(Struct, frozen=True):
    """The readable records of a guard file. `highest` is None if no copy of any slot is readable.

    `rot`: why the file must not answer any more, or None. `damage`: single damaged copies, which are repaired.
    """

    highest: GuardRecord | None
    rot: Defect | None
    damage: tuple[str, ...]


def survey(data: bytes) -> Survey:
    """Judge the bytes of a whole guard file. Pure. Never raises."""
    if len(data) != FILE_BYTES:
        return Survey(_highest(_copies(data)[0]), Defect(Rot.SIZE, (len(data), FILE_BYTES)), ())
    newest: list[GuardRecord] = []
    damage: list[str] = []
    rot: Defect | None = None
    for slot in range(SLOTS):
        records, bad = _copies(data[slot * SLOT_BYTES : (slot + 1) * SLOT_BYTES])
        damage += [f"slot {slot}, copy {copy}: {why}" for copy, why in bad]
        best = _highest(records)
        if best is None:
            rot = rot or Defect(Rot.UNREADABLE_SLOT, (slot, bad[0][1]))
        else:
            newest.append(best)
            rot = rot or _misplaced(slot, records)
    if rot is None:
        older, newer = sorted(newest, key=lambda record: record.sequence)
        rot = _not_a_successor(older, newer)
    return Survey(_highest(newest), rot, tuple(damage))


def readable_record(path: Path) -> GuardRecord | None:
    """Return the highest readable record of a guard file, even if it is damaged. Takes no lock and writes nothing."""
    try:
        return survey(read_bounded(path, MAX_READ_BYTES)).highest
    except (FileNotFoundError, OperatorError, DiskError):
        return None


class LowersWatermarkError(OperatorError):
    """A request would lower a guard's watermark. Only another roster can: if all operators ordered it, or by one
    step, to accept the vote with which the roster starts.
    """


class GuardFile:
    """One open guard file, with its lock. `create` makes the first one, and `open` opens it."""

    def __init__(self, path: Path, file: OpenFile, record: GuardRecord, damage: tuple[str, ...]) -> None:
        self._path = path
        self._file = file
        self.record = record
        self._usable = True
        self.damage: Final = damage
        self.opened_at: Final = record.sequence
        """The sequence number at the start."""

    @staticmethod
    def create(disk: Disk, path: Path, record: GuardRecord, *, lowers: bool = False) -> None:
        """Make a new file with `record` in both slots. Durable on return.

        If it replaces another file, it must not be below the readable records there, except if it `lowers`, because a
        test network was reset. Raises LowersWatermarkError, DiskError.
        """
        former = readable_record(path)
        if former is not None and former.key_hash == record.key_hash and not lowers:
            if former.hrs > record.hrs:
                raise LowersWatermarkError(f"the guard stands at {former.hrs}, above {record.hrs}: this would lower it")
            if former.hrs == record.hrs and record.sign_bytes not in {None, former.sign_bytes}:
                raise LowersWatermarkError(f"the guard holds another vote at {former.hrs}: this would forget it")
        slots = {slot.sequence % SLOTS: _slot(slot) for slot in (record, replace(record, sequence=record.sequence + 1))}
        disk.create(path, slots[0] + slots[1])

    @classmethod
    def open(cls, disk: Disk, path: Path) -> GuardFile:
        """Open, lock and judge the file, and write its highest record again, so that it is certainly on disk.

        Raises GuardBusyError, GuardUnopenedError, GuardCorruptError (content), DiskError (I/O), FileNotFoundError.
        """
        try:
            file = disk.open_locked(path)
        except LockHeldError as error:
            holder = f"process {error.pid}" if error.pid else "another process"
            raise GuardBusyError(
                f"the guard {path} is in use by {holder}: two signers on one home would sign twice. Stop it first"
            ) from error
        except FileNotFoundError:
            raise
        except OSError as error:
            # Nothing was read or answered yet, so a wrong user or a symbolic link does not disable the guard.
            raise GuardUnopenedError(_why_unopened(path, error)) from error
        try:
            return cls._judged(path, file)
        except BaseException:
            file.close()
            raise

    @classmethod
    def _judged(cls, path: Path, file: OpenFile) -> GuardFile:
        try:
            found = survey(file.read(0, FILE_BYTES + 1))
        except OSError as error:
            raise GuardCorruptError(f"cannot read the guard file {path}: {error}") from error
        if found.rot is not None or found.highest is None:
            raise GuardCorruptError(f"the guard file {path} cannot be trusted: {found.rot}")
        try:
            # A killed process may have left it only in the cache. It must be on disk before the next record overwrites
            # the older slot. Otherwise a power cut in between could leave two records that do not follow each other,
            # which would disable the guard.
            file.sync()
        except OSError as error:
            raise DiskError(f"cannot write the guard file {path}: {error}") from error
        opened = cls(path, file, found.highest, found.damage)
        opened.write(replace(found.highest, sequence=found.highest.sequence + 1))
        if found.damage:
            # The other slot, too. So all copies are valid again before the first answer.
            opened.write(replace(opened.record, sequence=opened.record.sequence + 1))
        return opened

    def write(self, record: GuardRecord) -> None:
        """Make `record` durable; it must follow the present one. After a DiskError the file cannot be used."""
        if not self._usable:
            raise DiskError(f"the guard file {self._path} has failed before")
        if (defect := _not_a_successor(self.record, record)) is not None:
            raise BrokenInvariantError(f"the guard {self._path} is not written: {defect}")
        data = _slot(record)
        self._usable = False
        try:
            if not self._file.still_named_by_its_path():
                raise GuardCorruptError(f"the guard file {self._path} was replaced or removed under the running signer")
            self._file.write(record.sequence % SLOTS * SLOT_BYTES, data)
            self._file.sync()
        except OSError as error:
            raise DiskError(f"cannot write the guard file {self._path}: {error}") from error
        self._usable = True
        self.record = record

    def close(self) -> None:
        """Close the file, which releases its lock."""
        self._usable = False
        self._file.close()


def _why_unopened(path: Path, error: OSError) -> str:
    if error.errno == errno.ELOOP:
        return f"the guard {path} is a symbolic link, which is never followed; put the file itself there"
    if error.errno in {errno.EACCES, errno.EPERM}:
        return f"the guard {path} may not be opened by user {os.geteuid()}: start cmkms as the user who owns its home"
    if error.errno == errno.EROFS:
        return f"the guard {path} lies on a file system that is mounted read-only: see what the kernel says of its disk"
    return f"the guard {path} cannot be opened: {error.strerror or error}"


def _slot(record: GuardRecord) -> bytes:
    return (encode_record(record) + _PADDING) * COPIES


def _copies(data: bytes) -> tuple[list[GuardRecord], list[tuple[int, str]]]:
    """Read the record at the start of each block. Returns the valid ones, and why the others are not."""
    records: list[GuardRecord] = []
    bad: list[tuple[int, str]] = []
    for copy, start in enumerate(range(0, len(data), BLOCK_BYTES)):
        try:
            records.append(decode_record(data[start : start + RECORD_BYTES]))
        except RecordDamagedError as error:
            bad.append((copy, str(error)))
    return records, bad


def _highest(records: list[GuardRecord]) -> GuardRecord | None:
    return max(records, key=lambda record: record.sequence, default=None)


def _misplaced(slot: int, records: list[GuardRecord]) -> Defect | None:
    for record in records:
        if record.sequence % SLOTS != slot:
            return Defect(Rot.WRONG_SLOT, (slot, record.sequence))
    return None


def _not_a_successor(older: GuardRecord, newer: GuardRecord) -> Defect | None:
    """Return why `newer` cannot be the next state after `older`, or None if it can.

    Checked before each write and at each start, independently of the decision.
    """
    if newer.sequence != older.sequence + 1:
        return Defect(Rot.LOST_WRITE, (older.sequence, newer.sequence))
    if newer.hrs < older.hrs and not _is_lowered(older, newer):
        return Defect(Rot.LOWERED, (older.hrs, newer.hrs))
    if newer.hrs == older.hrs and newer.sign_bytes is not None and newer.sign_bytes != older.sign_bytes:
        return Defect(Rot.OTHER_SIGN_BYTES, (newer.hrs,))
    if newer.armed and newer.roster_id == NO_ROSTER:
        return Defect(Rot.NO_MEMBERS)
    same = (older.chain_id, older.member_id, older.key_hash, older.nonce)
    if (newer.chain_id, newer.member_id, newer.key_hash, newer.nonce) != same:
        return Defect(Rot.OTHER_GUARD)
    return _not_the_next_roster(older, newer)


def _is_lowered(older: GuardRecord, newer: GuardRecord) -> bool:
    """Whether it enters another roster, blocked and unarmed. That roster says where it starts (`Guard._enter`)."""
    return newer.roster_id != older.roster_id and newer.sign_bytes is None and not newer.armed


def _not_the_next_roster(older: GuardRecord, newer: GuardRecord) -> Defect | None:
    """Return why `newer` may not have its roster after `older`. A guard enters a roster unarmed, and never returns
    to an earlier one. If a change got no majority, its guard may still join the one that did.
    """
    before, after = older.roster_id, newer.roster_id
    if after == before:
        return Defect(Rot.DEACTIVATED) if older.armed and not newer.armed else None
    sidewards = after.number == before.number > FIRST_ROSTER and not older.armed
    if newer.armed or not (after.number > before.number or sidewards):
        return Defect(Rot.WRONG_ROSTER, (before, after))
    return None
