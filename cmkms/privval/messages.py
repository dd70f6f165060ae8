"""CometBFT privval messages: decode and validate requests, and encode responses.

This supports nodes from v0.34 to v0.40, and v1. It does not support v2, which needs a second signature for extensions
(`non_rp_extension_signature` in `proto/cometbft/types/v2/types.proto`). Nothing here decides whether a request may be
signed.

The protocol is defined in CometBFT's `proto/tendermint/privval/types.proto`, `privval/msgs.go` and
`privval/signer_requestHandler.go`.
"""

import re
from collections.abc import Sequence

from google.protobuf.message import DecodeError
from msgspec import Struct

from cmkms.core.errors import BrokenInvariantError
from cmkms.core.votes.errors import WireFormatError
from cmkms.core.votes.values import (
    GO_ZERO_TIME,
    HASH_BYTES,
    MAX_NANOS,
    MAX_SECONDS,
    MIN_SECONDS,
    NO_POL_ROUND,
    BlockID,
    PartSetHeader,
    Proposal,
    SignedMsgType,
    Timestamp,
    Vote,
)
from cmkms.core.votes.wire import (
    WireType,
    block_id_field,
    chunk_field,
    message_field,
    read_chunk,
    read_fields,
    read_tag,
    read_value,
    timestamp_field,
    varint_field,
)
from cmkms.privval.errors import RequestKind, UndecodableRequestError
from cmkms.privval.member_report import DIGEST_BYTES, REPLICA_ID
from cmkms.privval.memberships import KeyMembership, decode_memberships, encode_memberships
from cmkms.privval.message_reader import delimit
from cmkms.privval.pb import privval_pb2, types_pb2

COMMON_RESPONSE_BYTES = 10 * 1024
"""The largest response that every node reads, not counting its length prefix.

It is `maxRemoteSignerMsgSize` in `privval/signer_endpoint.go`, for all transports, up to v0.39 and in v1, Sei and Gno.
"""
MAX_RESPONSE_BYTES = 1024 * 1024 + 2 * 3309 + 1024
"""The same limit from v0.40: the largest extension, two ML-DSA signatures and the other fields."""

MAX_DESCRIPTION_BYTES = 200
"""Upper bound on an error description in UTF-8, which keeps the response well within a node's limit."""

MAX_UNIQUE_ID_BYTES = 100
"""Upper bound on the unique ID of a raw bytes request. Celestia's are at most 21 bytes."""

_MAX_ADDRESS_BYTES = 64
"""Upper bound on a validator address (20 bytes, or 32 on some forks), which we echo in a response of limited size."""

_KINDS = {kind.value: kind for kind in RequestKind}
_RESPONSE_FIELDS = {kind: privval_pb2.Message.DESCRIPTOR.fields_by_number[kind + 1].name for kind in RequestKind}
"""The name of each response in a `Message`, where its field follows that of its request."""
_SIGN_VOTE = RequestKind.SIGN_VOTE
_SIGN_PROPOSAL = RequestKind.SIGN_PROPOSAL
_VOTE_TYPES = {int(kind): kind for kind in (SignedMsgType.PREVOTE, SignedMsgType.PRECOMMIT)}

RAW_BYTES_PREFIX = b"COMET::RAW_BYTES::SIGN"
"""The prefix of every signed raw bytes message (see celestia-core's `types/priv_validator.go`).

It keeps them distinct from votes, proposals and extensions, whose second byte is a field tag and never `O`.
"""

_RELAY = 1000
"""The ping field that carries `PingRequest.relay`. CometBFT skips unknown fields such as this."""
_CHAIN_STATE = 1001
"""The ping field that carries the chain state from the relay's node."""
_VALIDATOR = 1002
"""The proposal request field that carries `SignProposalRequest.validator`."""
_FROM_RELAY = 1003
"""The public key request field that carries `height`, `unvoted` and `validator`."""
_RELAY_QUORUM = 1004
"""The ping field that carries `PingRequest.quorum` as two big-endian bytes."""
_MEMBERSHIPS = 1005
"""The field that carries `PingRequest.newer` in a ping, and `Response.memberships` in its response."""
NOT_LISTED_MESSAGE = chunk_field(1006, b"not listed")
"""The only message that a relay sends to a replica that it does not list.

Its field number is even, unlike a request's. A signer that does not know it therefore closes the connection, whereas it
would take any request, even an unknown one, as evidence that it is serving the node.
"""
_LIST_DIGEST = 1007
"""The ping field that carries `PingRequest.list_digest`."""
_HELD = 1008
"""The field of a response's `Message` that tells a relay for how many milliseconds the request was held on purpose."""
_HELD_BYTES = 4
_MAX_HELD_MILLISECONDS = 256**_HELD_BYTES - 1
MAX_CHAIN_STATE_BYTES = 1024
"""Upper bound on the encoded chain state, which is a few numbers and a chain ID."""

