"""Decoding privval requests: valid requests from every node version, and errors for invalid ones."""

import pytest

from cmkms.core.votes.values import GO_ZERO_TIME, SignedMsgType, Timestamp, Vote
from cmkms.core.votes.wire import MAX_FIELDS, chunk_field, message_field
from cmkms.privval.errors import RequestKind, UndecodableRequestError
from cmkms.privval.message_reader import MAX_REQUEST_BYTES
from cmkms.privval.messages import PingRequest, SignVoteRequest, decode_request, encode_request
from cmkms.privval.pb import privval_pb2 as pb
from cmkms.privval.pb import types_pb2
from tests.support.privval_vectors import BLOCK, MESSAGES, TIME


def vote_request(change=lambda _: None):
    """Return a valid precommit request at 3/2, modified by `change`."""
    message = pb.Message.FromString(MESSAGES["vote_request"])
    change(message.sign_vote_request.vote)
    return message.SerializeToString()


def proposal_request(change=lambda _: None):
    """Return a valid proposal request at 3/2, modified by `change`."""
    message = pb.Message.FromString(MESSAGES["proposal_request"])
    change(message.sign_proposal_request.proposal)
    return message.SerializeToString()


def refusal(message):
    with pytest.raises(UndecodableRequestError) as caught:
        decode_request(message)
    return caught.value


def nested(field, body):
    """Encode a length-delimited field of less than 128 bytes."""
    return bytes([field << 3 | 2, len(body)]) + body


# ------------------------------------------------------------------------------------------------------- valid requests


def test_v038_vote_request_is_decoded():
    assert decode_request(MESSAGES["vote_request"]) == SignVoteRequest(
        chain_id="",
        vote=Vote(SignedMsgType.PRECOMMIT, height=3, round=2, block_id=BLOCK, timestamp=TIME, extension=b"extension"),
        skip_extension_signing=False,
        validator=bytes.fromhex("6AF1F4111082EFB388211BC72C55BCD61E9AC3D5"),
        validator_index=56789,
    )


def test_forwarded_vote_keeps_the_validators_address_and_index():
    request = decode_request(MESSAGES["vote_request"])
    assert decode_request(encode_request(request)) == request


def test_v1_can_skip_the_extension_signature():
    message = pb.Message.FromString(MESSAGES["vote_request"])
    message.sign_vote_request.skip_extension_signing = True

    request = decode_request(message.SerializeToString())

    assert isinstance(request, SignVoteRequest)
    assert request.skip_extension_signing


def test_go_encoding_of_nil_vote_is_decoded_as_nil():
    def change(vote):
        vote.block_id.CopyFrom(types_pb2.BlockID(part_set_header=types_pb2.PartSetHeader()))
        vote.ClearField("extension")

    assert decode_request(vote_request(change)).vote.block_id.is_nil


def test_absent_timestamp_is_go_zero_time():
    assert decode_request(vote_request(lambda vote: vote.ClearField("timestamp"))).vote.timestamp == GO_ZERO_TIME
    assert decode_request(proposal_request(lambda p: p.ClearField("timestamp"))).proposal.timestamp == GO_ZERO_TIME


def test_empty_timestamp_is_unix_epoch():
    def change(message):
        message.timestamp.Clear()
        message.timestamp.SetInParent()

    assert decode_request(vote_request(change)).vote.timestamp == Timestamp(0, 0)
    assert decode_request(proposal_request(change)).proposal.timestamp == Timestamp(0, 0)


@pytest.mark.parametrize(
    "timestamp",
    [Timestamp(-62_135_596_800, 0), Timestamp(-1, 999_999_999), Timestamp(253_402_300_799, 999_999_999)],
    ids=["the first", "the last before 1970", "the last"],
)
def test_timestamps_of_the_years_1_to_9999_are_decoded(timestamp):
    def change(message):
        message.timestamp.seconds = timestamp.seconds
        message.timestamp.nanos = timestamp.nanos

    assert decode_request(vote_request(change)).vote.timestamp == timestamp
    assert decode_request(proposal_request(change)).proposal.timestamp == timestamp


def test_one_mebibyte_extension_is_decoded():
    message = vote_request(lambda vote: setattr(vote, "extension", bytes(1024 * 1024)))

    assert len(message) < MAX_REQUEST_BYTES
    assert len(decode_request(message).vote.extension) == 1024 * 1024


# ----------------------------------------------------------------------------------------------------- invalid requests


