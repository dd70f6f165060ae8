"""A fast parser for the type, height, round and chain ID of canonical sign-bytes, used on the signing hot path.

`parse_sign_bytes` validates everything but is ten times slower. The two are guaranteed to agree only on canonical
bytes, which is sufficient because a signature over any other bytes is not valid for any vote or proposal.
"""

from __future__ import annotations

import struct
from typing import Final

from cmkms.core.votes.errors import SignBytesError
from cmkms.core.votes.values import SignedMsgType

_SFIXED64: Final = struct.Struct("<q")
_CONTINUES: Final = 0x80
_TYPE, _HEIGHT, _ROUND, _POL_ROUND = 0x08, 0x11, 0x19, 0x20
_VOTE_TAGS: Final = (0x22, 0x2A, 0x32)
_PROPOSAL_TAGS: Final = (0x2A, 0x32, 0x3A)
_SIGNED_TYPES: Final = {int(kind): kind for kind in SignedMsgType if kind is not SignedMsgType.UNKNOWN}
_PROPOSAL: Final = int(SignedMsgType.PROPOSAL)


def read_header(data: bytes) -> tuple[SignedMsgType, int, int, str]:
    """Return the type, height, round and chain ID of canonical, length-prefixed sign-bytes.

    Raises `SignBytesError` if they cannot be parsed.
    """
    try:
        return _walk(data)
    except (IndexError, struct.error) as error:
        raise SignBytesError("invalid vote or proposal sign-bytes: truncated") from error
    except KeyError as error:
        raise SignBytesError("invalid vote or proposal sign-bytes: unknown message type") from error
    except UnicodeDecodeError as error:
        raise SignBytesError("invalid vote or proposal sign-bytes: the chain ID is not UTF-8") from error


def _walk(data: bytes) -> tuple[SignedMsgType, int, int, str]:
    at = 1 if data[0] < _CONTINUES else 2
    length = data[0] if at == 1 else data[0] - _CONTINUES + (data[1] << 7)
    if at + length != len(data) or data[at] != _TYPE:
        raise SignBytesError("invalid vote or proposal sign-bytes: wrong length or first field")
    kind = data[at + 1]
    at += 2
    height = round_ = 0
    if data[at] == _HEIGHT:
        height = _SFIXED64.unpack_from(data, at + 1)[0]
        at += 9
    if data[at] == _ROUND:
        round_ = _SFIXED64.unpack_from(data, at + 1)[0]
        at += 9
    tags = _VOTE_TAGS
    if kind == _PROPOSAL:
        tags = _PROPOSAL_TAGS
        at = _past_pol_round(data, at)
    return _SIGNED_TYPES[kind], height, round_, _chain_id(data, at, *tags)


def _past_pol_round(data: bytes, at: int) -> int:
    if data[at] != _POL_ROUND:
        return at
    at += 1
    while data[at] >= _CONTINUES:
        at += 1
    return at + 1


def _chain_id(data: bytes, at: int, block_id: int, timestamp: int, chain_id: int) -> str:
    """Skip the block ID and the timestamp, both shorter than 128 bytes, and return the chain ID that follows."""
    if data[at] == block_id:
        at += 2 + data[at + 1]
    if data[at] != timestamp:
        raise SignBytesError("invalid vote or proposal sign-bytes: no timestamp")
    at += 2 + data[at + 1]
    if at == len(data):
        return ""
    if data[at] != chain_id or at + 2 + data[at + 1] != len(data):
        raise SignBytesError("invalid vote or proposal sign-bytes: unknown field")
    return data[at + 2 :].decode()