_NODE_INFO_ID = 2
"""The field of a `DefaultNodeInfo` that holds the node ID."""
_NODE_ID = re.compile(rb"[0-9a-f]{40}")
"""Matches a node ID, which lets us detect that we dialed the node's P2P port by mistake.

That port uses the same handshake and then sends a `DefaultNodeInfo` (`proto/tendermint/p2p/types.proto`) with the node
ID in that field. Its other fields would look like requests.
"""

_PUBLIC_KEY_FIELDS = {
    "ed25519": "ed25519",
    "secp256k1": "secp256k1",
    "bls12_381": "bls12381",
    "ml_dsa_65": "mldsa65",
    "secp256k1eth": "secp256k1eth",
}
"""Maps each key type name (`crypto.PubKey.Type`) to its field in the `PublicKey` message."""


class PubKeyRequest(Struct, frozen=True):
    """A request for the public key, which a node sends at startup and once per block.

    The fields after `chain_id` are added by a relay. The relay spreads a node's requests across the replicas, so no
    single replica sees every request.
    """

    chain_id: str
    validator: bytes = b""
    """The address of the key that the node was last given."""
    height: int = 0
    """The height that the node is voting on, or 0 if unknown."""
    unvoted: int = 0
    """How many times the node has requested the key since its last vote (once per height), or 0 without a relay.

    A relay sends 0 together with `validator` to request exactly that key.
    """


class SignVoteRequest(Struct, frozen=True):
    """A request to sign a vote. Nodes before v1 never set `skip_extension_signing`."""

    chain_id: str
    vote: Vote
    skip_extension_signing: bool
    validator: bytes = b""
    """The address of the key that the vote should be signed with."""
    validator_index: int = 0
    """That key's index in the validator set."""


class SignProposalRequest(Struct, frozen=True):
    """A request to sign a proposal."""

    chain_id: str
    proposal: Proposal
    validator: bytes = b""
    """The address of the key to sign with. A relay adds this, because a node does not specify it for a proposal."""


class SignRawBytesRequest(Struct, frozen=True):
    """A Celestia node's request to sign other data. `unique_id` names its purpose, such as `compactBlock`."""

    chain_id: str
    raw_bytes: bytes
    unique_id: str


class PingRequest(Struct, frozen=True):
    """A keepalive, which an idle node sends every 3.3 seconds.

    A relay (`cmkms relay`) sets `relay` to the replica that it tries first.
    """

    relay: str = ""
    chain_state: bytes = b""
    """The chain state from the relay's node, as encoded by `nodes/rpc_observer.py`."""
    quorum: int = 0
    """How many replicas must report a new key before the relay gives it to the node."""
    newer: tuple[KeyMembership, ...] = ()
    """The memberships that this replica must reach before the relay asks it to sign with their keys."""
    list_digest: bytes = b""
    """Identifies the replicas that the relay lists. It is empty unless the relay follows the membership."""


Request = PubKeyRequest | SignVoteRequest | SignProposalRequest | SignRawBytesRequest | PingRequest


class Response(Struct, frozen=True):
    """The parts of a signer's response that a node reads. With an `error`, only `error_code` is set as well.

    `timestamp` is the signed vote's timestamp, which may be earlier than the requested one. `memberships` is for a
    relay, and comes only in response to its ping.
    """

    error: str | None = None
    pub_key: bytes = b""
    signature: bytes = b""
    extension_signature: bytes = b""
    timestamp: Timestamp = GO_ZERO_TIME
    error_code: int = 0
    memberships: tuple[KeyMembership, ...] = ()


# ------------------------------------------------------------------------------------------------------------- requests


