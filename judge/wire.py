"""Codec for the eight `tendermint.privval` messages (CometBFT v0.34 to v0.40).

A node encodes requests and decodes replies. The opposite directions are for reading recorded requests and for the fake
signers in tests. Framing is left to the connection.
"""

from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from judge.errors import BadReplyError
from judge.protobuf import Field, bytes_field, fields, int_field, length_field
from judge.signbytes import block_id_bytes, time_bytes
from judge.values import NIL_BLOCK, ZERO_TIME, BlockID, Proposal, Time, Vote

__all__ = [
    "ErrorReply",
    "Kind",
    "PingReply",
    "PingRequest",
    "ProposalReply",
    "PubKeyReply",
    "PubKeyRequest",
    "Reply",
    "Request",
    "SignProposalRequest",
    "SignVoteRequest",
    "VoteReply",
    "decode_reply",
    "decode_request",
    "encode_reply",
    "encode_request",
]


class Kind(IntEnum):
    """Request tags in the outer oneof (`proto/tendermint/privval/types.proto`). A reply's tag is one higher."""

    PUB_KEY = 1
    SIGN_VOTE = 3
    SIGN_PROPOSAL = 5
    PING = 7


@dataclass(frozen=True, slots=True)
class PubKeyRequest:
    """A request for the consensus public key."""

    chain_id: str


@dataclass(frozen=True, slots=True)
class SignVoteRequest:
    """A request to sign a prevote or precommit. Only v1 and v2 nodes send `skip_extension_signing`."""

    chain_id: str
    vote: Vote
    skip_extension_signing: bool = False


@dataclass(frozen=True, slots=True)
class SignProposalRequest:
    """A request to sign a proposal."""

    chain_id: str
    proposal: Proposal


@dataclass(frozen=True, slots=True)
class PingRequest:
    """A keepalive request."""


@dataclass(frozen=True, slots=True)
class PubKeyReply:
    """The public key, in the v0.34 to v0.40 format (`pub_key`) and the v1 and v2 format (the other fields)."""

    pub_key: bytes
    v1_pub_key: bytes = b""
    v1_key_type: str = ""


@dataclass(frozen=True, slots=True)
class VoteReply:
    """A signed vote, whose timestamp may be earlier than the requested one."""

    vote: Vote


@dataclass(frozen=True, slots=True)
class ProposalReply:
    """A signed proposal."""

    proposal: Proposal


@dataclass(frozen=True, slots=True)
class PingReply:
    """The reply to a keepalive request."""


@dataclass(frozen=True, slots=True)
class ErrorReply:
    """A reply of type `kind` that carries a `RemoteSignerError`. `leaked` holds any signature wrongly included."""

    kind: Kind
    code: int
    description: str
    leaked: bytes = b""


type Request = PubKeyRequest | SignVoteRequest | SignProposalRequest | PingRequest
type Reply = PubKeyReply | VoteReply | ProposalReply | PingReply | ErrorReply

ED25519_TAG: Final = 1
"""The oneof tag for an Ed25519 key in `tendermint.crypto.PublicKey`."""

_ERROR_FIELD: Final = 2
"""The field number of the `RemoteSignerError` in a reply."""

_VOTE_SIGNATURE_FIELD: Final = 8
_PROPOSAL_SIGNATURE_FIELD: Final = 7

_SKIP_FIELD: Final = 3
"""The field number of `skip_extension_signing`, which v1 and v2 nodes send."""


def encode_request(request: Request) -> bytes:
    """Encode a request as a node does, without the length prefix."""
    match request:
        case PubKeyRequest(chain_id):
            return length_field(Kind.PUB_KEY, bytes_field(1, chain_id.encode()))
        case SignVoteRequest(chain_id, vote, skip):
            body = length_field(1, _encode_vote(vote)) + bytes_field(2, chain_id.encode()) + int_field(3, int(skip))
            return length_field(Kind.SIGN_VOTE, body)
        case SignProposalRequest(chain_id, proposal):
            body = length_field(1, _encode_proposal(proposal)) + bytes_field(2, chain_id.encode())
            return length_field(Kind.SIGN_PROPOSAL, body)
        case PingRequest():
            return length_field(Kind.PING, b"")


