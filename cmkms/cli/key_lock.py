"""Let only one command at a time move a home's keys, whether between files or between signers."""

import fcntl
import os
from collections.abc import Generator
from contextlib import contextmanager

from cmkms.config.home import Home
from cmkms.core.errors import UnavailableError


@contextmanager
def key_lock(home: Home) -> Generator[None]:
    """Hold the lock, or raise UnavailableError. The replica does not use it, so no command can hold up a vote."""
    descriptor = os.open(home.path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise UnavailableError(
                "another command is moving a key in this home: a cutover, an export, a reclaim or `key move`. Nothing "
                "was changed. Wait for it to finish, or interrupt it"
            ) from None
        yield
    finally:
        os.close(descriptor)
