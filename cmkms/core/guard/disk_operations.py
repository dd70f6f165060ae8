"""The disk operations behind a guard file.

They are injected so that tests can run the production code on a disk that fails, loses unsynced writes or falsely
reports success.
"""

import fcntl
import os
import stat
from pathlib import Path

from cmkms.core.errors import CmkmsError
from cmkms.core.files import make_private_dir, rename_durably, write_durably


class AlreadyLockedError(CmkmsError):
    """Another process holds the file's lock. `pid` is 0 if the kernel does not report it."""

    def __init__(self, path: Path, pid: int) -> None:
        super().__init__(f"{path} is locked by process {pid}" if pid else f"{path} is locked by another process")
        self.path = path
        self.pid = pid


class Disk:
    """A local file system that supports flock(2) and fdatasync(2)."""

    def open_locked(self, path: Path) -> OpenFile:
        """Open an existing file for reading and writing, without following symlinks, and lock it until it is closed.

        Raises `AlreadyLockedError` if another process holds the lock, or `OSError` if the file cannot be opened.
        """
        descriptor = os.open(path, os.O_RDWR | os.O_NOFOLLOW | os.O_CLOEXEC)
        try:
            return OpenFile(path, descriptor)
        except BaseException:
            os.close(descriptor)
            raise

    def create(self, path: Path, data: bytes) -> None:
        """Atomically and durably create or replace `path` with `data`. Raises `DiskError` on failure.

        The blocks are written rather than preallocated, so later overwrites need no metadata update (and no ENOSPC).
        """
        write_durably(path, data)

    def rename(self, old: Path, new: Path) -> None:
        """Durably rename a file within its directory, replacing any file at `new`. Raises `DiskError` on failure."""
        rename_durably(old, new)

    def make_dir(self, path: Path) -> None:
        """Durably create an owner-only directory unless it exists. Raises `DiskError` on failure."""
        make_private_dir(path)


class OpenFile:
    """An open, locked file of fixed size. Its methods raise `OSError` on failure."""

    def __init__(self, path: Path, descriptor: int) -> None:
        """Lock the file. Raises `AlreadyLockedError` if it is in use, or `OSError` if it is not a regular file."""
        self._path = str(path)  # A `Path` would have to be converted after every write.
        self._descriptor = descriptor
        try:
            # Use flock() because an fcntl() lock is dropped as soon as the process closes any descriptor for the file.
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            raise AlreadyLockedError(path, _lock_holder(os.fstat(descriptor))) from error
        status = os.fstat(descriptor)
        self._inode = (status.st_dev, status.st_ino)
        if not stat.S_ISREG(status.st_mode):
            raise OSError(f"{path} is not a regular file")

    def read(self, offset: int, length: int) -> bytes:
        return os.pread(self._descriptor, length, offset)

    def write(self, offset: int, data: bytes) -> None:
        """Write `data` without syncing it. A short write is an error."""
        if not self._has_descriptor():
            raise OSError(f"the descriptor of {self._path} was closed by mistake")
        written = os.pwrite(self._descriptor, data, offset)
        if written != len(data):
            raise OSError(f"only {written} of {len(data)} bytes were written to {self._path}")

    def sync(self) -> None:
        """Flush all writes to stable storage."""
        os.fdatasync(self._descriptor)

    def still_named_by_its_path(self) -> bool:
        """Return True if both the path and the descriptor still refer to the file that was locked."""
        try:
            status = os.lstat(self._path)
        except FileNotFoundError:
            return False
        return (status.st_dev, status.st_ino) == self._inode and self._has_descriptor()

    def close(self) -> None:
        """Close the file and release its lock. A second call does nothing."""
        if self._has_descriptor():
            os.close(self._descriptor)
        self._descriptor = -1

    def _has_descriptor(self) -> bool:
        """Return False if the descriptor has been closed, after which its number can refer to any other file."""
        try:
            status = os.fstat(self._descriptor)
        except OSError:
            return False
        return (status.st_dev, status.st_ino) == self._inode


def _lock_holder(status: os.stat_result) -> int:
    """Return the PID that /proc/locks lists as holding a flock on this inode, or 0 if there is none."""
    # Match the device too, or we might tell the operator to stop a process that locks an unrelated file.
    inode = f"{os.major(status.st_dev):02x}:{os.minor(status.st_dev):02x}:{status.st_ino}"
    try:
        lines = Path("/proc/locks").read_text(encoding="ascii", errors="replace").splitlines()
    except OSError:
        return 0
    for line in lines:
        match line.split():  # For example, "1: FLOCK ADVISORY WRITE 4711 08:01:131090 0 EOF".
            case [_, "FLOCK", _, _, pid, locked_inode, *_] if locked_inode == inode:
                return max(0, int(pid))
            case _:
                continue
    return 0
