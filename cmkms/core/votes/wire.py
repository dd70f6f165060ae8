"""The protobuf primitives that are written by hand: varints, fields, and a reader for the fields of one message.

For complete bytes of limited length. `privval/framing.py` assembles what arrives in pieces. Every signature waits for
this code.
"""

from __future__ import annotations

from enum import IntEnum, unique
from functools import lru_cache

from cmkms.core.votes.errors import WireFormatError
from cmkms.core.votes.values import BlockID, Timestamp

MAX_UVARINT_BYTES = 10
"""64 bits, seven in each byte. Go's binary.ReadUvarint and every protobuf decoder have this limit."""

UINT64_MASK = 0xFFFF_FFFF_FFFF_FFFF

_CONTINUED = 0x80
ONE_BYTE = tuple(bytes([value]) for value in range(_CONTINUED))
"""The varints of 0 to 127. Among them are the tags of the fields 1 to 15."""
_ONE_BYTE_FIELDS = 15
_MORE = tuple(bytes([value | _CONTINUED]) for value in range(_CONTINUED))


@unique
class WireType(IntEnum):
    """The encoding of a field's value. Groups (3 and 4) are missing, because no proto3 message has any."""

    VARINT = 0
    FIXED64 = 1
    CHUNK = 2
    FIXED32 = 5


# The members are constants here and elsewhere in the path of a signature, because Python 3.11 is slow to look them up.
_CHUNK = WireType.CHUNK


def encode_uvarint(value: int) -> bytes:
    """Return the shortest varint of a number from 0 to 2**64 - 1."""
    # With tables and without a call, because every signature waits for a dozen of these.
    data = b""
    while value >= _CONTINUED:
        data += _MORE[value & 0x7F]
        value >>= 7
    return data + ONE_BYTE[value]


def varint_field(number: int, value: int) -> bytes:
    """Return a varint field, nothing for 0. A negative number is written as its 64-bit two's complement."""
    if 0 < value < _CONTINUED:
        return ONE_BYTE[number << 3] + ONE_BYTE[value]
    return ONE_BYTE[number << 3] + encode_uvarint(value & UINT64_MASK) if value else b""


def message_field(number: int, body: bytes) -> bytes:
    """Return a nested message, also an empty one."""
    length = len(body)
    if number <= _ONE_BYTE_FIELDS and length < _CONTINUED:
        return ONE_BYTE[number << 3 | _CHUNK] + ONE_BYTE[length] + body
    return encode_uvarint(number << 3 | _CHUNK) + encode_uvarint(length) + body


def chunk_field(number: int, value: bytes) -> bytes:
    """Return a field of bytes or text, nothing for an empty one."""
    return message_field(number, value) if value else b""


# The next two are in a request, in its signed bytes and in its answer. They are cached.


@lru_cache(maxsize=16)
def block_id_field(number: int, block: BlockID) -> bytes:
    """Return the block's id with its part set header, also if that is empty."""
    parts = block.part_set_header
    inner = message_field(2, varint_field(1, parts.total) + chunk_field(2, parts.hash))
    return message_field(number, chunk_field(1, block.hash) + inner)


@lru_cache(maxsize=16)
def timestamp_field(number: int, time: Timestamp) -> bytes:
    return message_field(number, varint_field(1, time.seconds) + varint_field(2, time.nanos))


class WireReader:
    """Reads one encoded message from front to back. Every method raises WireFormatError if the bytes end early."""

    __slots__ = ("_data", "_position")

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._position = 0

    @property
    def at_end(self) -> bool:
        return self._position >= len(self._data)

    def uvarint(self) -> int:
        """Read a varint of at most 64 bits. Accepts a longer form than needed, as Go does."""
        data = self._data
        position = self._position
        value = shift = 0
        try:
            while (byte := data[position]) >= _CONTINUED:
                value |= (byte & 0x7F) << shift
                shift += 7
                position += 1
        except IndexError:
            raise WireFormatError("the message ends in the middle of a number") from None
        value |= byte << shift
        if value > UINT64_MASK or position - self._position >= MAX_UVARINT_BYTES:
            raise WireFormatError("a number is longer than 64 bits")
        self._position = position + 1
        return value

    def take(self, length: int) -> bytes:
        """Read exactly `length` bytes."""
        end = self._position + length
        if end > len(self._data):
            raise WireFormatError(f"a field of {length} bytes runs past the end of the message")
        taken = self._data[self._position : end]
        self._position = end
        return taken

    def chunk(self) -> bytes:
        """Read a length, and that many bytes."""
        return self.take(self.uvarint())

    def value(self, wire_type: int) -> int | bytes:
        """Read a field's value: a number for a varint, bytes for everything else."""
        match wire_type:
            case WireType.VARINT:
                return self.uvarint()
            case WireType.CHUNK:
                return self.chunk()
            case WireType.FIXED64:
                return self.take(8)
            case WireType.FIXED32:
                return self.take(4)
            case _:
                raise WireFormatError(f"a field has wire type {wire_type}, which does not exist in proto3")
