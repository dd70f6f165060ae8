"""Parse sign-bytes and requests for the judge, using the test suite's independent codec.

This module never uses the code under test, because a bug shared by both would go unnoticed.
"""

import json
import zlib
from dataclasses import dataclass, replace
from functools import lru_cache

from judge.protobuf import fields, read_uvarint
from judge.signbytes import extension_sign_bytes, proposal_sign_bytes, vote_sign_bytes
from judge.values import HRS, MessageType, Proposal, Vote, step_of
from judge.wire import SignProposalRequest, SignVoteRequest, decode_request

_TIME_FIELD = {MessageType.PREVOTE: 5, MessageType.PRECOMMIT: 5, MessageType.PROPOSAL: 6}
_BLOCK_FIELD = 4


@dataclass(frozen=True, slots=True)
class SignedBytes:
    """A parsed vote or proposal. `content` holds every field except the timestamp."""

    hrs: HRS
    content: tuple[tuple[int, int | bytes], ...]
    is_vote: bool
    is_nil: bool


@dataclass(frozen=True, slots=True)
class Asked:
    """The sign-bytes for a request and for its vote extension. The latter are empty if there is none."""

    sign_bytes: bytes
    extension_bytes: bytes


def _fields_of(sign_bytes):
    prefix = read_uvarint(sign_bytes)
    assert prefix is not None
    length, start = prefix
    assert length == len(sign_bytes) - start, "the length before the bytes is not theirs"
    return [(field.number, field.value) for field in fields(sign_bytes[start:])]


def _place_in(known):
    height = known.get(2, 0)
    round_ = known.get(3, 0)
    assert isinstance(height, int)
    assert isinstance(round_, int)
    return height, round_


@lru_cache(maxsize=512)
def read_signed(sign_bytes):
    """Parse a vote or proposal, or return None for a vote extension, which has no type field."""
    found = _fields_of(sign_bytes)
    known = dict(found)
    kind = known.get(1)
    if not isinstance(kind, int):
        return None
    message_type = MessageType(kind)
    content = tuple((number, value) for number, value in found if number != _TIME_FIELD[message_type])
    is_vote = message_type is not MessageType.PROPOSAL
    place = HRS(*_place_in(known), step_of(kind))
    return SignedBytes(place, content, is_vote, is_vote and _BLOCK_FIELD not in known)


def extension_place(sign_bytes):
    """Return the height and round of a vote extension."""
    return _place_in(dict(_fields_of(sign_bytes)))


def shown(sign_bytes):
    """Return a short, human-readable identifier for a message."""
    return f"#{zlib.crc32(sign_bytes):08x}"


def described(sign_bytes):
    """Return a one-line description of a message for the trace."""
    said = read_signed(sign_bytes)
    return f"{said.hrs}{' (nil)' if said.is_nil else ''} {shown(sign_bytes)}" if said else shown(sign_bytes)


@lru_cache(maxsize=256)
def read_request(request):
    """Derive the sign-bytes for an encoded request."""
    match decode_request(request):
        case SignVoteRequest(chain_id, Vote() as vote) as asked:
            plain = replace(vote, extension=b"")
            extended = vote.type == MessageType.PRECOMMIT and not vote.block_id.is_nil
            wanted = extended and not asked.skip_extension_signing
            return Asked(vote_sign_bytes(chain_id, plain), extension_sign_bytes(chain_id, vote) if wanted else b"")
        case SignProposalRequest(chain_id, Proposal() as proposal):
            return Asked(proposal_sign_bytes(chain_id, proposal), b"")
        case other:
            raise AssertionError(f"no node of these tests asks for {other}")


def read_members(path):
    """Return the roster hash and member IDs from an activation marker, or empty values if it is missing."""
    if not path.exists():
        return b"", ()
    marker = json.loads(path.read_bytes())
    return bytes.fromhex(marker["generation_hash"]), tuple(member["id"] for member in marker["members"])
