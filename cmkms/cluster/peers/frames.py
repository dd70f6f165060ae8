"""Framing for the peer protocol: each frame is preceded by its length as four big-endian bytes.

An oversized frame is rejected as soon as its length is read, without waiting for its contents.
"""

import struct
from typing import Final

from cmkms.common.binary import PeerProtocolError

_LENGTH: Final = struct.Struct(">I")


def with_length(frame: bytes) -> bytes:
    return _LENGTH.pack(len(frame)) + frame


class FrameReader:
    """Splits a byte stream into frames. `limit`, the maximum frame size in bytes, may change between frames."""

    __slots__ = ("_offset", "_stream", "limit", "unread")

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.unread = 0
        """The number of bytes that have been fed but not returned yet."""
        self._stream: bytes | bytearray = b""
        self._offset = 0
        """The number of bytes of `_stream` that have already been consumed."""

    def feed(self, data: bytes) -> None:
        """Append received bytes to the stream, and drop those that have been consumed."""
        if self.unread:
            # Append in place, because a large frame arrives in many pieces.
            buffer = self._stream if isinstance(self._stream, bytearray) else bytearray(self._stream)
            del buffer[: self._offset]
            buffer += data
            self._stream = buffer
        else:
            self._stream = data
        self._offset = 0
        self.unread += len(data)

    def next_frame(self) -> bytes | None:
        """Return the next frame, or None if it is still incomplete.

        Raises `PeerProtocolError` if a frame is empty or too large, after which the rest of the stream is unreadable.
        """
        if self.unread < _LENGTH.size:
            return None
        (length,) = _LENGTH.unpack_from(self._stream, self._offset)
        if not 0 < length <= self.limit:
            raise PeerProtocolError(f"invalid frame length of {length} bytes, expected 1 to {self.limit}")
        framed_size = _LENGTH.size + length
        if self.unread < framed_size:
            return None
        start = self._offset + _LENGTH.size
        self._offset += framed_size
        self.unread -= framed_size
        return bytes(self._stream[start : self._offset])
