"""Remove the Unix socket file that a node leaves behind, which would make its next start fail.

CometBFT never removes the file. A systemd unit can, but not if a supervisor such as Cosmovisor restarts the node.
"""

import asyncio
import errno
import os
import socket
import stat
from contextlib import suppress
from math import ceil
from pathlib import Path
from typing import Final

_POLL_SECONDS: Final = 0.01
"""Much less than a node takes to start."""


def is_stale(path: str) -> bool:
    """Return True if the file is a socket to which no process is bound.

    A refused stream connection would not prove that, because a starting node binds before it listens. A datagram
    connection is refused only if nothing is bound, and otherwise fails with EPROTOTYPE without reaching the node.
    """
    with suppress(OSError):
        if stat.S_ISSOCK(os.lstat(path).st_mode):
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as probe:
                return probe.connect_ex(path) == errno.ECONNREFUSED
    return False


def remove_if_stale(path: str) -> None:
    """Remove a stale socket if that is permitted."""
    with suppress(OSError):
        # Hold the file open during the check, so that a new socket at this path cannot get the same inode number.
        descriptor = os.open(path, os.O_PATH | os.O_NOFOLLOW)
        try:
            if is_stale(path):
                _unlink_if_same(Path(path), os.fstat(descriptor))
        finally:
            os.close(descriptor)


def _unlink_if_same(path: Path, probed: os.stat_result) -> None:
    """Unlink the file that was probed, but not a socket that a restarted node has since bound in its place.

    No system call unlinks conditionally, so the file first moves to a name where nothing can replace it.
    """
    aside = path.rename(path.with_name(f".{path.name}.{os.urandom(8).hex()}"))
    if os.path.samestat(aside.lstat(), probed):
        aside.unlink()
    else:
        aside.rename(path)


async def watch_for_exit(path: str, seconds: float) -> None:
    """Wait for `seconds`, and remove the socket as soon as its node has exited."""
    polls = ceil(seconds / _POLL_SECONDS)
    for _ in range(polls):
        remove_if_stale(path)
        await asyncio.sleep(seconds / polls)