def decode_request(message: bytes) -> Request:
    """Decode a node's message, without its length prefix. Raises `UndecodableRequestError` if it is invalid.

    As in Go, unknown fields are skipped, and if there are several requests the last one wins.
    """
    kind, body = _find_request(message)
    try:
        match kind:
            case RequestKind.SIGN_VOTE:
                return _sign_vote_request(privval_pb2.SignVoteRequest.FromString(body))
            case RequestKind.SIGN_PROPOSAL:
                return _sign_proposal_request(privval_pb2.SignProposalRequest.FromString(body))
            case RequestKind.PUB_KEY:
                return _pub_key_request(privval_pb2.PubKeyRequest.FromString(body), body)
            case RequestKind.SIGN_RAW_BYTES:
                wire = privval_pb2.SignRawBytesRequest.FromString(body)
                return SignRawBytesRequest(wire.chain_id, wire.raw_bytes, wire.unique_id)
            case RequestKind.PING:
                return _ping_request(body)
    except (DecodeError, WireFormatError) as error:
        raise UndecodableRequestError(
            kind, f"the {_describe(kind)} is not valid protobuf, or contains a string that is not UTF-8"
        ) from error


def _pub_key_request(wire: privval_pb2.PubKeyRequest, body: bytes) -> PubKeyRequest:
    """Convert a request, along with the extra fields that a relay adds. Those are ignored if malformed."""
    relay_fields = read_fields(_bytes_fields(body).get(_FROM_RELAY, b""))
    height = relay_fields.get(1, 0)
    unvoted = relay_fields.get(2, 0)
    validator = relay_fields.get(3, b"")
    if isinstance(height, int) and isinstance(unvoted, int) and isinstance(validator, bytes):
        return PubKeyRequest(wire.chain_id, validator, height, unvoted)
    return PubKeyRequest(wire.chain_id)


def _ping_request(ping: bytes) -> PingRequest:
    """Decode the fields that a relay adds to a ping. A node's own pings are empty."""
    try:
        fields = _bytes_fields(ping)
    except WireFormatError:
        # Nodes ignore the contents of a ping, so we can ignore errors in them.
        return PingRequest()
    replica_id = fields.get(_RELAY, b"")
    chain_state = fields.get(_CHAIN_STATE, b"")
    relay = replica_id.decode() if REPLICA_ID.fullmatch(replica_id) else ""
    quorum = int.from_bytes(fields.get(_RELAY_QUORUM, b"")[:2])
    newer = decode_memberships(fields.get(_MEMBERSHIPS, b""))
    list_digest = fields.get(_LIST_DIGEST, b"")[:DIGEST_BYTES]
    return PingRequest(relay, chain_state[:MAX_CHAIN_STATE_BYTES], quorum, newer, list_digest)


def _find_request(message: bytes) -> tuple[RequestKind, bytes]:
    """Return the kind and the encoded body of the request in a `Message`. Raises `UndecodableRequestError`.

    This walks the fields by hand. The protobuf library would merge duplicate requests, and would not reveal the kind of
    an invalid one, which its error response needs.
    """
    kind: RequestKind | None = None
    unknown_kind: int | None = None
    body = b""
    offset = 0
    count = 0
    try:
        while offset < len(message):
            count += 1
            number, wire_type, offset = read_tag(message, offset, count)
            field_kind = _KINDS.get(number)
            if field_kind is not None:
                kind = field_kind
                if wire_type != WireType.CHUNK:
                    raise WireFormatError(f"it has wire type {wire_type}")  # noqa: TRY301 - handled below with the rest
                body, offset = read_chunk(message, offset)
                continue
            value, offset = read_value(message, offset, wire_type)
            if number == _NODE_INFO_ID and isinstance(value, bytes) and _NODE_ID.fullmatch(value):
                raise UndecodableRequestError(
                    None, "this is the node's P2P port; use the port from its priv_validator_laddr instead"
                )
            if wire_type == WireType.CHUNK and number % 2 == 1:  # Requests have odd field numbers.
                unknown_kind = number
    except WireFormatError as error:
        # A ping response has no error field, so an invalid ping cannot be answered.
        response_kind = None if kind is RequestKind.PING else kind
        raise UndecodableRequestError(response_kind, f"the {_describe(kind)} is not valid protobuf: {error}") from error
    if kind is None:
        reason = "the message does not contain a privval request"
        if unknown_kind is not None:
            reason = f"unknown request type {unknown_kind}; this release signs only votes and proposals"
        raise UndecodableRequestError(unknown_kind, reason)
    return kind, body


def _describe(kind: RequestKind | None) -> str:
    return "message" if kind is None else f"{kind.name.lower().replace('_', ' ')} request"


