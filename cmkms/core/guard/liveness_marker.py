"""The liveness marker: a guard file's sequence number and a time, kept in shared memory to detect a restore.

The marker survives a process restart, but not a reboot. A host that keeps running also keeps the marker while its home
signs on another host and is then restored, so the marker expires soon after its process has ended.
"""

from __future__ import annotations

import fcntl
import os
import stat
import struct
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

FOLDER: Final = Path("/dev/shm")  # noqa: S108 - always in memory, and outlives the process
LIFETIME_SECONDS: Final = 60.0
"""Long enough for a restart or an upgrade, and too short to move a home, sign there and move a backup of it back."""
_SEQUENCE: Final = struct.Struct(">Q")
_SEQUENCE_AND_TIME: Final = struct.Struct(">Qd")


class Mark(NamedTuple):
    """A marker's contents: at the monotonic time `at`, the guard file was at `sequence` and had lost no votes.

    `at` is None in a marker from an earlier release, which stored no time.
    """

    sequence: int
    at: float | None

    def matches(self, sequence: int) -> bool:
        """Return True if the marker describes a guard file with this sequence number."""
        # The file is one ahead if the process was killed between writing the file and writing the marker.
        writes_ahead = sequence - self.sequence
        return 0 <= writes_ahead <= 1

    def vouches(self, sequence: int, now: float) -> bool:
        """Return True if the marker matches the guard file and is recent enough to show that no votes were lost."""
        if self.at is None:
            return False
        age = now - self.at
        return self.matches(sequence) and 0 <= age <= LIFETIME_SECONDS


class LivenessMarker:
    """The marker for one guard file, named after its ID. A lock keeps a process with a copied file from using it."""

    def __init__(self, file_id: bytes, folder: Path = FOLDER) -> None:
        """Lock the marker, read it into `found` and clear it. If it cannot be opened, every method does nothing."""
        self._file = _open(folder / f"cmkms-{file_id.hex()}")
        self.found = None if self._file is None else _read(self._file)
        """What the previous process on this host left behind."""
        # The marker stays empty until this process knows that the guard has lost no votes.
        self.clear()

    def write(self, sequence: int, now: float) -> None:
        """Store the file's sequence number. Call this only while the guard is known to have lost no votes."""
        if self._file is not None:
            with suppress(OSError):
                os.pwrite(self._file, _SEQUENCE_AND_TIME.pack(sequence, now), 0)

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
    data = os.pread(descriptor, _SEQUENCE_AND_TIME.size, 0)
    if len(data) == _SEQUENCE_AND_TIME.size:
        sequence, at = _SEQUENCE_AND_TIME.unpack(data)
        return Mark(sequence, at)
    if len(data) == _SEQUENCE.size:
        (sequence,) = _SEQUENCE.unpack(data)
        return Mark(sequence, at=None)
    return None


def _open(path: Path) -> int | None:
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
