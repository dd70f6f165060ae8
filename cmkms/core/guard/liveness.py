"""A note in memory with the sequence number of a guard's file. It survives a restart of the process, but no reboot or
restore.

If the note fits the file at a start, the guard has forgotten nothing. If it is missing, the guard asks the chain.
"""

from __future__ import annotations

import fcntl
import os
import stat
import struct
from contextlib import suppress
from pathlib import Path
from typing import Final

FOLDER: Final = Path("/dev/shm")  # noqa: S108 - the one file system that is always in memory, and outlives a process
_FORM: Final = struct.Struct(">Q")


class LivenessMarker:
    """The note of one guard file, named by its nonce. Its lock keeps a process with a copied file from using it."""

    def __init__(self, nonce: bytes, sequence: int, folder: Path = FOLDER) -> None:
        """`sequence`: that of the file when it was opened."""
        self._written = -1
        self.vouches = False
        """Whether the file is as the last process on this machine left it."""
        self._file = _open(folder / f"cmkms-{nonce.hex()}")
        if self._file is None:
            return
        data = os.pread(self._file, _FORM.size, 0)
        if len(data) == _FORM.size:
            # A process that was killed between the two writes leaves the file one ahead.
            self.vouches = 0 <= sequence - _FORM.unpack(data)[0] <= 1
        self.clear()

    def write(self, sequence: int) -> None:
        """Store the sequence number of the file. Only while the guard is in no doubt."""
        if self._file is not None and sequence != self._written:
            with suppress(OSError):
                os.pwrite(self._file, _FORM.pack(sequence), 0)
                self._written = sequence

    def close(self) -> None:
        """Keep the note for the next process with this guard."""
        if self._file is not None:
            os.close(self._file)
            self._file = None

    def clear(self) -> None:
        """The guard is in doubt, and its next start must be, too."""
        self._written = -1
        if self._file is not None:
            with suppress(OSError):
                os.ftruncate(self._file, 0)


def _open(path: Path) -> int | None:
    """Open and lock the note; None if that fails, or if another user made it."""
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