def _sign_vote_request(wire: privval_pb2.SignVoteRequest) -> SignVoteRequest:
    if not wire.HasField("vote"):
        raise UndecodableRequestError(RequestKind.SIGN_VOTE, "the request contains no vote")
    sent = wire.vote
    address = sent.validator_address
    if len(address) > _MAX_ADDRESS_BYTES:
        raise UndecodableRequestError(_SIGN_VOTE, f"the validator address is {len(address)} bytes long, expected 20")
    return SignVoteRequest(wire.chain_id, _vote(sent), wire.skip_extension_signing, address, sent.validator_index)


def _sign_proposal_request(wire: privval_pb2.SignProposalRequest) -> SignProposalRequest:
    if not wire.HasField("proposal"):
        raise UndecodableRequestError(RequestKind.SIGN_PROPOSAL, "the request contains no proposal")
    return SignProposalRequest(wire.chain_id, _proposal(wire.proposal), wire.validator)


def _vote(wire: types_pb2.Vote) -> Vote:
    vote_type = _VOTE_TYPES.get(wire.type)
    if vote_type is None:
        raise UndecodableRequestError(_SIGN_VOTE, f"vote type {wire.type} is neither prevote (1) nor precommit (2)")
    height, round_ = _height_and_round(_SIGN_VOTE, wire)
    block_id = _block_id(_SIGN_VOTE, wire.block_id)
    timestamp = _timestamp(_SIGN_VOTE, wire)
    extension = wire.extension
    if extension and (vote_type is SignedMsgType.PREVOTE or block_id.is_nil):
        raise UndecodableRequestError(_SIGN_VOTE, "a vote extension is allowed only on a precommit for a block")
    return Vote(vote_type, height, round_, block_id, timestamp, extension)


def _proposal(wire: types_pb2.Proposal) -> Proposal:
    height, round_ = _height_and_round(_SIGN_PROPOSAL, wire)
    pol_round = wire.pol_round
    if pol_round < NO_POL_ROUND:
        reason = f"proof-of-lock round {pol_round} is below the minimum of -1, which means none"
        raise UndecodableRequestError(_SIGN_PROPOSAL, reason)
    block_id = _block_id(_SIGN_PROPOSAL, wire.block_id)
    timestamp = _timestamp(_SIGN_PROPOSAL, wire)
    return Proposal(height, round_, pol_round, block_id, timestamp)


def _height_and_round(kind: RequestKind, wire: types_pb2.Vote | types_pb2.Proposal) -> tuple[int, int]:
    height = wire.height
    round_ = wire.round
    if height < 1:
        raise UndecodableRequestError(kind, f"height {height} is invalid; heights start at 1")
    if round_ < 0:
        raise UndecodableRequestError(kind, f"round {round_} is negative")
    return height, round_


def _block_id(kind: RequestKind, wire: types_pb2.BlockID) -> BlockID:
    """Validate and convert a block ID. A missing block ID is treated as nil."""
    block_hash = wire.hash
    parts = wire.part_set_header
    parts_hash = parts.hash
    for name, digest in (("block", block_hash), ("parts", parts_hash)):
        if digest and len(digest) != HASH_BYTES:
            raise UndecodableRequestError(
                kind, f"the {name} hash is {len(digest)} bytes long, expected 0 or {HASH_BYTES}"
            )
    return BlockID(block_hash, PartSetHeader(parts.total, parts_hash))


def _timestamp(kind: RequestKind, wire: types_pb2.Vote | types_pb2.Proposal) -> Timestamp:
    if not wire.HasField("timestamp"):
        return GO_ZERO_TIME
    time = wire.timestamp
    seconds = time.seconds
    nanos = time.nanos
    if not MIN_SECONDS <= seconds <= MAX_SECONDS:
        raise UndecodableRequestError(kind, f"the timestamp ({seconds} s) is outside the years 1 to 9999")
    if not 0 <= nanos <= MAX_NANOS:
        raise UndecodableRequestError(kind, f"the timestamp has {nanos} nanoseconds, expected 0 to {MAX_NANOS}")
    return Timestamp(seconds, nanos)


# ------------------------------------------------------------------------------------------------------------ responses


