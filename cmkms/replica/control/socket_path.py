"""Work around the length limit on Unix socket paths in `sockaddr_un`."""

import os
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path


@contextmanager
def short_name(path: Path) -> Generator[str]:
    """Yield an alias for `path` that fits in a socket address and is valid until the context exits.

    `sockaddr_un` holds only 107 bytes; see unix(7). A path through the directory's file descriptor needs just 30 bytes
    plus the file name.

    Raises:
        OSError: If the directory cannot be opened.
    """
    directory = os.open(path.parent, os.O_PATH | os.O_DIRECTORY)
    try:
        yield f"/proc/self/fd/{directory}/{path.name}"
    finally:
        os.close(directory)
