"""Persist a member's Raft term and vote, so that it cannot vote twice in one term across a restart.

Safety does not depend on this; at worst, there are temporarily two leaders. A corrupt or unwritable file therefore
causes only a warning.

A failover waits for two of these writes, one after the other. The name is therefore padded, so that the file has a
fixed size within one sector and can be overwritten in place. That takes a fraction of the time that replacing it does.
"""

import os
import zlib
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final, Protocol

from msgspec import Struct

from cmkms.common.binary import NUMBER, U32, PeerProtocolError, Record, name
from cmkms.core.errors import CmkmsError, DiskError
from cmkms.core.files import read_bounded, write_durably

_HEAD: Final = b"CMKMSTRM\0\1"
"""The file's magic number and format version."""
_MAX_FILE_BYTES: Final = 300
_CHECKSUM_BYTES: Final = 4
_NAME_BYTES: Final = 255
_PADDING: Final = "\0"


class TermVote(Struct, frozen=True):
    """The latest term known to a member, and whom it voted for in that term."""

    term: int
    voted_for: str | None


_TERM_VOTE: Final = Record(TermVote, term=NUMBER, voted_for=name(_NAME_BYTES))


class TermStore(Protocol):
    """Storage for the term and vote. Neither method raises."""

    def load(self) -> TermVote:
        """Return the last stored value, or term 0 if there is no usable one."""

    def store(self, vote: TermVote) -> None:
        """Store the value durably, or log a warning on failure."""


class FileTermStore:
    """Stores the term and vote in a small checksummed file, and reports errors through `warn(text)`."""

    def __init__(self, path: Path, warn: Callable[[str], None]) -> None:
        self._path = path
        self._warn = warn

    def load(self) -> TermVote:
        """Read the file, or return term 0 if it is missing or corrupt."""
        try:
            return _decode(read_bounded(self._path, _MAX_FILE_BYTES))
        except FileNotFoundError:
            return TermVote(0, None)
        except CmkmsError as error:
            self._warn(
                f"ignoring {self._path}; elections restart from term 0, which does not affect signatures: {error}"
            )
            return TermVote(0, None)

    def store(self, vote: TermVote) -> None:
        """Write the file durably."""
        try:
            rewrite_durably(self._path, _encode(vote))
        except DiskError as error:
            self._warn(
                f"cannot save the election state for term {vote.term}, so a restart may lose it; this does not affect "
                f"signatures: {error}"
            )


def rewrite_durably(path: Path, data: bytes) -> None:
    """Durably replace a file's contents, in place if it is already of this size. Raises `DiskError` on failure."""
    # After any failure, start over with a new file, which reports the error if it persists.
    with suppress(OSError):
        descriptor = os.open(path, os.O_RDWR | os.O_NOFOLLOW)
        try:
            if os.fstat(descriptor).st_size == len(data) and os.write(descriptor, data) == len(data):
                os.fdatasync(descriptor)
                return
        finally:
            os.close(descriptor)
    write_durably(path, data)


def _encode(vote: TermVote) -> bytes:
    padded_name = (vote.voted_for or "").ljust(_NAME_BYTES, _PADDING)
    body = _HEAD + _TERM_VOTE.write(TermVote(vote.term, padded_name))
    return body + U32.write(zlib.crc32(body))


def _decode(data: bytes) -> TermVote:
    """Decode the output of `_encode`. Raises `PeerProtocolError` if the data is invalid."""
    body = data[:-_CHECKSUM_BYTES]
    checksum = data[-_CHECKSUM_BYTES:]
    if not body.startswith(_HEAD) or checksum != U32.write(zlib.crc32(body)):
        raise PeerProtocolError("the file is corrupt")
    vote = _TERM_VOTE.unpack(body, "term and vote", len(_HEAD))
    return TermVote(vote.term, (vote.voted_for or "").rstrip(_PADDING) or None)
