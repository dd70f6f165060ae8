"""The control socket: how an operator's command reaches the running replica of a home. Only the home's owner can use
it.

All commands that change something use it; HTTP only shows. A request and its answer are one line of JSON each.
"""

from __future__ import annotations

import json
import os
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final, cast

from cmkms.core.json_text import read_json

Fields = dict[str, Any]

UNKNOWN_REQUEST: Final = "unknown-request"
"""The `code` in the answer to a command that this release does not know."""

UNKNOWN_BEFORE: Final = "is nothing that this release does"
"""The end of such an answer. Older releases, which have no code, are recognised by it, so it must not change."""


def encode_line(fields: Fields) -> bytes:
    return json.dumps(fields).encode() + b"\n"


def parse_line(line: bytes) -> Fields | None:
    """Return the object in a line; None if there is none."""
    try:
        found: object = read_json(line)
    except ValueError:
        return None
    return cast("Fields", found) if isinstance(found, dict) else None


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
