"""`python -m tests.support.network.dials FILE ...`: runs cmkms with the disk delays and clock errors in FILE.

The other arguments are passed to cmkms. Only for tests.
"""

import errno
import mmap
import os
import struct
import sys
import time
from pathlib import Path

FAILING = -1.0
"""A sync that takes this long fails, as on a broken disk."""

_LAYOUT = struct.Struct("<dd")


class Dials:
    """A file with two numbers that a test changes: the delay of a sync, and the error of the wall clock (s)."""

    def __init__(self, path):
        if not path.exists():
            path.write_bytes(_LAYOUT.pack(0.0, 0.0))
        with path.open("r+b") as file:
            self._sequences = mmap.mmap(file.fileno(), _LAYOUT.size)

    @property
    def sync_seconds(self):
        """How much longer a sync of a file takes."""
        return float(_LAYOUT.unpack(self._sequences[:])[0])

    @property
    def clock_seconds(self):
        """How far the wall clock is off."""
        return float(_LAYOUT.unpack(self._sequences[:])[1])

    def turn(self, *, sync_seconds=0.0, clock_seconds=0.0):
        """Change the values from now on."""
        self._sequences[:] = _LAYOUT.pack(sync_seconds, clock_seconds)


def _worse_world(path):
    dials, sync, clock = Dials(path), os.fdatasync, time.time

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
    from cmkms.cli import main  # noqa: PLC0415 - with the world as it is now

    sys.argv = ["cmkms", *arguments]
    main()


if __name__ == "__main__":
    _main(sys.argv[1:])
