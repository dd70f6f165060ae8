"""File helpers: existence checks, change detection, and decoding of text saved by Windows editors."""

from __future__ import annotations

import codecs
from contextlib import suppress
from pathlib import Path

from cmkms.core.files import read_bounded


def is_missing(path: Path) -> bool:
    """Return whether the path does not exist. Other errors, such as denied access, surface when it is read."""
    try:
        path.lstat()
    except OSError as error:
        return isinstance(error, FileNotFoundError)
    return False


def file_version(path: Path) -> object:
    """Return a value that changes whenever the file is written, replaced or unlinked, or becomes inaccessible."""
    try:
        status = path.stat()
    except OSError as error:
        return error.errno
    return status.st_mtime_ns, status.st_size, status.st_ino, status.st_nlink


def read_text_file(path: Path, max_bytes: int) -> str:
    """Read a non-secret text file, raising the same errors as `read_bounded`, or UnicodeDecodeError."""
    return normalize_utf8(read_bounded(path, max_bytes)).decode()


def normalize_utf8(content: bytes) -> bytes:
    """Convert text with a byte order mark to plain UTF-8, leaving any other content unchanged."""
    encodings = {codecs.BOM_UTF8: "utf-8-sig", codecs.BOM_UTF16_LE: "utf-16", codecs.BOM_UTF16_BE: "utf-16"}
    for mark, encoding in encodings.items():
        if content.startswith(mark):
            with suppress(UnicodeDecodeError):
                return content.decode(encoding).encode()
    return content
