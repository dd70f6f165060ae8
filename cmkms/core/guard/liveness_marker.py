"""The liveness marker: a guard file's sequence number, kept in shared memory to detect a restore.

The marker survives a process restart, but not a reboot or a restore. If it matches the file at startup, the guard has
lost no votes. If the marker is missing, the guard has to be verified against the chain.
"""

from __future__ import annotations

import fcntl
import os
import stat
import struct
from contextlib import suppress
from pathlib import Path
from typing import Final

FOLDER: Final = Path("/dev/shm")  # noqa: S108 - always in memory, and outlives the process
_FORM: Final = struct.Struct(">Q")


class LivenessMarker:
    """The marker for one guard file, named after its nonce. A lock keeps a process with a copied file from using it."""

    def __init__(self, nonce: bytes, sequence: int, folder: Path = FOLDER) -> None:
        """Open the marker and compare it with `sequence`, the guard file's sequence number when it was opened."""
        self._written = -1
        self.vouches = False
        """Whether the guard file is unchanged since the previous process on this host last wrote it."""
        self._file = _open(folder / f"cmkms-{nonce.hex()}")
        if self._file is None:
            return
        data = os.pread(self._file, _FORM.size, 0)
        if len(data) == _FORM.size:
            # The file is one ahead if the process was killed between writing the file and writing the marker.
            self.vouches = 0 <= sequence - _FORM.unpack(data)[0] <= 1
        self.clear()

    def write(self, sequence: int) -> None:
        """Store the file's sequence number. Call this only while the guard is known to have lost no votes."""
        if self._file is not None and sequence != self._written:
            with suppress(OSError):
                os.pwrite(self._file, _FORM.pack(sequence), 0)
                self._written = sequence

    def close(self) -> None:
        """Close the marker, leaving it in place for the next process that opens this guard."""
        if self._file is not None:
            os.close(self._file)
            self._file = None

    def clear(self) -> None:
        """Invalidate the marker, so that a guard that may have lost votes is still treated that way after a restart."""
        self._written = -1
        if self._file is not None:
            with suppress(OSError):
                os.ftruncate(self._file, 0)


def _open(path: Path) -> int | None:
    """Open and lock the marker. Return None if that fails or another user owns it."""
    try:
        file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
    except OSError:
        return None
    found = os.fstat(file)
    if stat.S_ISREG(found.st_mode) and found.st_uid == os.geteuid():
        with suppress(OSError):
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return file
    os.close(file)
    return None
