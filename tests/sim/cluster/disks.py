"""A simulated host's disk: an in-memory guard file with a volatile page cache, plus real small files.

As `Disk` guarantees, a file is durable once `create` or `rename` returns. If the process dies earlier, its successor
sees the new name, but a power failure may still revert it because the directory was never synced.
"""

import errno
import os

from cmkms.cluster import terms
from cmkms.cluster.terms import FileTermStore
from cmkms.core.errors import DiskError
from tests.sim.guard.disk import Killed, SimulatedDisk, SimulatedFile

WRITE = "rewrite_durably"
"""The function that `cmkms/cluster/terms.py` uses to write its file."""


class HostDisk(SimulatedDisk):
    """A host's disk, which persists across process restarts."""

    def __init__(self):
        super().__init__()
        self.flushed = lambda: None
        """Called after each sync of the guard file."""
        self._unsynced = {}
        """Small files in unsynced directories, each with its durable and its current contents."""
        self._new = {}
        """New guard files in unsynced directories, which a power failure may remove."""

    def open_locked(self, path):
        super().open_locked(path)
        return _Watched(self, path, self.media[path])

    def create(self, path, data):
        if path.name == "guard":
            before = self.media.get(path)
            try:
                super().create(path, data)
            except Killed:
                if (medium := self.media.get(path)) is not None and medium is not before:
                    self._new[path] = medium
                raise
            self._sync_folder(path.parent)
            self.flushed()
            return
        self.passes()
        if self.full:
            raise DiskError(f"{path}: could not be written: {os.strerror(errno.ENOSPC)}")
        on_platter, _ = self._unsynced.get(path, (_read(path), b""))
        path.write_bytes(data)
        self._unsynced[path] = on_platter, data
        self.passes()
        self._sync_folder(path.parent)

    def rename(self, old, new):
        if old.name == "guard":
            super().rename(old, new)
            return
        self.passes()
        old.rename(new)
        self.passes()

    def make_dir(self, path):
        path.mkdir(mode=0o700, exist_ok=True)

    def _sync_folder(self, folder):
        self._unsynced = {path: was for path, was in self._unsynced.items() if path.parent != folder}
        self._new = {path: medium for path, medium in self._new.items() if path.parent != folder}

    def is_unsynced(self, path):
        """Return True if a power failure could revert the file's current contents."""
        return path in self._unsynced

    def cut_power(self, chance=lambda: False, *, pages=False):
        super().cut_power(chance, pages=pages)
        for path, (on_platter, data) in self._unsynced.items():
            # An operator may have changed the files since.
            if _read(path) == data and not chance():
                if on_platter is None:
                    path.unlink()
                else:
                    path.write_bytes(on_platter)
        for path, medium in self._new.items():
            if self.media.get(path) is medium and not chance():
                self.mark_lost(path)
        self._unsynced.clear()
        self._new.clear()


class _Watched(SimulatedFile):
    """A guard file that reports each sync, since the guard may reply once its record is durable."""

    def sync(self):
        super().sync()
        disk = self._disk
        if isinstance(disk, HostDisk):
            disk.flushed()


class TermFile(FileTermStore):
    """A real file for the Raft term and vote, written through the simulated disk."""

    def __init__(self, disk, path, warn):
        super().__init__(path, warn)
        self._disk = disk

    def store(self, kept):
        real = vars(terms)[WRITE]
        setattr(terms, WRITE, self._disk.create)
        try:
            super().store(kept)
        finally:
            setattr(terms, WRITE, real)


def _read(path):
    return path.read_bytes() if path.exists() else None
