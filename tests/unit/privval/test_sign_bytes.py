"""Sign-bytes: encoding against CometBFT's vectors, and the strict parser's rejection of non-canonical input."""

from hashlib import sha256

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec.structs import replace

from cmkms.core.votes.errors import SignBytesError
from cmkms.core.votes.signbytes import differ_only_in_timestamp, parse_sign_bytes, proposal_sign_bytes, vote_sign_bytes
from cmkms.core.votes.values import (
    GO_ZERO_TIME,
    NIL_BLOCK,
    BlockID,
    PartSetHeader,
    Proposal,
    SignedMsgType,
    Timestamp,
    Vote,
)
from tests.support.privval_vectors import BLOCK, CHAIN_ID, SIGN_BYTES, SIGNATURE, TIME

EPOCH = Timestamp(0, 0)
PRECOMMIT = Vote(SignedMsgType.PRECOMMIT, height=3, round=2, block_id=BLOCK, timestamp=TIME)
PROPOSAL = Proposal(height=3, round=2, pol_round=-1, block_id=BLOCK, timestamp=TIME)

VOTES = {
    "empty_vote": ("", Vote(SignedMsgType.UNKNOWN, height=0, round=0, block_id=NIL_BLOCK, timestamp=GO_ZERO_TIME)),
    "precommit_h1_r1_zero_time": ("", Vote(SignedMsgType.PRECOMMIT, 1, 1, NIL_BLOCK, GO_ZERO_TIME)),
    "type_0_h1_r1_zero_time": (CHAIN_ID, Vote(SignedMsgType.UNKNOWN, 1, 1, NIL_BLOCK, GO_ZERO_TIME)),
    "precommit_h3_r2": (CHAIN_ID, PRECOMMIT),
    "nil_prevote_h3_r0_234ms": (
        CHAIN_ID,
        Vote(SignedMsgType.PREVOTE, 3, 0, NIL_BLOCK, Timestamp(TIME.seconds, 234_000_000)),
    ),
    "nil_prevote_h1_epoch": ("c", Vote(SignedMsgType.PREVOTE, height=1, round=0, block_id=NIL_BLOCK, timestamp=EPOCH)),
    "prevote_h1_hash_without_parts": (
        "c",
        Vote(SignedMsgType.PREVOTE, 1, 0, BlockID(sha256(b"x").digest(), PartSetHeader()), TIME),
    ),
}


def delimited(body):
    """Prefix a hex-encoded body of less than 128 bytes with its length."""
    raw = bytes.fromhex(body)
    return bytes([len(raw)]) + raw


@pytest.mark.parametrize("name", VOTES)
def test_vote_sign_bytes_match_go(name):
    chain_id, vote = VOTES[name]

    assert vote_sign_bytes(chain_id, vote) == SIGN_BYTES[name]


def test_proposal_without_proof_of_lock_matches_go():
    assert proposal_sign_bytes(CHAIN_ID, PROPOSAL) == SIGN_BYTES["proposal_h3_r2_no_pol"]


def test_signature_matches_go():
    key = Ed25519PrivateKey.from_private_bytes(SIGNATURE["seed"])

    assert key.sign(vote_sign_bytes(CHAIN_ID, PRECOMMIT)) == SIGNATURE["of_precommit_h3_r2"]


@pytest.mark.parametrize(
    "block_id",
    [BlockID(b"", PartSetHeader(1, b"")), BlockID(b"", PartSetHeader(0, b"p" * 32)), BlockID(b"h" * 32)],
    ids=["a total alone", "a parts hash alone", "a block hash alone"],
)
def test_block_id_is_nil_only_if_entirely_empty(block_id):
    vote = replace(PRECOMMIT, block_id=block_id)

    assert not block_id.is_nil
    assert parse_sign_bytes(vote_sign_bytes("c", vote)).block_id == block_id


@pytest.mark.parametrize("name", ["empty_vote", "type_0_h1_r1_zero_time", "extension_h3_r2", "empty_extension_h3_r0"])
def test_sign_bytes_of_another_type_are_rejected(name):
    with pytest.raises(SignBytesError):
        parse_sign_bytes(SIGN_BYTES[name])


HEAD = "0801110100000000000000"  # prevote at height 1

NOT_CANONICAL = {
    "nothing": b"",
    "an empty message": b"\x00",
    "a type that is never signed": delimited("0803" + HEAD[4:] + "2a00"),
    "no timestamp": delimited(HEAD),
    "a byte after the end": delimited(HEAD + "2a00") + b"\x00",
    "a length that is too long": b"\x0e" + delimited(HEAD + "2a00")[1:],
    "a length in more bytes than needed": b"\x8d\x00" + delimited(HEAD + "2a00")[1:],
    "a number in more bytes than needed": delimited("088100" + HEAD[4:] + "2a00"),
    "a round of zero that is written": delimited(HEAD + "190000000000000000" + "2a00"),
    "fields out of order": delimited(HEAD[4:] + "0801" + "2a00"),
    "a field twice": delimited(HEAD + "2a00" + "2a00"),
    "a field that does not exist": delimited(HEAD + "2a00" + "3801"),
    "a proof-of-lock round in a vote": delimited(HEAD + "2001" + "2a00"),
    "a nil block that is written": delimited(HEAD + "2200" + "2a00"),
    "a nil block with a part set header": delimited(HEAD + "22021200" + "2a00"),
    "a block without a part set header": delimited(HEAD + "22220a20" + "aa" * 32 + "2a00"),
    "a hash of 31 bytes": delimited(HEAD + "22230a1f" + "aa" * 31 + "1200" + "2a00"),
    "more parts than 32 bits count": delimited(HEAD + "22081206088080808010" + "2a00"),
    "a thousand million nanoseconds": delimited(HEAD + "2a06108094ebdc03"),
    "negative nanoseconds": delimited(HEAD + "2a0b10ffffffffffffffffff01"),
    "a chain id that is not UTF-8": delimited(HEAD + "2a00" + "3201ff"),
    "a height that is a varint": delimited("08011001" + "2a00"),
    "a height of four bytes": delimited("08011501000000" + "2a00"),
    "a type that is a string": delimited("0a0101" + HEAD[4:] + "2a00"),
    "a timestamp that is a number": delimited(HEAD + "2801"),
    "a group": delimited(HEAD + "2a00" + "3334"),
    "a field that runs past the end": delimited(HEAD + "2a05"),
    "a number that never ends": delimited(HEAD + "2a00" + "28ffff"),
    "a number of more than 64 bits": delimited("08" + "ff" * 9 + "7f" + HEAD[4:] + "2a00"),
}


@pytest.mark.parametrize("data", NOT_CANONICAL.values(), ids=NOT_CANONICAL.keys())
def test_non_canonical_sign_bytes_are_rejected(data):
    with pytest.raises(SignBytesError):
        parse_sign_bytes(data)


def test_invalid_bytes_never_differ_only_in_the_timestamp():
    readable = SIGN_BYTES["precommit_h3_r2"]

    assert not differ_only_in_timestamp(readable, b"")
    assert not differ_only_in_timestamp(readable[:-1], readable)
