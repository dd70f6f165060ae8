"""A fast parser for the type, height, round and chain ID of canonical sign-bytes, used on the signing hot path.

`parse_sign_bytes` validates everything but is ten times slower. The two are guaranteed to agree only on canonical
bytes, which is sufficient because a signature over any other bytes is not valid for any vote or proposal.
"""

import struct
from typing import Final

from cmkms.core.votes.errors import SignBytesError
from cmkms.core.votes.values import SignedMsgType

_SFIXED64: Final = struct.Struct("<q")
_CONTINUES: Final = 0x80
"""The bit that is set in every byte of a varint but the last."""

# A protobuf tag is `field number << 3 | wire type`. `signbytes.py` lists the field numbers.
_TYPE_TAG: Final = 0x08
_HEIGHT_TAG: Final = 0x11
_ROUND_TAG: Final = 0x19
_POL_ROUND_TAG: Final = 0x20
# The tags of the block ID, the timestamp and the chain ID.
_VOTE_TAGS: Final = (0x22, 0x2A, 0x32)
_PROPOSAL_TAGS: Final = (0x2A, 0x32, 0x3A)

_SIGNED_TYPES: Final = {int(kind): kind for kind in SignedMsgType if kind is not SignedMsgType.UNKNOWN}
_PROPOSAL: Final = int(SignedMsgType.PROPOSAL)


def read_header(data: bytes) -> tuple[SignedMsgType, int, int, str]:
    """Return the type, height, round and chain ID of canonical, length-prefixed sign-bytes.

    Raises `SignBytesError` if they cannot be parsed.
    """
    try:
        return _parse_header(data)
    except (IndexError, struct.error) as error:
        raise SignBytesError("invalid vote or proposal sign-bytes: truncated") from error
    except KeyError as error:
        raise SignBytesError("invalid vote or proposal sign-bytes: unknown message type") from error
    except UnicodeDecodeError as error:
        raise SignBytesError("invalid vote or proposal sign-bytes: the chain ID is not UTF-8") from error


def _parse_header(data: bytes) -> tuple[SignedMsgType, int, int, str]:
    """Read the fields in canonical order. Reading past the end raises, and `read_header` translates the error."""
    # Sign-bytes are short, so their length prefix is a varint of one or two bytes.
    if data[0] < _CONTINUES:
        length = data[0]
        offset = 1
    else:
        length = data[0] - _CONTINUES + (data[1] << 7)  # The low seven bits come first.
        offset = 2
    if offset + length != len(data) or data[offset] != _TYPE_TAG:
        raise SignBytesError("invalid vote or proposal sign-bytes: wrong length or first field")
    kind = data[offset + 1]
    offset += 2
    # A height or round of zero is omitted. Any other takes nine bytes: a tag and a 64-bit integer.
    height = 0
    if data[offset] == _HEIGHT_TAG:
        height = _SFIXED64.unpack_from(data, offset + 1)[0]
        offset += 9
    round_ = 0
    if data[offset] == _ROUND_TAG:
        round_ = _SFIXED64.unpack_from(data, offset + 1)[0]
        offset += 9
    tags = _VOTE_TAGS
    if kind == _PROPOSAL:
        tags = _PROPOSAL_TAGS
        offset = _skip_pol_round(data, offset)
    return _SIGNED_TYPES[kind], height, round_, _read_chain_id(data, offset, *tags)


def _skip_pol_round(data: bytes, offset: int) -> int:
    """Return the offset after a proposal's proof-of-lock round, a varint that is omitted if it is zero."""
    if data[offset] != _POL_ROUND_TAG:
        return offset
    offset += 1
    while data[offset] >= _CONTINUES:
        offset += 1
    return offset + 1


def _read_chain_id(data: bytes, offset: int, block_id_tag: int, timestamp_tag: int, chain_id_tag: int) -> str:
    """Skip the block ID and the timestamp, and return the chain ID, which must be the last field.

    All three are shorter than 128 bytes, so each field is a one-byte tag, a one-byte length and the value.
    """
    if data[offset] == block_id_tag:  # A nil block is omitted.
        offset += 2 + data[offset + 1]
    if data[offset] != timestamp_tag:
        raise SignBytesError("invalid vote or proposal sign-bytes: no timestamp")
    offset += 2 + data[offset + 1]
    if offset == len(data):
        return ""  # An empty chain ID is omitted.
    value_start = offset + 2
    if data[offset] != chain_id_tag or value_start + data[offset + 1] != len(data):
        raise SignBytesError("invalid vote or proposal sign-bytes: unknown field")
    return data[value_start:].decode()