@pytest.mark.parametrize("height", [0, -1, -(2**63)])
def test_height_below_1_is_rejected(height):
    assert refusal(vote_request(lambda vote: setattr(vote, "height", height))).kind is RequestKind.SIGN_VOTE
    assert refusal(proposal_request(lambda p: setattr(p, "height", height))).kind is RequestKind.SIGN_PROPOSAL


@pytest.mark.parametrize("length", [1, 20, 31, 33, 64])
def test_hash_of_wrong_length_is_rejected(length):
    def change_block(message):
        message.block_id.hash = bytes(length)

    def change_parts(message):
        message.block_id.part_set_header.hash = bytes(length)

    assert refusal(vote_request(change_block)).kind is RequestKind.SIGN_VOTE
    assert refusal(vote_request(change_parts)).kind is RequestKind.SIGN_VOTE
    assert refusal(proposal_request(change_block)).kind is RequestKind.SIGN_PROPOSAL
    assert refusal(proposal_request(change_parts)).kind is RequestKind.SIGN_PROPOSAL


@pytest.mark.parametrize(
    ("seconds", "nanos"),
    [(-62_135_596_801, 0), (253_402_300_800, 0), (2**63 - 1, 0), (0, -1), (0, 1_000_000_000)],
    ids=["year 0", "year 10000", "the end of time", "negative nanoseconds", "a whole second of nanoseconds"],
)
def test_timestamp_that_go_rejects_is_rejected(seconds, nanos):
    def change(message):
        message.timestamp.seconds = seconds
        message.timestamp.nanos = nanos

    assert refusal(vote_request(change)).kind is RequestKind.SIGN_VOTE
    assert refusal(proposal_request(change)).kind is RequestKind.SIGN_PROPOSAL


def test_extension_on_nil_precommit_is_rejected():
    error = refusal(vote_request(lambda vote: vote.ClearField("block_id")))

    assert error.kind is RequestKind.SIGN_VOTE
    assert "extension" in error.reason


@pytest.mark.parametrize("kind", [RequestKind.PUB_KEY, RequestKind.SIGN_VOTE, RequestKind.SIGN_PROPOSAL])
@pytest.mark.parametrize(
    "rest",
    [b"\x02\x0a", b"\x03\x0a\x05\x08", b"\x05\x08", b"\x02\x0f\x00", b"", b"\xff"],
    ids=[
        "a cut-off field",
        "a length past the end",
        "a cut-off request",
        "a wire type of 7",
        "no length",
        "half a length",
    ],
)
def test_malformed_request_gets_error_of_matching_type(kind, rest):
    assert refusal(bytes([kind << 3 | 2]) + rest).kind is kind


# ------------------------------------------------------------------------------------------------ unanswerable messages


@pytest.mark.parametrize("field", [2, 4, 6, 8, 10])
def test_non_request_message_cannot_be_answered(field):
    assert refusal(nested(field, b"")).kind is None


UNKNOWN_FIELD = b"\x78\x00"
ENDLESS_VARINT = b"\xff" * 2**20
COUNTLESS_FIELDS = UNKNOWN_FIELD * 2**19


@pytest.mark.parametrize(
    ("flood", "limit"), [(ENDLESS_VARINT, "64 bits"), (COUNTLESS_FIELDS, "100 fields")], ids=["varint", "fields"]
)
def test_reading_stops_at_the_limit_and_not_at_the_end_of_the_message(flood, limit):
    assert limit in refusal(flood).reason
    assert limit in refusal(MESSAGES["vote_request"] + flood).reason
    assert limit in str(refusal(message_field(RequestKind.PUB_KEY, chunk_field(1003, flood))).__cause__)
    # An invalid ping cannot be refused, so its contents are ignored.
    assert decode_request(message_field(RequestKind.PING, flood + chunk_field(1000, b"kms-0"))) == PingRequest()


def test_request_with_the_most_fields_allowed_is_decoded():
    request = MESSAGES["vote_request"]

    assert decode_request(UNKNOWN_FIELD * (MAX_FIELDS - 1) + request) == decode_request(request)
    assert "fields" in refusal(UNKNOWN_FIELD * MAX_FIELDS + request).reason


def test_p2p_port_is_recognized():
    node_info = nested(1, b"") + nested(2, b"0a" * 20) + nested(3, b"tcp://0.0.0.0:26656") + nested(7, b"moniker")

    assert "priv_validator_laddr" in refusal(node_info).reason