def decode_request(message: bytes) -> Request:
    """Decode a request as a signer does, raising `BadReplyError` if it is invalid."""
    tag, body = _only_field(message)
    parts = _fields_by_number(body)
    match tag:
        case Kind.PUB_KEY:
            return PubKeyRequest(_get_text(parts, 1))
        case Kind.SIGN_VOTE:
            return SignVoteRequest(_get_text(parts, 2), _decode_vote(_get_bytes(parts, 1)), _SKIP_FIELD in parts)
        case Kind.SIGN_PROPOSAL:
            return SignProposalRequest(_get_text(parts, 2), _decode_proposal(_get_bytes(parts, 1)))
        case Kind.PING:
            return PingRequest()
        case _:
            raise BadReplyError(f"unknown request of kind {tag}")


def encode_reply(reply: Reply) -> bytes:
    """Encode a reply for a v0.34 to v0.40 node, without the length prefix. Used by the fake signers in tests."""
    match reply:
        case PubKeyReply(pub_key, v1_pub_key, v1_key_type):
            body = length_field(1, bytes_field(ED25519_TAG, pub_key))
            body += bytes_field(3, v1_pub_key) + bytes_field(4, v1_key_type.encode())
            return length_field(Kind.PUB_KEY + 1, body)
        case VoteReply(vote):
            return length_field(Kind.SIGN_VOTE + 1, length_field(1, _encode_vote(vote)))
        case ProposalReply(proposal):
            return length_field(Kind.SIGN_PROPOSAL + 1, length_field(1, _encode_proposal(proposal)))
        case PingReply():
            return length_field(Kind.PING + 1, b"")
        case ErrorReply(kind, code, description, leaked):
            error = length_field(_ERROR_FIELD, int_field(1, code) + bytes_field(2, description.encode()))
            signature_field = _VOTE_SIGNATURE_FIELD if kind is Kind.SIGN_VOTE else _PROPOSAL_SIGNATURE_FIELD
            message = length_field(1, bytes_field(signature_field, leaked)) if leaked else b""
            return length_field(kind + 1, message + error)


def decode_reply(message: bytes) -> Reply:
    """Decode a reply as a v0.34 to v0.40 node does, plus the v1 public key fields.

    Raises:
        BadReplyError: If the message is malformed or is not exactly one known reply.
    """
    tag, body = _only_field(message)
    parts = _fields_by_number(body)
    request_tag = tag - 1
    if request_tag in {Kind.PUB_KEY, Kind.SIGN_VOTE, Kind.SIGN_PROPOSAL} and _ERROR_FIELD in parts:
        error = _fields_by_number(parts[_ERROR_FIELD].raw())
        code = _get_int(error, 1, 32)
        kind = Kind(request_tag)
        return ErrorReply(kind, code, _get_text(error, 2), _leaked_signatures(kind, _get_bytes(parts, 1)))
    match request_tag:
        case Kind.PUB_KEY:
            return PubKeyReply(_decode_public_key(_get_bytes(parts, 1)), _get_bytes(parts, 3), _get_text(parts, 4))
        case Kind.SIGN_VOTE:
            return VoteReply(_decode_vote(_get_bytes(parts, 1)))
        case Kind.SIGN_PROPOSAL:
            return ProposalReply(_decode_proposal(_get_bytes(parts, 1)))
        case Kind.PING:
            return PingReply()
        case _:
            raise BadReplyError(f"unknown reply of kind {tag}")


def _leaked_signatures(kind: Kind, body: bytes) -> bytes:
    """Return any signatures in the vote or proposal of an error reply."""
    if kind is Kind.SIGN_VOTE:
        vote = _decode_vote(body)
        return vote.signature + vote.extension_signature
    if kind is Kind.SIGN_PROPOSAL:
        return _decode_proposal(body).signature
    return b""


