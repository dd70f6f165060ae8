"""Encoding and strict decoding of sign-bytes: CometBFT's length-prefixed `CanonicalVote` and `CanonicalProposal`.

These are the exact bytes that a validator's key signs. We do not use a protobuf library, because the output must match
byte for byte. Zero numbers, empty strings and a nil block are omitted, the timestamp is always present, and the message
is prefixed with its length. Nothing here decides whether the bytes may be signed.

The format is unchanged from CometBFT v0.34 to v2. It is defined in `types/canonical.go`, `types/vote.go`,
`types/proposal.go` and `proto/tendermint/types/canonical.proto`.
"""

import struct
from functools import lru_cache
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from cmkms.core.votes.errors import SignBytesError, WireFormatError
from cmkms.core.votes.values import (
    HASH_BYTES,
    MAX_NANOS,
    NIL_BLOCK,
    BlockID,
    PartSetHeader,
    Proposal,
    SignedMsgType,
    Timestamp,
    Vote,
)
from cmkms.core.votes.wire import (
    ONE_BYTE,
    WireType,
    block_id_field,
    chunk_field,
    encode_uvarint,
    read_chunk,
    read_fields,
    read_uvarint,
    timestamp_field,
    varint_field,
)

_MAX_UINT32: Final = 0xFFFF_FFFF
_SIGN_BIT_64: Final = 1 << 63

_sfixed64 = struct.Struct("<q")


class _Layout(Struct, frozen=True):
    """The field numbers that differ between a canonical vote and a canonical proposal."""

    block_id: int
    timestamp: int
    chain_id: int


_VOTE: Final = _Layout(block_id=4, timestamp=5, chain_id=6)
_PROPOSAL: Final = _Layout(block_id=5, timestamp=6, chain_id=7)
_TYPE: Final = 1
_HEIGHT: Final = 2
_ROUND: Final = 3
_POL_ROUND: Final = 4  # proposals only
_TYPE_TAG: Final = _TYPE << 3 | WireType.VARINT
_FIXED64: Final = int(WireType.FIXED64)


class CanonicalMessage(Struct, frozen=True):
    """The complete contents of the sign-bytes of a vote or proposal. `pol_round` is 0 for a vote."""

    type: SignedMsgType
    height: int
    round: int
    pol_round: int
    block_id: BlockID
    timestamp: Timestamp
    chain_id: str

    def with_timestamp(self, timestamp: Timestamp) -> CanonicalMessage:
        return replace(self, timestamp=timestamp)


def vote_sign_bytes(chain_id: str, vote: Vote) -> bytes:
    """Return the length-prefixed sign-bytes of a vote. Its extension is signed separately."""
    # The 0 is `pol_round`, which only proposals have.
    return encode_sign_bytes(
        CanonicalMessage(vote.type, vote.height, vote.round, 0, vote.block_id, vote.timestamp, chain_id)
    )


def proposal_sign_bytes(chain_id: str, proposal: Proposal) -> bytes:
    """Return the length-prefixed sign-bytes of a proposal."""
    return encode_sign_bytes(
        CanonicalMessage(
            SignedMsgType.PROPOSAL,
            proposal.height,
            proposal.round,
            proposal.pol_round,
            proposal.block_id,
            proposal.timestamp,
            chain_id,
        )
    )


def extension_sign_bytes(chain_id: str, height: int, round: int, extension: bytes) -> bytes:  # noqa: A002 - the field's name
    """Return the length-prefixed sign-bytes of a vote extension (CometBFT v0.38 and later).

    They cannot be mistaken for a vote or proposal, whose first field after the length is its type (tag 0x08).
    """
    body = chunk_field(1, extension) + _fixed(2, height) + _fixed(3, round) + chunk_field(4, chain_id.encode())
    return encode_uvarint(len(body)) + body


def encode_sign_bytes(message: CanonicalMessage) -> bytes:
    """Return the canonical, length-prefixed encoding of `message`."""
    layout = _VOTE
    pol_round = b""
    if message.type is SignedMsgType.PROPOSAL:
        layout = _PROPOSAL
        pol_round = varint_field(_POL_ROUND, message.pol_round)
    body = (
        varint_field(_TYPE, message.type)
        + _fixed(_HEIGHT, message.height)
        + _fixed(_ROUND, message.round)
        + pol_round
        # A nil block is omitted entirely.
        + (b"" if message.block_id == NIL_BLOCK else block_id_field(layout.block_id, message.block_id))
        + timestamp_field(layout.timestamp, message.timestamp)
        + _chain_id(layout.chain_id, message.chain_id)
    )
    return encode_uvarint(len(body)) + body


@lru_cache(maxsize=16)  # With two nodes, the leader compares the same two votes several times.
def parse_sign_bytes(data: bytes) -> CanonicalMessage:
    """Parse the length-prefixed sign-bytes of a vote or proposal.

    Re-encoding the result must reproduce `data` exactly, so two different byte strings never count as the same message.
    Raises `SignBytesError` for anything but the canonical sign-bytes of a prevote, precommit or proposal.
    """
    try:
        message = _parse_leniently(data)
    except WireFormatError as error:
        raise SignBytesError(f"invalid sign-bytes: {error}") from error
    except UnicodeDecodeError as error:
        raise SignBytesError("invalid sign-bytes: the chain ID is not UTF-8") from error
    if encode_sign_bytes(message) != data:
        raise SignBytesError("the sign-bytes are not in canonical form")
    return message


