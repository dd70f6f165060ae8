"""The relay's validation of replica replies, for every request type and key type."""

import pytest
from msgspec.structs import replace

from cmkms.core.errors import PeerError
from cmkms.core.votes.signbytes import extension_sign_bytes
from cmkms.core.votes.values import NIL_BLOCK
from cmkms.keys.ed25519 import Ed25519Key
from cmkms.keys.secp256k1 import Secp256k1Key
from cmkms.nodes.relay.answers import ReplicaRefusal, ValidatorKey, encode_refusal, read_answer
from cmkms.nodes.reply import encode_answer
from cmkms.privval.messages import (
    PubKeyRequest,
    SignRawBytesRequest,
    encode_pub_key_response,
    encode_signed_raw_bytes_response,
    raw_sign_bytes,
)
from cmkms.signing.answers import Signed
from cmkms.signing.pending_votes import hrs_and_sign_bytes
from cmkms.signing.vote_extensions import wants_extension
from tests.support.votes import CHAIN, at, precommit, prevote, proposal

KEYS = [Ed25519Key(bytes(range(32))), Secp256k1Key(bytes(range(1, 33)))]
VOTES = [
    prevote(),
    precommit(),
    precommit(extension=b"x" * 100_000),
    precommit(skip=True),
    precommit(block=NIL_BLOCK),
]
RAW = SignRawBytesRequest(CHAIN, b"something", "compactBlock")


@pytest.fixture(params=KEYS, ids=lambda key: key.type_name)
def key(request):
    return request.param


def sign(key, request, *, over=None, extension=None):
    """Return a replica's reply, optionally signed `over` another request or with a wrong `extension` signature."""
    _, asked = hrs_and_sign_bytes(request)
    _, signed = hrs_and_sign_bytes(over or request)
    if extension is None:
        extension = b""
        if wants_extension(request):
            vote = request.vote
            extension = key.sign(extension_sign_bytes(CHAIN, vote.height, vote.round, vote.extension))
    return encode_answer(request, asked, Signed(signed, key.sign(signed), extension, replayed=False))


@pytest.mark.parametrize("request_", [*VOTES, proposal()], ids=lambda request: type(request).__name__)
def test_valid_signature_passes_unchanged(key, request_):
    message = sign(key, request_)
    assert read_answer(request_, message, ValidatorKey.of(key.pub_key)) == message


def test_vote_signed_with_earlier_timestamp_passes(key):
    earlier = replace(prevote(), vote=replace(prevote().vote, timestamp=at(-3)))
    message = sign(key, prevote(), over=earlier)
    assert read_answer(prevote(), message, ValidatorKey.of(key.pub_key)) == message


@pytest.mark.parametrize(
    ("request_", "changes"),
    [
        (prevote(), {"over": prevote(block=NIL_BLOCK)}),
        (prevote(), {"over": prevote(height=11)}),
        (prevote(), {"over": precommit()}),
        (prevote(), {"extension": b"e" * 64}),
        (precommit(), {"extension": b""}),
        (precommit(), {"extension": b"e" * 64}),
        (precommit(block=NIL_BLOCK), {"extension": b"e" * 64}),
        (proposal(), {"over": proposal(seconds=1)}),
    ],
)
def test_reply_that_does_not_match_the_request_is_rejected(key, request_, changes):
    with pytest.raises(PeerError):
        read_answer(request_, sign(key, request_, **changes), ValidatorKey.of(key.pub_key))


def test_public_key_and_raw_bytes_replies_are_verified(key):
    asked = PubKeyRequest(CHAIN)
    message = encode_pub_key_response(key.type_name, key.pub_key)
    assert read_answer(asked, message, ValidatorKey.of(key.pub_key)) == message
    raw = encode_signed_raw_bytes_response(key.sign(raw_sign_bytes(RAW)))
    assert read_answer(RAW, raw, ValidatorKey.of(key.pub_key)) == raw
    other = next(candidate for candidate in KEYS if candidate is not key)
    for request_, false in ((asked, encode_pub_key_response(other.type_name, other.pub_key)), (RAW, message)):
        with pytest.raises(PeerError):
            read_answer(request_, false, ValidatorKey.of(key.pub_key))


@pytest.mark.parametrize("request_", [prevote(), proposal(), PubKeyRequest(CHAIN), RAW])
def test_refusal_is_passed_on(key, request_):
    refusal = ReplicaRefusal("conflicting data")
    assert read_answer(request_, encode_refusal(request_, refusal), ValidatorKey.of(key.pub_key)) == refusal
