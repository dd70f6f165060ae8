"""`python -m tests.support.network.fault_controls FILE ...`: run cmkms with the disk delay and clock skew set in FILE.

The remaining arguments are passed to cmkms. This wrapper is for tests only.
"""

import errno
import mmap
import os
import struct
import sys
import time
from pathlib import Path

FAILING = -1.0
"""A sentinel delay that makes every sync fail with EIO."""

_LAYOUT = struct.Struct("<dd")


class FaultControls:
    """A memory-mapped file through which a test sets the sync delay and wall-clock offset, both in seconds."""

    def __init__(self, path):
        if not path.exists():
            path.write_bytes(_LAYOUT.pack(0.0, 0.0))
        with path.open("r+b") as file:
            self._sequences = mmap.mmap(file.fileno(), _LAYOUT.size)

    @property
    def sync_seconds(self):
        """The extra time that each sync takes."""
        return float(_LAYOUT.unpack(self._sequences[:])[0])

    @property
    def clock_seconds(self):
        """The offset added to the wall clock."""
        return float(_LAYOUT.unpack(self._sequences[:])[1])

    def turn(self, *, sync_seconds=0.0, clock_seconds=0.0):
        """Set both values, with immediate effect."""
        self._sequences[:] = _LAYOUT.pack(sync_seconds, clock_seconds)


def _worse_world(path):
    dials = FaultControls(path)
    sync = os.fdatasync
    clock = time.time

    def slow_sync(fd):
        if dials.sync_seconds == FAILING:
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        time.sleep(dials.sync_seconds)
        sync(fd)

    os.fdatasync = slow_sync
    time.time = lambda: clock() + dials.clock_seconds
    time.time_ns = lambda: int(time.time() * 1e9)


def _main(argv):
    dials, *arguments = argv
    _worse_world(Path(dials))
    from cmkms.cli import main  # noqa: PLC0415 - import after patching

    sys.argv = ["cmkms", *arguments]
    main()


if __name__ == "__main__":
    _main(sys.argv[1:])
