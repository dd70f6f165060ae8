"""Property tests of our sign-bytes codec: it matches protobuf, round-trips and is unambiguous."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from cmkms.core.votes.errors import SignBytesError
from cmkms.core.votes.signbytes import (
    CanonicalMessage,
    differ_only_in_timestamp,
    encode_sign_bytes,
    extension_sign_bytes,
    parse_sign_bytes,
    proposal_sign_bytes,
    vote_sign_bytes,
)
from cmkms.privval.message_reader import delimit
from cmkms.privval.pb import canonical_pb2
from tests.unit.privval.strategies import canonical_messages, chain_ids, proposals, timestamps, votes


def fill_in(oracle, block_id, timestamp):
    """Serialize the protobuf message as Go does: omit a nil block, but never a part set header or timestamp."""
    if not block_id.is_nil:
        oracle.block_id.hash = block_id.hash
        oracle.block_id.part_set_header.SetInParent()
        oracle.block_id.part_set_header.total = block_id.part_set_header.total
        oracle.block_id.part_set_header.hash = block_id.part_set_header.hash
    oracle.timestamp.SetInParent()
    oracle.timestamp.seconds = timestamp.seconds
    oracle.timestamp.nanos = timestamp.nanos
    return delimit(oracle.SerializeToString(deterministic=True))


@given(chain_ids, votes)
def test_vote_encoding_matches_protobuf(chain_id, vote):
    oracle = canonical_pb2.CanonicalVote(type=vote.type, height=vote.height, round=vote.round, chain_id=chain_id)

    assert vote_sign_bytes(chain_id, vote) == fill_in(oracle, vote.block_id, vote.timestamp)


@given(chain_ids, proposals)
def test_proposal_encoding_matches_protobuf(chain_id, proposal):
    oracle = canonical_pb2.CanonicalProposal(
        type=32, height=proposal.height, round=proposal.round, pol_round=proposal.pol_round, chain_id=chain_id
    )

    assert proposal_sign_bytes(chain_id, proposal) == fill_in(oracle, proposal.block_id, proposal.timestamp)


@given(chain_ids, st.integers(0, 2**63 - 1), st.integers(0, 2**31 - 1), st.binary(max_size=300))
def test_extension_encoding_matches_protobuf(chain_id, height, round_, extension):
    oracle = canonical_pb2.CanonicalVoteExtension(extension=extension, height=height, round=round_, chain_id=chain_id)

    assert extension_sign_bytes(chain_id, height, round_, extension) == delimit(oracle.SerializeToString())


@given(canonical_messages)
def test_sign_bytes_round_trip(message):
    assert parse_sign_bytes(encode_sign_bytes(message)) == message


@given(canonical_messages, st.data())
def test_changed_byte_is_rejected_or_changes_the_message(message, data):
    original = encode_sign_bytes(message)
    changed = bytearray(original)
    changed[data.draw(st.integers(0, len(original) - 1))] ^= data.draw(st.integers(1, 255))
    try:
        other = parse_sign_bytes(bytes(changed))
    except SignBytesError:
        return
    assert other != message
    assert encode_sign_bytes(other) == changed


@given(canonical_messages, timestamps)
def test_timestamp_only_difference_is_detected(message, timestamp):
    moved = message.with_timestamp(timestamp)

    differ = differ_only_in_timestamp(encode_sign_bytes(message), encode_sign_bytes(moved))

    assert differ == (timestamp != message.timestamp)


@given(canonical_messages, st.data())
def test_timestamp_only_difference_requires_all_other_fields_to_match(first, data):
    names = CanonicalMessage.__struct_fields__
    other = data.draw(canonical_messages.filter(lambda message: (message.type == 32) == (first.type == 32)))
    taken_over = data.draw(st.sets(st.sampled_from(names)))
    second = replace(first, **{name: getattr(other, name) for name in taken_over})

    differ = differ_only_in_timestamp(encode_sign_bytes(first), encode_sign_bytes(second))

    assert differ == (first != second and first.with_timestamp(second.timestamp) == second)


@given(chain_ids, st.integers(0, 2**63 - 1), st.integers(0, 2**31 - 1), st.binary(max_size=300))
def test_extension_never_parses_as_vote_or_proposal(chain_id, height, round_, extension):
    with pytest.raises(SignBytesError):
        parse_sign_bytes(extension_sign_bytes(chain_id, height, round_, extension))
