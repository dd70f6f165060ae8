"""Minimal protobuf primitives for the signing hot path: encoders and readers for varints and fields.

A field starts with its tag, the varint `field number << 3 | wire type`. A varint holds seven bits per byte, lowest
first, and sets the top bit of every byte but the last.

These operate on complete messages of bounded length. `privval/message_reader.py` reassembles messages from a stream.
"""

from enum import IntEnum, unique
from functools import lru_cache
from typing import Final

from cmkms.core.votes.errors import WireFormatError
from cmkms.core.votes.values import BlockID, Timestamp

MAX_UVARINT_BYTES: Final = 10
"""Enough for 64 bits at seven per byte. Go's `binary.ReadUvarint` and all protobuf decoders use this limit."""

MAX_FIELDS: Final = 100
"""Upper bound on the fields of one message. Real ones have a few, and a megabyte of them would stall every chain."""

UINT64_MASK: Final = 0xFFFF_FFFF_FFFF_FFFF

_TOO_LONG: Final = "a varint is longer than 64 bits"
_CONTINUED: Final = 0x80
ONE_BYTE: Final = tuple(bytes([value]) for value in range(_CONTINUED))
"""The varint encodings of 0 to 127, which include the tags of fields 1 to 15."""
_ONE_BYTE_FIELDS: Final = 15
_CONTINUED_BYTE: Final = tuple(bytes([value | _CONTINUED]) for value in range(_CONTINUED))
"""The encodings of seven bits that are not the last of their varint."""


@unique
class WireType(IntEnum):
    """The encoding of a field's value. Groups (3 and 4) are omitted because proto3 does not use them."""

    VARINT = 0
    FIXED64 = 1
    CHUNK = 2
    FIXED32 = 5


# A module constant is faster to look up than an enum member, so the signing hot path uses them, here and elsewhere.
_CHUNK: Final = WireType.CHUNK
_VARINT: Final = WireType.VARINT
_FIXED_BYTES: Final[dict[int, int]] = {WireType.FIXED64: 8, WireType.FIXED32: 4}


def encode_uvarint(value: int) -> bytes:
    """Return the shortest varint encoding of a number from 0 to 2**64 - 1."""
    # Use lookup tables and avoid function calls, because every signature encodes about a dozen varints.
    data = b""
    while value >= _CONTINUED:
        data += _CONTINUED_BYTE[value & 0x7F]
        value >>= 7
    return data + ONE_BYTE[value]


def varint_field(number: int, value: int) -> bytes:
    """Encode a varint field, omitting it if it is 0. A negative number is encoded as 64-bit two's complement."""
    # The varint wire type is 0, so the tag is just the shifted field number, which must be at most 15.
    if 0 < value < _CONTINUED:
        return ONE_BYTE[number << 3] + ONE_BYTE[value]
    if not value:
        return b""
    return ONE_BYTE[number << 3] + encode_uvarint(value & UINT64_MASK)


def message_field(number: int, body: bytes) -> bytes:
    """Encode a nested message field, even if it is empty."""
    length = len(body)
    if number <= _ONE_BYTE_FIELDS and length < _CONTINUED:
        return ONE_BYTE[number << 3 | _CHUNK] + ONE_BYTE[length] + body
    return encode_uvarint(number << 3 | _CHUNK) + encode_uvarint(length) + body


def chunk_field(number: int, value: bytes) -> bytes:
    """Encode a bytes or string field, omitting it if it is empty."""
    return message_field(number, value) if value else b""


# The next two fields are cached because each appears in a request, its sign-bytes and its response.


@lru_cache(maxsize=16)
def block_id_field(number: int, block: BlockID) -> bytes:
    """Encode a block ID field, always including its part set header, even when empty."""
    parts = block.part_set_header
    header_field = message_field(2, varint_field(1, parts.total) + chunk_field(2, parts.hash))
    return message_field(number, chunk_field(1, block.hash) + header_field)


@lru_cache(maxsize=16)
def timestamp_field(number: int, time: Timestamp) -> bytes:
    return message_field(number, varint_field(1, time.seconds) + varint_field(2, time.nanos))


# The readers take an offset into a complete message, and return a value and the offset after it. They raise
# `WireFormatError` on truncated input.


def read_uvarint(data: bytes, start: int) -> tuple[int, int]:
    """Read a varint of at most 64 bits. Like Go, accept encodings that are longer than necessary."""
    offset = start
    value = 0
    shift = 0
    try:
        while (byte := data[offset]) >= _CONTINUED:
            value |= (byte & 0x7F) << shift
            shift += 7
            offset += 1
            if offset - start == MAX_UVARINT_BYTES:
                raise WireFormatError(_TOO_LONG)
    except IndexError:
        raise WireFormatError("the message ends in the middle of a varint") from None
    value |= byte << shift
    if value > UINT64_MASK:
        raise WireFormatError(_TOO_LONG)
    return value, offset + 1


def read_tag(data: bytes, start: int, position: int) -> tuple[int, int, int]:
    """Read the number and the wire type of a field, which is at this `position` in its message, counting from 1."""
    if position > MAX_FIELDS:
        raise WireFormatError(f"it has more than {MAX_FIELDS} fields")
    tag, end = read_uvarint(data, start)
    return tag >> 3, tag & 7, end


def read_value(data: bytes, start: int, wire_type: int) -> tuple[int | bytes, int]:
    """Read a field's value: an integer for a varint, or bytes for any other wire type."""
    if wire_type == _CHUNK:
        return read_chunk(data, start)
    if wire_type == _VARINT:
        return read_uvarint(data, start)
    if wire_type not in _FIXED_BYTES:
        raise WireFormatError(f"a field has wire type {wire_type}, which does not exist in proto3")
    return _take(data, start, _FIXED_BYTES[wire_type])


def read_chunk(data: bytes, start: int) -> tuple[bytes, int]:
    """Read a length-delimited value."""
    length, value_start = read_uvarint(data, start)
    return _take(data, value_start, length)


def _take(data: bytes, start: int, length: int) -> tuple[bytes, int]:
    end = start + length
    if end > len(data):
        raise WireFormatError(f"a field of {length} bytes runs past the end of the message")
    return data[start:end], end


def read_fields(message: bytes) -> dict[int, int | bytes]:
    """Return a message's fields by number, keeping the last of any duplicates."""
    fields: dict[int, int | bytes] = {}
    offset = 0
    count = 0
    while offset < len(message):
        count += 1
        number, wire_type, offset = read_tag(message, offset, count)
        fields[number], offset = read_value(message, offset, wire_type)
    return fields