def encode_pub_key_response(key_type: str, pub_key: bytes) -> bytes:
    """Encode a public key response for all node versions: as a message for v0.40 and earlier, and as bytes for v1.

    `key_type` is CometBFT's name for the type, such as "ed25519".
    """
    field = _PUBLIC_KEY_FIELDS.get(key_type)
    if field is None:
        raise BrokenInvariantError(f"no node supports keys of type {key_type!r}")
    message = types_pb2.PublicKey()
    setattr(message, field, pub_key)
    response = privval_pb2.PubKeyResponse(pub_key=message, pub_key_bytes=pub_key, pub_key_type=key_type)
    return privval_pb2.Message(pub_key_response=response).SerializeToString()


def encode_request(request: Request) -> bytes:
    """Encode a request as a node would, so that it can be forwarded. This is the inverse of `decode_request`."""
    match request:
        case SignVoteRequest(chain_id=chain_id, vote=vote, skip_extension_signing=skips_extension):
            later_fields = _voter_bytes(request) + chunk_field(9, vote.extension)
            fields = message_field(1, _vote_bytes(vote, later_fields)) + chunk_field(2, chain_id.encode())
            return message_field(_SIGN_VOTE, fields + varint_field(3, skips_extension))
        case SignProposalRequest(chain_id=chain_id, proposal=proposal, validator=validator):
            fields = message_field(1, _proposal_bytes(proposal)) + chunk_field(2, chain_id.encode())
            return message_field(_SIGN_PROPOSAL, fields + chunk_field(_VALIDATOR, validator))
        case PubKeyRequest(chain_id=chain_id, validator=validator, height=height, unvoted=unvoted):
            relay_fields = varint_field(1, height) + varint_field(2, unvoted) + chunk_field(3, validator)
            fields = chunk_field(1, chain_id.encode()) + chunk_field(_FROM_RELAY, relay_fields)
            return message_field(RequestKind.PUB_KEY, fields)
        case SignRawBytesRequest():
            return message_field(RequestKind.SIGN_RAW_BYTES, _wire_raw_bytes(request).SerializeToString())
        case PingRequest(relay=relay, chain_state=chain_state, quorum=quorum, newer=newer, list_digest=list_digest):
            relay_fields = chunk_field(_RELAY, relay.encode()) + chunk_field(_CHAIN_STATE, chain_state)
            relay_fields += chunk_field(_RELAY_QUORUM, quorum.to_bytes(2) if quorum else b"")
            relay_fields += chunk_field(_MEMBERSHIPS, encode_memberships(newer))
            relay_fields += chunk_field(_LIST_DIGEST, list_digest)
            return message_field(RequestKind.PING, relay_fields)


def encode_signed_vote_response(
    request: SignVoteRequest, vote: Vote, signature: bytes, extension_signature: bytes, limit: int
) -> bytes:
    """Encode a signed vote, with its extension unless the response would then be longer than `limit` bytes.

    `vote` is the requested vote, possibly with an earlier timestamp. A node may compare the extension with its own, but
    no release so far needs it.
    """
    may_fit = vote.extension and len(vote.extension) < limit
    extension_field = chunk_field(9, vote.extension) if may_fit else b""
    signed_fields = chunk_field(8, signature) + extension_field + chunk_field(10, extension_signature)
    signed = _vote_bytes(vote, _voter_bytes(request) + signed_fields)
    response = message_field(_SIGN_VOTE + 1, message_field(1, signed))  # A response's field follows its request's.
    if extension_field and len(response) > limit:
        return encode_signed_vote_response(request, vote, signature, extension_signature, limit=0)
    return response


def encode_signed_proposal_response(proposal: Proposal, signature: bytes) -> bytes:
    signed = _proposal_bytes(proposal, chunk_field(7, signature))
    return message_field(_SIGN_PROPOSAL + 1, message_field(1, signed))


def _voter_bytes(request: SignVoteRequest) -> bytes:
    """Encode the validator's address and index. CometBFT ignores them in a response, but gno.land checks them."""
    return chunk_field(6, request.validator) + varint_field(7, request.validator_index)


def _vote_bytes(vote: Vote, later_fields: bytes) -> bytes:
    """Encode fields 1 to 5 of a `Vote`, followed by `later_fields`, which are already encoded."""
    return (
        varint_field(1, vote.type)
        + varint_field(2, vote.height)
        + varint_field(3, vote.round)
        + block_id_field(4, vote.block_id)
        + timestamp_field(5, vote.timestamp)
        + later_fields
    )


