"""Keeps keys in memory out of core dumps and debuggers. Linux only."""

from __future__ import annotations

import ctypes
import os
import resource
from typing import Final

_PR_SET_DUMPABLE: Final = 4
"""prctl(2): no core dumps, and no tracing by the same user."""
_PRIVATE_UMASK: Final = 0o077
_FILES: Final = 4096
"""As in our systemd units. A shell allows 1024 by default, and each node needs a connection."""


def harden_process() -> None:
    """Make new files private, and this process unreadable for debuggers and core dumps."""
    os.umask(_PRIVATE_UMASK)
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if 0 <= soft < _FILES:  # -1: any number
        resource.setrlimit(resource.RLIMIT_NOFILE, (_FILES if hard < 0 else min(hard, _FILES), hard))
    ctypes.CDLL(None).prctl(_PR_SET_DUMPABLE, 0, 0, 0, 0)
