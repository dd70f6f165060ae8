"""Validate a replica's response against the node's request, and re-encode it for the node.

A node trusts its signer, so the relay forwards only a signature by the validator's key over exactly the requested
message.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from cmkms.core.errors import PeerError
from cmkms.core.votes.signbytes import proposal_sign_bytes, vote_sign_bytes
from cmkms.keys.types import type_of
from cmkms.nodes.reply import ERROR_CODE, OTHER_NODE_CODE, encode_answer
from cmkms.privval.errors import RequestKind
from cmkms.privval.messages import (
    COMMON_RESPONSE_BYTES,
    PingRequest,
    PubKeyRequest,
    Request,
    Response,
    SignProposalRequest,
    SignRawBytesRequest,
    SignVoteRequest,
    decode_response,
    encode_error_response,
    encode_pub_key_response,
    encode_signed_raw_bytes_response,
    raw_sign_bytes,
)
from cmkms.signing.answers import Signed, is_answer_to

KINDS: Final = {
    PubKeyRequest: RequestKind.PUB_KEY,
    SignVoteRequest: RequestKind.SIGN_VOTE,
    SignProposalRequest: RequestKind.SIGN_PROPOSAL,
    SignRawBytesRequest: RequestKind.SIGN_RAW_BYTES,
    PingRequest: RequestKind.PING,
}


class ValidatorKey(Struct, frozen=True):
    """The validator's public key, its address and its `verify(sign_bytes, signature)` function."""

    type_name: str
    pub_key: bytes
    address: bytes
    verify: Callable[[bytes, bytes], bool]

    @classmethod
    def of(cls, pub_key: bytes) -> ValidatorKey:
        """Create an instance from a raw public key. Raises `ValueError` if its type is unknown."""
        key_type = type_of(pub_key)
        address = bytes.fromhex(key_type.address(pub_key))
        return cls(key_type.name, pub_key, address, partial(key_type.verify, pub_key))

    @property
    def message(self) -> bytes:
        """The encoded response to a node's request for the public key."""
        return encode_pub_key_response(self.type_name, self.pub_key)


class FalseAnswerError(PeerError):
    """A replica's response contains the wrong key or an invalid signature."""


class ReplicaRefusal(Struct, frozen=True):
    """An error response from a replica. It is routine if another of the validator's nodes came first."""

    description: str
    is_routine: bool = False


def read_pub_key(message: bytes) -> ValidatorKey | None:
    """Return the key in a replica's response to a `PubKeyRequest`, or None if the response is anything else."""
    with suppress(PeerError, ValueError):
        return ValidatorKey.of(decode_response(RequestKind.PUB_KEY, message).pub_key)
    return None


def read_answer(
    request: Request, message: bytes, key: ValidatorKey, limit: int = COMMON_RESPONSE_BYTES
) -> bytes | ReplicaRefusal:
    """Verify a replica's response, and return its refusal or the message for a node that reads `limit` bytes.

    Raises `FalseAnswerError` if the response is incorrect, or `WireFormatError` if it is malformed.
    """
    response = decode_response(KINDS[type(request)], message)
    if response.error is not None:
        return ReplicaRefusal(response.error, is_routine=response.error_code == OTHER_NODE_CODE)
    match request:
        case PubKeyRequest():
            if response.pub_key == key.pub_key:
                return key.message
            raise FalseAnswerError("its key does not match the relay's pub_key; run `cmkms key show` there")
        case SignRawBytesRequest():
            if key.verify(raw_sign_bytes(request), response.signature):
                return encode_signed_raw_bytes_response(response.signature)
        case SignVoteRequest() | SignProposalRequest():
            requested, signed = _requested_and_signed(request, response)
            if is_answer_to(request, requested, signed, key.verify):
                return encode_answer(request, requested, signed, limit)
    raise FalseAnswerError(
        "its signature is invalid: it is not by the validator's key, or not for what the node requested"
    )


def encode_refusal(request: Request, refusal: ReplicaRefusal) -> bytes:
    return encode_error_response(KINDS[type(request)], ERROR_CODE, refusal.description)


def _requested_and_signed(request: SignVoteRequest | SignProposalRequest, response: Response) -> tuple[bytes, Signed]:
    """Return the requested sign-bytes and those the replica claims to have signed. A vote's timestamp may differ."""
    if isinstance(request, SignProposalRequest):
        requested = signed_bytes = proposal_sign_bytes(request.chain_id, request.proposal)
    else:
        requested = signed_bytes = vote_sign_bytes(request.chain_id, request.vote)
        if response.timestamp != request.vote.timestamp:
            signed_bytes = vote_sign_bytes(request.chain_id, replace(request.vote, timestamp=response.timestamp))
    return requested, Signed(signed_bytes, response.signature, response.extension_signature, replayed=False)
