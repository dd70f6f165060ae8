"""An in-memory disk with realistic faults: lost writes, I/O errors, bit rot and crashes.

Writes go to the page cache and become durable only through a sync or kernel writeback. Killing a process preserves the
cache. A power failure discards it, although any dirty sector or page may have been written first. A failed sync marks
the cache clean and leaves the disk in an arbitrary state (Linux since 4.13, known as fsyncgate). Sectors are never
torn, because drives write them atomically.
"""

import errno
import os
from dataclasses import dataclass, field

from cmkms.core.errors import DiskError
from cmkms.core.guard.disk_operations import AlreadyLockedError

SECTOR_BYTES = 512
PAGE_BYTES = 4096


class Killed(BaseException):
    """Raised to simulate the death of a process."""


@dataclass
class Medium:
    """A file's contents, both in the page cache and on durable storage (`platter`)."""

    cache: bytearray
    platter: bytearray
    dirty: set[int] = field(default_factory=set)
    locked_by: int = 0

    def write(self, offset, data):
        self.cache[offset : offset + len(data)] = data
        first = offset // SECTOR_BYTES
        last = (offset + len(data) - 1) // SECTOR_BYTES
        self.dirty |= set(range(first, last + 1))

    def flush(self, sectors):
        for sector in sectors:
            span = slice(sector * SECTOR_BYTES, (sector + 1) * SECTOR_BYTES)
            self.platter[span] = self.cache[span]
            self.dirty.discard(sector)

    def some_dirty(self, chance, *, pages):
        """Choose which dirty sectors become durable, either individually or as whole pages."""
        if not pages:
            return {sector for sector in sorted(self.dirty) if chance()}
        per_page = PAGE_BYTES // SECTOR_BYTES
        chosen = {page for page in sorted({sector // per_page for sector in self.dirty}) if chance()}
        return {sector for sector in self.dirty if sector // per_page in chosen}


class SimulatedDisk:
    """An in-memory `cmkms.core.guard.disk_operations.Disk`, used by a succession of processes."""

    def __init__(self):
        self.media = {}
        self.life = 1
        self.operations = 0
        self.kill_at = 0
        """The disk operation at which to kill the process, counting from 1, or 0 for never."""
        self.write_error = None
        """An error to raise once, on the next write."""
        self.written_before_error = 0
        """How many bytes of the failing write reach the cache."""
        self.sync_error = None
        """An error to raise once, on the next sync, which still marks its pages clean."""
        self.flushed_before_error = lambda: False
        """Decides whether each sector of the failing sync becomes durable."""
        self.full = False
        """Whether creating a file fails with ENOSPC."""

    # ----------------------------------------------------------------------------------------------------------- faults

    def kill(self):
        """Kill the process, which releases its locks but preserves the page cache."""
        self.life += 1
        self.kill_at = 0
        self.write_error = self.sync_error = None
        for medium in self.media.values():
            medium.locked_by = 0

    def cut_power(self, chance=lambda: False, *, pages=False):
        """Cut the power. `chance` decides which unsynced data becomes durable."""
        self.kill()
        for medium in self.media.values():
            medium.flush(medium.some_dirty(chance, pages=pages))
            medium.cache[:] = medium.platter
            medium.dirty.clear()

    def write_back(self, chance, *, pages=False):
        """Flush some dirty sectors, as kernel writeback would."""
        for medium in self.media.values():
            medium.flush(medium.some_dirty(chance, pages=pages))

    def rot(self, path, offset):
        """Permanently corrupt one byte."""
        medium = self.media[path]
        medium.platter[offset] ^= 0xFF
        medium.cache[offset] = medium.platter[offset]

    def mark_lost(self, path):
        """Delete a file."""
        del self.media[path]

    def exists(self, path):
        return path in self.media

    # ----------------------------------------------------------------------------------------------- the Disk interface

    def open_locked(self, path):
        medium = self.media.get(path)
        if medium is None:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), str(path))
        if medium.locked_by:
            raise AlreadyLockedError(path, medium.locked_by)
        medium.locked_by = self.life
        return SimulatedFile(self, path, medium)

    def create(self, path, data):
        self.passes()
        if self.full:
            raise DiskError(f"{path}: could not be written: {os.strerror(errno.ENOSPC)}")
        self.media[path] = Medium(bytearray(data), bytearray(data))
        self.passes()

    def rename(self, old, new):
        self.passes()
        self.media[new] = self.media.pop(old)
        self.passes()

    def make_dir(self, path):
        """Do nothing, because directories are not simulated."""

    def passes(self):
        """Count an operation, and kill the process if it is the one chosen by `kill_at`."""
        self.operations += 1
        if self.operations == self.kill_at:
            raise Killed


class SimulatedFile:
    """An in-memory `cmkms.core.guard.disk_operations.OpenFile`, valid only in the process that opened it."""

    def __init__(self, disk, path, medium):
        self._disk = disk
        self._path = path
        self._medium = medium
        self._life = disk.life
        self._open = True

    def read(self, offset, length):
        self._use()
        return bytes(self._medium.cache[offset : offset + length])

    def write(self, offset, data):
        self._use()
        disk = self._disk
        disk.passes()
        error = disk.write_error
        disk.write_error = None
        if error is not None:
            if disk.written_before_error:
                self._medium.write(offset, data[: disk.written_before_error])
            raise error
        half = len(data) // 2
        self._medium.write(offset, data[:half])
        disk.passes()
        self._medium.write(offset + half, data[half:])
        disk.passes()

    def sync(self):
        self._use()
        disk = self._disk
        medium = self._medium
        disk.passes()
        error = disk.sync_error
        disk.sync_error = None
        if error is not None:
            medium.flush(medium.some_dirty(disk.flushed_before_error, pages=False))
            medium.dirty.clear()
            raise error
        medium.flush(set(medium.dirty))
        disk.passes()

    def still_named_by_its_path(self):
        self._use()
        return self._disk.media.get(self._path) is self._medium

    def close(self):
        if self._open and self._life == self._disk.life:
            self._medium.locked_by = 0
        self._open = False

    def _use(self):
        assert self._open, "a closed file is used"
        assert self._life == self._disk.life, "a dead process uses its file"
