"""Splits a byte stream into frames: a length of four bytes, big-endian, then the frame. Pure.

A frame that is too long is refused by its length, before any of it is stored.
"""

from __future__ import annotations

import struct
from typing import Final

from cmkms.common.binary import PeerProtocolError

_LENGTH: Final = struct.Struct(">I")


def with_length(frame: bytes) -> bytes:
    return _LENGTH.pack(len(frame)) + frame


class FrameReader:
    """Splits a stream into frames. `limit`, in bytes, may change between two frames."""

    __slots__ = ("_offset", "_size", "_stream", "limit")

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self._stream: bytes | bytearray = b""
        self._size = 0
        self._offset = 0
        """Number of bytes of `_stream` that were returned already."""

    def feed(self, data: bytes) -> None:
        if self._offset < self._size:
            # Appended in place, because a long frame arrives in many pieces.
            rest = self._stream if isinstance(self._stream, bytearray) else bytearray(self._stream)
            del rest[: self._offset]
            rest += data
            self._stream = rest
        else:
            self._stream = data
        self._offset, self._size = 0, len(self._stream)

    def next_frame(self) -> bytes | None:
        """Return the next frame, or None while it is incomplete.

        Raises PeerProtocolError if a frame is empty or too long: the stream is unreadable from there on.
        """
        stream, start = self._stream, self._offset + _LENGTH.size
        if start > self._size:
            return None
        (length,) = _LENGTH.unpack_from(stream, self._offset)
        if not 0 < length <= self.limit:
            raise PeerProtocolError(f"a frame of {length} bytes was announced; 1 to {self.limit} are accepted")
        end = start + length
        if end > self._size:
            return None
        self._offset = end
        return bytes(stream[start:end])
