"""Checks whether a file exists, and decodes text in the encodings of Windows' editors."""

from __future__ import annotations

import codecs
from contextlib import suppress
from pathlib import Path

from cmkms.core.files import read_bounded


def is_missing(path: Path) -> bool:
    """Return whether nothing has this name. Other errors, such as a denied access, are left to the reader."""
    try:
        path.lstat()
    except OSError as error:
        return isinstance(error, FileNotFoundError)
    return False


def file_state(path: Path) -> tuple[int, ...]:
    """Return values that change when the file is written or replaced; an empty tuple if there is no file."""
    try:
        found = path.stat()
    except OSError:
        return ()
    return found.st_ino, found.st_mtime_ns, found.st_size


def read_text_file(path: Path, max_bytes: int) -> str:
    """Read a text file without secrets. Raises as `read_bounded`, and UnicodeDecodeError."""
    return normalise_utf8(read_bounded(path, max_bytes)).decode()


def normalise_utf8(content: bytes) -> bytes:
    """Convert a text with a byte order mark, as Windows saves it, to plain UTF-8. Other content is unchanged."""
    encodings = {codecs.BOM_UTF8: "utf-8-sig", codecs.BOM_UTF16_LE: "utf-16", codecs.BOM_UTF16_BE: "utf-16"}
    for mark, encoding in encodings.items():
        if content.startswith(mark):
            with suppress(UnicodeDecodeError):
                return content.decode(encoding).encode()
    return content
