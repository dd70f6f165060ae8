"""Find a replica that is running without a control socket, as it does while it loads its keys.

A replica holds its home's lock for as long as it runs. Trying to take that lock could make a replica that is just
starting give up, so this module reads the kernel's list of locks instead.
"""

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Final

from cmkms.config.home import Home

_LOCKS: Final = Path("/proc/locks")
_REPLICA: Final = re.compile(rb"cmkms start .*\(process (\d+)\)")
"""Matches how a replica describes itself in the lock file, where the text stays after it has stopped."""
_MAX_BYTES: Final = 256


def find_replica_process(home: Home) -> int | None:
    """Return the ID of the replica's process if it holds the home's lock, and is visible from this container."""
    with suppress(OSError), home.lock_file.open("rb") as lock_file:
        if holder := _REPLICA.prefixmatch(lock_file.read(_MAX_BYTES)):
            pid = int(holder[1])
            inode = os.fstat(lock_file.fileno()).st_ino
            # Ignore the device, which Btrfs and overlay file systems report differently in the two places.
            if re.search(rf"FLOCK +\w+ +WRITE +{pid} +\w+:\w+:{inode} ", _LOCKS.read_text()):
                return pid
    return None
