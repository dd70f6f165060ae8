"""File helpers: existence checks, change detection, and text decoding."""

import codecs
import fcntl
import os
import signal
from contextlib import suppress
from pathlib import Path

from cmkms.core.files import OPEN_FOR_READING, read_bounded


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


def is_open_for_writing(path: Path) -> bool:
    """Return True if a process is known to have the file open for writing. Only the file's owner can find that out."""
    try:
        descriptor = os.open(path, OPEN_FOR_READING)
    except OSError:
        return False
    try:
        # Linux refuses a read lease while there is a writer. One that arrives during our lease would kill us with
        # SIGIO, so we ask for a signal that is ignored by default.
        fcntl.fcntl(descriptor, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_RDLCK)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    finally:
        os.close(descriptor)  # This ends the lease.
    return False


def read_text_file(path: Path, max_bytes: int) -> str:
    """Read a non-secret text file, raising the same errors as `read_bounded`, or UnicodeDecodeError."""
    return read_bounded(path, max_bytes).decode("utf-8-sig")


def normalize_utf8(content: bytes) -> bytes:
    """Convert text with a byte order mark to plain UTF-8, leaving any other content unchanged.

    This is only for passphrases and published secrets, whose existing ciphertexts depend on it.
    """
    encodings = {codecs.BOM_UTF8: "utf-8-sig", codecs.BOM_UTF16_LE: "utf-16", codecs.BOM_UTF16_BE: "utf-16"}
    for mark, encoding in encodings.items():
        if content.startswith(mark):
            with suppress(UnicodeDecodeError):
                return content.decode(encoding).encode()
    return content
