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

    __slots__ = ("_at", "_stream", "limit")

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self._stream: bytes | bytearray = b""
        self._at = 0
        """Number of bytes of `_stream` that were returned already."""

    def feed(self, data: bytes) -> None:
        if self._at < len(self._stream):
            # Appended in place, because a long frame arrives in many pieces.
            rest = self._stream if isinstance(self._stream, bytearray) else bytearray(self._stream)
            del rest[: self._at]
            rest += data
            self._stream = rest
        else:
            self._stream = data
        self._at = 0

    def next_frame(self) -> bytes | None:
        """Return the next frame, or None while it is incomplete.

        Raises PeerProtocolError if a frame is empty or too long: the stream is unreadable from there on.
        """
        stream, begins = self._stream, self._at + _LENGTH.size
        if begins > len(stream):
            return None
        (length,) = _LENGTH.unpack_from(stream, self._at)
        if not 0 < length <= self.limit:
            raise PeerProtocolError(f"a frame of {length} bytes was announced; 1 to {self.limit} are accepted")
        ends = begins + length
        if ends > len(stream):
            return None
        self._at = ends
        return bytes(stream[begins:ends])
