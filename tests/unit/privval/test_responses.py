"""Encoding privval responses: compatible with every node version, and bounded in size."""

import pytest

from cmkms.core.votes.values import Proposal, SignedMsgType, Vote
from cmkms.privval.errors import RequestKind
from cmkms.privval.messages import (
    COMMON_RESPONSE_BYTES,
    SignVoteRequest,
    encode_error_response,
    encode_pub_key_response,
    encode_signed_proposal_response,
    encode_signed_vote_response,
)
from cmkms.privval.pb import privval_pb2 as pb
from tests.support.privval_vectors import BLOCK, MESSAGES, PUBLIC_KEY, TIME

MAX_ANSWER_BYTES = 300
RESPONSES = {
    RequestKind.PUB_KEY: "pub_key_response",
    RequestKind.SIGN_VOTE: "signed_vote_response",
    RequestKind.SIGN_PROPOSAL: "signed_proposal_response",
}


def read_error(kind, answer):
    """Decode a response of the given kind and return its error."""
    message = pb.Message.FromString(answer)
    assert message.WhichOneof("sum") == RESPONSES[kind]
    response = getattr(message, RESPONSES[kind])
    assert response.HasField("error")
    return response.error


def test_nodes_up_to_v040_can_read_a_public_key():
    ours = pb.Message.FromString(encode_pub_key_response("ed25519", PUBLIC_KEY)).pub_key_response
    gos = pb.Message.FromString(MESSAGES["pub_key_response"]).pub_key_response

    assert ours.pub_key == gos.pub_key


def test_nodes_of_v1_can_read_a_public_key():
    ours = pb.Message.FromString(encode_pub_key_response("ed25519", PUBLIC_KEY)).pub_key_response
    gos = pb.Message.FromString(MESSAGES["pub_key_response_v1"]).pub_key_response

    assert (ours.pub_key_bytes, ours.pub_key_type) == (gos.pub_key_bytes, gos.pub_key_type)


def respond(vote, signature=b"", extension_signature=b"", validator=bytes(20), index=0):
    request = SignVoteRequest("c-1", vote, skip_extension_signing=False, validator=validator, validator_index=index)
    return encode_signed_vote_response(request, vote, signature, extension_signature, COMMON_RESPONSE_BYTES)


def test_signed_vote_matches_go_including_validator_address_and_index():
    gos = pb.Message.FromString(MESSAGES["vote_response"]).signed_vote_response.vote
    vote = Vote(SignedMsgType.PREVOTE, height=3, round=2, block_id=BLOCK, timestamp=TIME)

    assert respond(vote, validator=gos.validator_address, index=gos.validator_index) == MESSAGES["vote_response"]


def test_signed_vote_has_both_signatures():
    vote = Vote(SignedMsgType.PRECOMMIT, height=3, round=2, block_id=BLOCK, timestamp=TIME)

    message = pb.Message.FromString(respond(vote, b"s" * 64, b"e" * 64))

    assert message.signed_vote_response.vote.signature == b"s" * 64
    assert message.signed_vote_response.vote.extension_signature == b"e" * 64
    assert not message.signed_vote_response.HasField("error")


@pytest.mark.parametrize("limit", [10_240, 1_056_218])
def test_extension_is_echoed_up_to_the_last_byte_that_the_node_reads(limit):
    def encode(size):
        vote = Vote(SignedMsgType.PRECOMMIT, height=3, round=2, block_id=BLOCK, timestamp=TIME, extension=b"x" * size)
        request = SignVoteRequest("c-1", vote, skip_extension_signing=False, validator=bytes(20))
        return encode_signed_vote_response(request, vote, b"s" * 64, b"e" * 64, limit)

    half = limit // 2
    largest = limit - (len(encode(half)) - half)

    assert len(encode(largest)) == limit
    assert pb.Message.FromString(encode(largest)).signed_vote_response.vote.extension == b"x" * largest
    assert encode(largest + 1) == encode(0)


def test_signed_proposal_has_the_requested_fields_and_a_signature():
    answer = encode_signed_proposal_response(Proposal(3, 2, -1, BLOCK, TIME), b"s" * 64)

    proposal = pb.Message.FromString(answer).signed_proposal_response.proposal

    assert (proposal.type, proposal.height, proposal.round, proposal.pol_round) == (32, 3, 2, -1)
    assert (proposal.block_id.hash, proposal.timestamp.seconds) == (BLOCK.hash, TIME.seconds)
    assert proposal.signature == b"s" * 64


@pytest.mark.parametrize(
    ("kind", "vector"), [(RequestKind.PUB_KEY, "pub_key_error"), (RequestKind.SIGN_VOTE, "vote_error")]
)
def test_error_matches_go(kind, vector):
    ours = read_error(kind, encode_error_response(kind, 1, "it's a error"))

    assert ours == read_error(kind, MESSAGES[vector])


@pytest.mark.parametrize("kind", RESPONSES)
def test_error_without_code_or_text_is_still_an_error(kind):
    assert read_error(kind, encode_error_response(kind, code=0, description="")).description == ""


@pytest.mark.parametrize("kind", RESPONSES)
@pytest.mark.parametrize("letter", ["x", "é", "€", "𝄞"], ids=["1 byte", "2 bytes", "3 bytes", "4 bytes"])
def test_long_error_is_truncated_at_a_character_boundary(kind, letter):
    answer = encode_error_response(kind, 2**31 - 1, "a" + letter * 1000)

    assert len(answer) < MAX_ANSWER_BYTES
    assert set(read_error(kind, answer).description) == {"a", letter}
