"""Minimal protobuf primitives: varints, fields and length prefixes.

Decoding is at least as strict as gogoproto's generated code. This module defines no message types.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from judge.errors import BadReplyError

__all__ = [
    "Field",
    "bytes_field",
    "delimited",
    "fields",
    "int_field",
    "length_field",
    "read_delimited",
    "read_uvarint",
    "sfixed64_field",
    "uvarint",
]

MAX_VARINT_BYTES: Final = 10
"""Ten groups of seven bits cover 64 bits, so an eleventh byte is an overflow."""

_LOW_BITS = 0x7F
_CONTINUATION_BIT = 0x80
_VARINT = 0
_FIXED64 = 1
_BYTES = 2
_FIXED32 = 5
_U64_MASK: Final = (1 << 64) - 1
_ONE_BYTE_VARINTS: Final = tuple(bytes((number,)) for number in range(_LOW_BITS + 1))
_MAX_FIELD_NUMBER: Final = (1 << 29) - 1


def uvarint(number: int) -> bytes:
    """Encode a varint. As with int32 and int64, a negative number becomes its 10-byte two's complement."""
    if 0 <= number <= _LOW_BITS:
        return _ONE_BYTE_VARINTS[number]
    number &= _U64_MASK
    encoded = bytearray()
    while number > _LOW_BITS:
        encoded.append(number & _LOW_BITS | _CONTINUATION_BIT)
        number >>= 7
    encoded.append(number)
    return bytes(encoded)


def read_uvarint(data: bytes | bytearray, start: int = 0) -> tuple[int, int] | None:
    """Read a varint at `start` and return (value, end position), or None if it is incomplete.

    Raises:
        BadReplyError: If the varint exceeds ten bytes or 64 bits.
    """
    if start < len(data) and data[start] < _CONTINUATION_BIT:
        return data[start], start + 1
    value = 0
    for index in range(MAX_VARINT_BYTES):
        position = start + index
        if position >= len(data):
            return None
        byte = data[position]
        value |= (byte & _LOW_BITS) << (7 * index)
        if byte < _CONTINUATION_BIT:
            if value > _U64_MASK:
                break
            return value, position + 1
    raise BadReplyError("varint overflows 64 bits")


def int_field(number: int, value: int) -> bytes:
    """Encode a varint field, omitting zero as proto3 requires."""
    if not value:
        return b""
    return _tag(number, _VARINT) + uvarint(value)


def sfixed64_field(number: int, value: int) -> bytes:
    """Encode a fixed 64-bit field, omitting zero."""
    if not value:
        return b""
    return _tag(number, _FIXED64) + (value & _U64_MASK).to_bytes(8, "little")


def bytes_field(number: int, value: bytes) -> bytes:
    """Encode a bytes or string field, omitting an empty value."""
    return length_field(number, value) if value else b""


def length_field(number: int, value: bytes) -> bytes:
    """Encode a length-delimited field even if it is empty, like a non-nullable gogoproto submessage."""
    return _tag(number, _BYTES) + uvarint(len(value)) + value


def delimited(message: bytes) -> bytes:
    """Prefix a message with its varint length, as privval does for messages and sign-bytes (`libs/protoio`)."""
    return uvarint(len(message)) + message


def read_delimited(data: bytes | bytearray) -> tuple[bytes, int] | None:
    """Read the first length-prefixed message and return (message, end position), or None if it is incomplete.

    Raises:
        BadReplyError: If the length prefix is invalid.
    """
    prefix = read_uvarint(data)
    if prefix is None:
        return None
    length, start = prefix
    end = start + length
    if len(data) < end:
        return None
    return bytes(data[start:end]), end


@dataclass(frozen=True, slots=True)
class Field:
    """A decoded field: its number and its integer or bytes value."""

    number: int
    value: int | bytes

    def unsigned(self) -> int:
        """Return the value of a varint or fixed-width field, or raise `BadReplyError` for any other type."""
        if isinstance(self.value, bytes):
            raise BadReplyError(f"field {self.number}: wrong wire type, expected an integer")
        return self.value

    def signed(self, bits: int = 64) -> int:
        """Return `unsigned()` truncated to `bits` and read as two's complement, like a Go conversion."""
        value = self.unsigned() & ((1 << bits) - 1)
        return value - (1 << bits) if value >> (bits - 1) else value

    def raw(self) -> bytes:
        """Return the value of a length-delimited field, or raise `BadReplyError` for any other type."""
        if isinstance(self.value, int):
            raise BadReplyError(f"field {self.number}: wrong wire type, expected bytes")
        return self.value


def fields(data: bytes) -> Iterator[Field]:
    """Yield the fields of a message in wire order.

    Raises:
        BadReplyError: If the encoding is truncated, overlong or invalid, or uses groups.
    """
    position = 0
    while position < len(data):
        tag, position = _require_uvarint(data, position)
        number = tag >> 3
        wire_type = tag & 7
        if not 0 < number <= _MAX_FIELD_NUMBER:
            raise BadReplyError(f"illegal field number {number}")
        if wire_type == _VARINT:
            value, position = _require_uvarint(data, position)
            yield Field(number, value)
        elif wire_type == _BYTES:
            length, position = _require_uvarint(data, position)
            position += length
            _check_bounds(data, position)
            yield Field(number, data[position - length : position])
        elif wire_type in {_FIXED64, _FIXED32}:
            size = 8 if wire_type == _FIXED64 else 4
            position += size
            _check_bounds(data, position)
            yield Field(number, int.from_bytes(data[position - size : position], "little"))
        else:
            raise BadReplyError(f"field {number}: illegal wire type {wire_type}")


def _tag(number: int, wire_type: int) -> bytes:
    return uvarint(number << 3 | wire_type)


def _require_uvarint(data: bytes, position: int) -> tuple[int, int]:
    parsed = read_uvarint(data, position)
    if parsed is None:
        raise BadReplyError("truncated varint")
    return parsed


def _check_bounds(data: bytes, position: int) -> None:
    if position > len(data):
        raise BadReplyError("truncated field")