def _only_field(message: bytes) -> tuple[int, bytes]:
    found = list(fields(message))
    if len(found) != 1:
        raise BadReplyError(f"expected one field in a privval message, got {len(found)} ({len(message)} bytes)")
    return found[0].number, found[0].raw()


def _fields_by_number(data: bytes) -> dict[int, Field]:
    """Index a message's fields by number. If a field is repeated, the last one wins."""
    return {field.number: field for field in fields(data)}


def _get_bytes(parts: dict[int, Field], number: int) -> bytes:
    return parts[number].raw() if number in parts else b""


def _get_text(parts: dict[int, Field], number: int) -> str:
    return _get_bytes(parts, number).decode("utf-8", "replace")


def _decode_public_key(data: bytes) -> bytes:
    key = next(fields(data), None)
    if key is None:
        return b""
    if key.number != ED25519_TAG:
        raise BadReplyError(f"public key of kind {key.number}, expected Ed25519 (1)")
    return key.raw()


def _encode_vote(vote: Vote) -> bytes:
    return (
        int_field(1, vote.type)
        + int_field(2, vote.height)
        + int_field(3, vote.round)
        + length_field(4, block_id_bytes(vote.block_id))
        + length_field(5, time_bytes(vote.time))
        + bytes_field(6, vote.validator_address)
        + int_field(7, vote.validator_index)
        + bytes_field(_VOTE_SIGNATURE_FIELD, vote.signature)
        + bytes_field(9, vote.extension)
        + bytes_field(10, vote.extension_signature)
    )


def _encode_proposal(proposal: Proposal) -> bytes:
    return (
        int_field(1, proposal.type)
        + int_field(2, proposal.height)
        + int_field(3, proposal.round)
        + int_field(4, proposal.pol_round)
        + length_field(5, block_id_bytes(proposal.block_id))
        + length_field(6, time_bytes(proposal.time))
        + bytes_field(_PROPOSAL_SIGNATURE_FIELD, proposal.signature)
    )


def _decode_vote(data: bytes) -> Vote:
    parts = _fields_by_number(data)
    return Vote(
        type=_get_int(parts, 1, 32),
        height=_get_int(parts, 2),
        round=_get_int(parts, 3, 32),
        block_id=_decode_block_id(parts, 4),
        time=_decode_time(parts, 5),
        validator_address=_get_bytes(parts, 6),
        validator_index=_get_int(parts, 7, 32),
        signature=_get_bytes(parts, _VOTE_SIGNATURE_FIELD),
        extension=_get_bytes(parts, 9),
        extension_signature=_get_bytes(parts, 10),
    )


def _decode_proposal(data: bytes) -> Proposal:
    parts = _fields_by_number(data)
    return Proposal(
        type=_get_int(parts, 1, 32),
        height=_get_int(parts, 2),
        round=_get_int(parts, 3, 32),
        pol_round=_get_int(parts, 4, 32),
        block_id=_decode_block_id(parts, 5),
        time=_decode_time(parts, 6),
        signature=_get_bytes(parts, _PROPOSAL_SIGNATURE_FIELD),
    )


def _get_int(parts: dict[int, Field], number: int, bits: int = 64) -> int:
    return parts[number].signed(bits) if number in parts else 0


def _decode_time(parts: dict[int, Field], number: int) -> Time:
    """Decode a timestamp. A missing field is Go's zero time (year 1), and an empty field is the Unix epoch."""
    if number not in parts:
        return ZERO_TIME
    inner = _fields_by_number(parts[number].raw())
    return Time(_get_int(inner, 1), _get_int(inner, 2, 32))


def _decode_block_id(parts: dict[int, Field], number: int) -> BlockID:
    if number not in parts:
        return NIL_BLOCK
    inner = _fields_by_number(parts[number].raw())
    header = _fields_by_number(_get_bytes(inner, 2))
    total = header[1].unsigned() & 0xFFFFFFFF if 1 in header else 0
    return BlockID(_get_bytes(inner, 1), total, _get_bytes(header, 2))
