"""Length-delimited message framing, `uvarint(length) || message`, as in CometBFT's `libs/protoio/io.go`.

An oversized message is rejected as soon as its length is read, without waiting for its contents.
"""

from cmkms.core.votes.wire import MAX_UVARINT_BYTES, UINT64_MASK, encode_uvarint
from cmkms.privval.errors import FramingError

MAX_REQUEST_BYTES = 11 * 1024 * 1024 // 10
"""1.1 MiB, enough for a vote with the largest possible extension (1 MiB; `MaxVoteExtensionSize` in `types/vote.go`)."""


def delimit(message: bytes) -> bytes:
    return encode_uvarint(len(message)) + message


class MessageReader:
    """Splits a stream into messages, buffering at most one incomplete message plus the latest data."""

    __slots__ = ("_buffer", "_length", "_limit")

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._buffer = bytearray()
        self._length: int | None = None

    @property
    def is_empty(self) -> bool:
        return not self._buffer and self._length is None

    def feed(self, data: bytes) -> None:
        self._buffer += data

    def next_message(self) -> bytes | None:
        """Return the next message without its prefix, or None if it is incomplete.

        Raises `FramingError` on a bad length.
        """
        if self._length is None and self._buffer:
            self._length = self._read_length()
        length = self._length
        if length is None or len(self._buffer) < length:
            return None
        self._length = None
        return self._buffer.take_bytes(length)

    def take_rest(self) -> bytes:
        return self._buffer.take_bytes()

    def _read_length(self) -> int | None:
        """Consume the uvarint at the start of the buffer, or return None if it is incomplete."""
        length = 0
        for position, byte in enumerate(self._buffer):
            # Each byte adds seven bits, least significant first. Its top bit says whether another byte follows.
            length |= (byte & 0x7F) << (7 * position)
            has_more = byte & 0x80
            if length > UINT64_MASK or (has_more and position + 1 == MAX_UVARINT_BYTES):
                raise FramingError("a message's length prefix is longer than 64 bits")
            if has_more:
                continue
            if length > self._limit:
                raise FramingError(f"a message of {length} bytes exceeds the limit of {self._limit}")
            del self._buffer[: position + 1]
            return length
        return None
