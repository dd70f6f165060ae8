"""The membership numbers in the pings between a relay and its replicas."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cmkms.core.votes.wire import chunk_field, varint_field
from cmkms.privval.errors import RequestKind
from cmkms.privval.memberships import MAX_MEMBERSHIPS, KeyMembership, decode_memberships, encode_memberships
from cmkms.privval.message_reader import delimit
from cmkms.privval.messages import PingRequest, decode_request, decode_response, encode_ping_response, encode_request
from cmkms.privval.pb import privval_pb2

ENTRY = KeyMembership("testnet-1", bytes(20), number=3, needed=2)
ENTRIES = st.builds(
    KeyMembership,
    st.text("abc#-1", min_size=1, max_size=60),
    st.binary(min_size=20, max_size=32),
    st.integers(1, 2**64 - 1),
    st.integers(0, 16),
)


@given(st.lists(ENTRIES, max_size=MAX_MEMBERSHIPS).map(tuple))
def test_memberships_survive_a_ping_and_its_response(entries):
    ping = PingRequest("kms-0", newer=entries)
    assert decode_request(encode_request(ping)) == ping
    assert decode_response(RequestKind.PING, encode_ping_response(entries)).memberships == entries


def test_response_without_memberships_is_exactly_what_a_node_expects():
    assert encode_ping_response() == privval_pb2.Message(ping_response=privval_pb2.PingResponse()).SerializeToString()


def test_excess_entries_are_ignored():
    assert len(decode_memberships(encode_memberships([ENTRY]) * 100)) == MAX_MEMBERSHIPS


@pytest.mark.parametrize(
    "malformed",
    [
        pytest.param(b"\x05ab", id="truncated"),
        pytest.param(delimit(chunk_field(1, b"a") + chunk_field(2, b"b")), id="no number"),
        pytest.param(delimit(chunk_field(1, b"\xff") + chunk_field(2, b"b") + varint_field(3, 1)), id="not UTF-8"),
        pytest.param(encode_memberships([KeyMembership("a" * 200, bytes(20), 1)]), id="too long"),
    ],
)
def test_malformed_entry_is_unknown(malformed):
    assert decode_memberships(encode_memberships([ENTRY]) + malformed) == (ENTRY,)
