"""Bounded reads and atomic, durable writes. After a power failure, a file has either its old or its new contents."""

import os
import pwd
import secrets
import stat
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from cmkms.core.errors import AlreadyThereError, DiskError, OperatorError

PRIVATE_DIR_MODE: Final = 0o700
"""Owner-only access, because a home directory holds keys and guard files."""

PRIVATE_FILE_MODE: Final = 0o600

_CHUNK_BYTES: Final = 65536
"""The size of a single read, which caps the memory allocated for a small file."""

OPEN_FOR_READING: Final = os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK
"""`O_NONBLOCK` lets us reject a FIFO immediately instead of blocking on it."""

_OPEN_FOR_CREATING: Final = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC


def read_bounded(path: Path, max_bytes: int) -> bytes:
    """Read a non-secret file of at most `max_bytes`, following symlinks.

    Raises:
        FileNotFoundError: If the file does not exist.
        OperatorError: If it is not a regular file, is too large or cannot be opened.
        DiskError: If reading fails.
    """
    try:
        descriptor = os.open(path, OPEN_FOR_READING)
    except FileNotFoundError:
        raise
    except OSError as error:
        raise OperatorError(f"{path} cannot be read{why_denied(error)}") from error
    try:
        status = os.fstat(descriptor)
        if not stat.S_ISREG(status.st_mode):
            raise OperatorError(f"{path} is not a regular file")
        if status.st_size > max_bytes:
            raise OperatorError(too_long(path, status, max_bytes))
        return read_at_most(descriptor, path, max_bytes)
    finally:
        os.close(descriptor)


def read_at_most(descriptor: int, path: Path, max_bytes: int) -> bytes:
    """Read to the end of the file, enforcing `max_bytes` in case it has grown since its size was checked."""
    chunks: list[bytes] = []
    remaining = max_bytes + 1  # The extra byte tells a file that is too long from one that is exactly at the limit.
    try:
        while remaining > 0:
            chunk = os.read(descriptor, min(remaining, _CHUNK_BYTES))
            if not chunk:
                break
            chunks.append(chunk)
            remaining -= len(chunk)
    except OSError as error:
        raise DiskError(f"cannot read {path}: {error.strerror}") from error
    if remaining <= 0:
        raise OperatorError(
            f"{path} grew past {max_bytes} bytes while it was being read; check whether another process is writing to "
            "it"
        )
    return b"".join(chunks)


def write_durably(path: Path, data: bytes, mode: int = PRIVATE_FILE_MODE) -> None:
    """Atomically replace the file at `path` with `data`, and sync both the file and its directory.

    A crash or power failure at any point leaves either the old file or the new file intact. Raises
    `DiskError` on failure.
    """
    with _staged_file(path, data, mode) as temporary:
        temporary.rename(path)


def create_durably(path: Path, data: bytes) -> None:
    """Create a file as `write_durably` does, but raise `AlreadyThereError` if it already exists."""
    with _staged_file(path, data, PRIVATE_FILE_MODE) as temporary:
        # Unlike rename(), link() fails atomically if the name exists.
        os.link(temporary, path, follow_symlinks=False)
        temporary.unlink()


@contextmanager
def _staged_file(path: Path, data: bytes, mode: int) -> Generator[Path]:
    """Yield a synced temporary file next to `path`, and sync the directory once the caller has renamed it.

    If writing or the caller's block fails, the temporary file is removed. `FileExistsError` becomes
    `AlreadyThereError`, and any other `OSError` becomes `DiskError`.
    """
    temporary = path.with_name(f".{path.name}.{secrets.token_hex(8)}.tmp")
    try:
        try:
            _write_synced(temporary, data, mode)
            yield temporary
        except BaseException:
            temporary.unlink(missing_ok=True)
            raise
        _sync_directory(path.parent)
    except FileExistsError:
        raise AlreadyThereError(path) from None
    except OSError as error:
        raise DiskError(f"{path} could not be written{why_denied(error)}") from error


def _write_synced(path: Path, data: bytes, mode: int) -> None:
    descriptor = os.open(path, _OPEN_FOR_CREATING, mode)
    try:
        os.fchmod(descriptor, mode)  # the umask may have cleared some permission bits
        rest = memoryview(data)
        while rest:
            written = os.write(descriptor, rest)
            rest = rest[written:]
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def rename_durably(old: Path, new: Path) -> None:
    """Durably rename a file within its directory, replacing any file at `new`. Raises `DiskError` on failure."""
    try:
        old.rename(new)
        _sync_directory(new.parent)
    except OSError as error:
        raise DiskError(f"cannot rename {old} to {new.name}: {error.strerror}") from error


def remove_durably(path: Path) -> None:
    """Durably remove a file without overwriting its blocks. Raises `DiskError` on failure."""
    try:
        path.unlink()
        _sync_directory(path.parent)
    except OSError as error:
        raise DiskError(f"{path} could not be removed{why_denied(error)}") from error


def make_private_dir(path: Path, *, parents: bool = False) -> bool:
    """Durably create an owner-only (0700) directory, and return True if it did not already exist.

    An existing directory is left unchanged. Raises `DiskError` on failure.
    """
    try:
        path.mkdir(mode=PRIVATE_DIR_MODE, parents=parents)
        _sync_directory(path.parent)
    except FileExistsError:
        if path.is_dir():
            return False
        raise DiskError(f"{path} exists but is not a directory") from None
    except OSError as error:
        raise DiskError(f"{path} could not be created{why_denied(error)}") from error
    return True


def _sync_directory(directory: Path) -> None:
    """Sync a directory so that a power failure cannot undo changes to its entries (CometBFT issue 6031)."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def user_name(uid: int) -> str:
    """Return the name of a user, or `#UID` in sudo's notation if there is none, as is common in containers."""
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return f"#{uid}"


def why_denied(error: OSError) -> str:
    """Return a message suffix for `error`, which names the user if access was denied."""
    if isinstance(error, PermissionError):
        return f" by user {user_name(os.geteuid())}: {error.strerror}; check the owner of the file and its directory"
    return f": {error.strerror}"


def too_long(path: Path, status: os.stat_result, max_bytes: int) -> str:
    """Return the error message for a file that exceeds its size limit."""
    return f"{path} is {status.st_size} bytes long, but the limit is {max_bytes}; check that it is the right file"
