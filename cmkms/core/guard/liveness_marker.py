"""The liveness marker: a digest of a guard's state and a time, kept in shared memory to detect a restore.

The marker survives a process restart, but not a reboot. A host that keeps running also keeps the marker while its home
signs on another host and is then restored, so the marker expires soon after its process has ended.

systemd-logind deletes an ordinary user's shared memory at logout, so a process recreates a marker that has disappeared.
That is safe, because a marker only passes on what the process that writes it knows.
"""

import fcntl
import hashlib
import os
import stat
import struct
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from msgspec import msgpack
from msgspec.structs import replace

from cmkms.core.guard.record_format import GuardRecord

FOLDER: Final = Path("/dev/shm")  # noqa: S108 - always in memory, and outlives the process
LIFETIME_SECONDS: Final = 60.0
"""Long enough for a restart or an upgrade, and too short to move a home, sign there and move a backup of it back."""
_CHECK_SECONDS: Final = 0.5
"""The least time between two checks for a deleted marker, which keeps that system call out of most votes."""
_LAYOUT: Final = struct.Struct(">Qd32s")
"""The record's sequence number, which nothing reads, the time and the digest."""


def state_digest(record: GuardRecord) -> bytes:
    """Hash everything in a record but its sequence number, which advances whenever the file is opened."""
    # This runs for every vote, and `encode_record` is several times slower.
    return hashlib.sha256(msgpack.encode(replace(record, sequence=0))).digest()


class Mark(NamedTuple):
    """A marker's contents: at the monotonic time `at`, the guard had this `state_digest` and had lost no votes."""

    digest: bytes
    at: float

    def matches(self, record: GuardRecord) -> bool:
        return self.digest == state_digest(record)

    def vouches(self, record: GuardRecord, now: float) -> bool:
        """Return True if the marker matches the record and is recent enough to show that no votes were lost."""
        age = now - self.at
        return self.matches(record) and 0 <= age <= LIFETIME_SECONDS


class LivenessMarker:
    """The marker for one guard file, named after its ID. A lock keeps a process with a copied file from using it."""

    def __init__(self, file_id: bytes, folder: Path = FOLDER) -> None:
        """Lock the marker, read it into `found` and clear it. If it cannot be opened, every method does nothing."""
        self._path = marker_path(file_id, folder)
        self._file = _open_locked(self._path)
        self._check_at = 0.0
        self.found = None if self._file is None else _read(self._file)
        """What the previous process on this host left behind."""
        # The marker stays empty until this process knows that the guard has lost no votes.
        self.clear()

    def write(self, record: GuardRecord, now: float) -> None:
        """Vouch for `record`. Call this only while the guard is known to have lost no votes."""
        if self._file is not None:
            try:
                if now >= self._check_at:
                    self._check_at = now + _CHECK_SECONDS
                    self._file = _recreate_if_deleted(self._file, self._path)
                os.pwrite(self._file, _LAYOUT.pack(record.sequence, now, state_digest(record)), 0)
            except OSError:
                pass

    def close(self) -> None:
        """Close the marker, leaving it in place for the next process that opens this guard."""
        if self._file is not None:
            os.close(self._file)
            self._file = None

    def clear(self) -> None:
        """Invalidate the marker, so that a guard that may have lost votes is still treated that way after a restart."""
        if self._file is not None:
            with suppress(OSError):
                os.ftruncate(self._file, 0)


def _read(descriptor: int) -> Mark | None:
    """Return the marker's contents, or None if it is empty or truncated."""
    data = os.pread(descriptor, _LAYOUT.size, 0)
    if len(data) != _LAYOUT.size:
        return None
    _sequence, at, digest = _LAYOUT.unpack(data)
    return Mark(digest, at)


def marker_path(file_id: bytes, folder: Path = FOLDER) -> Path:
    return folder / f"cmkms-{file_id.hex()}"


def _recreate_if_deleted(descriptor: int, path: Path) -> int:
    """Return the descriptor to use from now on, which stays the same if no new marker can be locked."""
    if os.fstat(descriptor).st_nlink:
        return descriptor
    recreated = _open_locked(path)
    if recreated is None:
        return descriptor
    os.close(descriptor)
    return recreated


def _open_locked(path: Path) -> int | None:
    """Open and lock the marker. Return None if that fails or another user owns it."""
    try:
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
    except OSError:
        return None
    status = os.fstat(descriptor)
    # Every user can create files in this directory, so someone else could have planted the marker.
    if stat.S_ISREG(status.st_mode) and status.st_uid == os.geteuid():
        with suppress(OSError):
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return descriptor
    os.close(descriptor)
    return None
