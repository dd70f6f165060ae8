"""Addresses a Unix socket whose path may be too long for `sockaddr_un`."""

from __future__ import annotations

import os
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path


@contextmanager
def short_name(path: Path) -> Generator[str]:
    """Provide a name for `path` that fits into a socket address, for as long as this context lasts.

    sockaddr_un of unix(7) holds 107 bytes. A path by the descriptor of the directory takes 30 and the file name. Raises
    OSError if the directory cannot be opened.
    """
    directory = os.open(path.parent, os.O_PATH | os.O_DIRECTORY)
    try:
        yield f"/proc/self/fd/{directory}/{path.name}"
    finally:
        os.close(directory)