def _proposal_bytes(proposal: Proposal, later_fields: bytes = b"") -> bytes:
    """Encode fields 1 to 6 of a `Proposal`, followed by `later_fields`, which are already encoded."""
    return (
        varint_field(1, SignedMsgType.PROPOSAL)
        + varint_field(2, proposal.height)
        + varint_field(3, proposal.round)
        + varint_field(4, proposal.pol_round)
        + block_id_field(5, proposal.block_id)
        + timestamp_field(6, proposal.timestamp)
        + later_fields
    )


def raw_sign_bytes(request: SignRawBytesRequest) -> bytes:
    return RAW_BYTES_PREFIX + delimit(_wire_raw_bytes(request).SerializeToString())


def _wire_raw_bytes(request: SignRawBytesRequest) -> privval_pb2.SignRawBytesRequest:
    return privval_pb2.SignRawBytesRequest(
        chain_id=request.chain_id, raw_bytes=request.raw_bytes, unique_id=request.unique_id
    )


def encode_signed_raw_bytes_response(signature: bytes) -> bytes:
    return message_field(RequestKind.SIGN_RAW_BYTES + 1, message_field(1, signature))


def decode_response(kind: RequestKind, message: bytes) -> Response:
    """Decode a signer's response to a request of this kind, without its length prefix. Raises `WireFormatError`."""
    try:
        wire = privval_pb2.Message.FromString(message)
    except DecodeError as error:
        raise WireFormatError(f"the response to a {_describe(kind)} is not valid protobuf") from error
    field = _RESPONSE_FIELDS[kind]
    if wire.WhichOneof("sum") != field:
        raise WireFormatError(f"it is not a response to a {_describe(kind)}")
    response = getattr(wire, field)
    if kind is not RequestKind.PING and response.HasField("error"):
        return Response(error=response.error.description, error_code=response.error.code)
    match kind:
        case RequestKind.SIGN_VOTE:
            vote = response.vote
            time = vote.timestamp
            timestamp = Timestamp(time.seconds, time.nanos)
            return Response(signature=vote.signature, extension_signature=vote.extension_signature, timestamp=timestamp)
        case RequestKind.SIGN_PROPOSAL:
            return Response(signature=response.proposal.signature)
        case RequestKind.SIGN_RAW_BYTES:
            return Response(signature=response.signature)
        case RequestKind.PUB_KEY:
            key_field = response.pub_key.WhichOneof("sum")
            return Response(pub_key=getattr(response.pub_key, key_field) if key_field else b"")
        case RequestKind.PING:
            return Response(memberships=decode_memberships(response.memberships))


def with_held_seconds(response: bytes, seconds: float) -> bytes:
    """Add to a response for a relay how long its request was held on purpose."""
    milliseconds = min(round(seconds * 1000), _MAX_HELD_MILLISECONDS)
    return response + chunk_field(_HELD, milliseconds.to_bytes(_HELD_BYTES) if milliseconds else b"")


def read_held_seconds(response: bytes) -> float:
    """Return what `with_held_seconds` has added to a response, or 0 if that is missing or malformed."""
    try:
        milliseconds = _bytes_fields(response).get(_HELD, b"")
    except WireFormatError:
        return 0.0
    return int.from_bytes(milliseconds[:_HELD_BYTES]) / 1000


def _bytes_fields(message: bytes) -> dict[int, bytes]:
    """Return the fields that hold bytes, keeping the last of any duplicates."""
    return {number: value for number, value in read_fields(message).items() if isinstance(value, bytes)}


def encode_ping_response(memberships: Sequence[KeyMembership] = ()) -> bytes:
    """Encode the response to a ping. It is empty unless it reports a replica's `memberships` to a relay."""
    return message_field(RequestKind.PING + 1, chunk_field(_MEMBERSHIPS, encode_memberships(memberships)))


def encode_error_response(kind: int, code: int, description: str) -> bytes:
    """Encode an error response to a request of this kind, truncating the description to `MAX_DESCRIPTION_BYTES`.

    For every kind, known or not, the response is the next field of `Message` and the error is field 2 of the response.
    Nodes only log the code, and Go's signer always sends 0 ("unknown").
    """
    if kind == RequestKind.PING:
        raise BrokenInvariantError("a ping response cannot carry an error")
    text = description.encode(errors="replace")[:MAX_DESCRIPTION_BYTES].decode(errors="ignore")
    error = privval_pb2.RemoteSignerError(code=code, description=text).SerializeToString()
    return message_field(kind + 1, message_field(2, error))