def is_vote(data: bytes) -> bool:
    """Return True if the bytes could be a vote or proposal, meaning that the type field follows the length prefix."""
    try:
        _length, body_start = read_uvarint(data, 0)
        first_tag, _ = read_uvarint(data, body_start)
    except WireFormatError:
        return False
    return first_tag == _TYPE_TAG


def differ_only_in_timestamp(a: bytes, b: bytes) -> bool:
    """Return True if `a` and `b` are valid sign-bytes that differ in their timestamps and nothing else."""
    if a == b:
        return False
    try:
        first = parse_sign_bytes(a)
        second = parse_sign_bytes(b)
    except SignBytesError:
        return False
    return first.with_timestamp(second.timestamp) == second


# ------------------------------------------------------------------------------------------------------------- encoding


def _fixed(number: int, value: int) -> bytes:
    """Encode an sfixed64 field, omitting it if it is 0."""
    if not value:
        return b""
    return ONE_BYTE[number << 3 | _FIXED64] + _sfixed64.pack(value)


@lru_cache(maxsize=16)
def _chain_id(number: int, chain_id: str) -> bytes:
    return chunk_field(number, chain_id.encode())


# ------------------------------------------------------------------------------------------------------------- decoding


class _Fields:
    """The fields of one message, by number. If a field repeats, the last value wins; re-encoding detects this."""

    __slots__ = ("_values",)

    def __init__(self, data: bytes) -> None:
        self._values = read_fields(data)

    def number(self, field: int) -> int:
        """Return an unsigned varint field, or 0 if it is absent."""
        value = self._values.get(field, 0)
        if isinstance(value, bytes):
            raise WireFormatError(f"field {field} is not a varint")
        return value

    def signed(self, field: int) -> int:
        """Return a varint field as a signed 64-bit integer."""
        value = self.number(field)
        return value - (1 << 64) if value & _SIGN_BIT_64 else value

    def fixed(self, field: int) -> int:
        """Return an sfixed64 field, or 0 if it is absent."""
        value = self._values.get(field)
        if value is None:
            return 0
        if isinstance(value, int) or len(value) != _sfixed64.size:
            raise WireFormatError(f"field {field} is not a 64-bit integer")
        number: int = _sfixed64.unpack(value)[0]
        return number

    def chunk(self, field: int) -> bytes:
        """Return a length-delimited field, or empty bytes if it is absent."""
        value = self._values.get(field, b"")
        if isinstance(value, int):
            raise WireFormatError(f"field {field} is not a byte string")
        return value


def _parse_leniently(data: bytes) -> CanonicalMessage:
    """Parse sign-bytes, tolerating unknown fields, any field order and trailing bytes. The caller rejects those."""
    body, _ = read_chunk(data, 0)  # Strip the length prefix.
    fields = _Fields(body)
    layout = _VOTE
    pol_round = 0
    match fields.number(_TYPE):
        case SignedMsgType.PREVOTE:
            message_type = SignedMsgType.PREVOTE
        case SignedMsgType.PRECOMMIT:
            message_type = SignedMsgType.PRECOMMIT
        case SignedMsgType.PROPOSAL:
            message_type = SignedMsgType.PROPOSAL
            layout = _PROPOSAL
            pol_round = fields.signed(_POL_ROUND)
        case other:
            raise WireFormatError(f"type {other} is not prevote (1), precommit (2) or proposal (32)")
    return CanonicalMessage(
        type=message_type,
        height=fields.fixed(_HEIGHT),
        round=fields.fixed(_ROUND),
        pol_round=pol_round,
        block_id=_read_block_id(fields.chunk(layout.block_id)),
        timestamp=_read_timestamp(fields.chunk(layout.timestamp)),
        chain_id=fields.chunk(layout.chain_id).decode(),
    )


def _read_block_id(data: bytes) -> BlockID:
    """Parse a block ID: a hash (field 1) and a part set header (2), which holds a total (1) and a hash (2)."""
    fields = _Fields(data)
    parts = _Fields(fields.chunk(2))
    total = parts.number(1)
    if total > _MAX_UINT32:
        raise WireFormatError(f"a block cannot have {total} parts")
    block_hash = _read_hash(fields.chunk(1))
    parts_hash = _read_hash(parts.chunk(2))
    return BlockID(block_hash, PartSetHeader(total, parts_hash))


def _read_hash(data: bytes) -> bytes:
    if len(data) not in {0, HASH_BYTES}:
        raise WireFormatError(f"a hash is {len(data)} bytes long, expected 0 or {HASH_BYTES}")
    return data


def _read_timestamp(data: bytes) -> Timestamp:
    """Parse a timestamp: seconds (field 1) and nanoseconds (2)."""
    fields = _Fields(data)
    nanos = fields.number(2)
    if nanos > MAX_NANOS:
        raise WireFormatError(f"a timestamp cannot have {nanos} nanoseconds")
    return Timestamp(seconds=fields.signed(1), nanos=nanos)
