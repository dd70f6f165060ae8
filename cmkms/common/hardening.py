"""Process hardening that keeps in-memory keys out of core dumps and debuggers. Linux only."""

import ctypes
import os
import resource
from typing import Final

_PR_SET_DUMPABLE: Final = 4
"""The prctl(2) option that disables core dumps and tracing by the same user."""
_PRIVATE_UMASK: Final = 0o077
_MAX_OPEN_FILES: Final = 8192
"""The open file limit, as in a replica's systemd unit. Each of up to 2,048 chains needs two files and a connection."""


def harden_process() -> None:
    """Make new files private, block core dumps and debuggers, and raise the open file limit."""
    os.umask(_PRIVATE_UMASK)
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if 0 <= soft < _MAX_OPEN_FILES:  # A negative limit means unlimited.
        raised = _MAX_OPEN_FILES if hard < 0 else min(hard, _MAX_OPEN_FILES)
        resource.setrlimit(resource.RLIMIT_NOFILE, (raised, hard))
    ctypes.CDLL(None).prctl(_PR_SET_DUMPABLE, 0, 0, 0, 0)
