"""A signed precommit echoes its extension unless the node could not read so large a response."""

import pytest

from cmkms.config.model import Scheme
from cmkms.nodes.response_limit import response_limit
from cmkms.privval.messages import PingRequest, encode_request, read_held_seconds
from judge.protobuf import delimited
from judge.values import MessageType
from judge.wire import SignVoteRequest
from tests.support.votes import CHAIN
from tests.unit.nodes.link_harness import vote

LARGEST_EXTENSION = 1024 * 1024


def precommit(size):
    return SignVoteRequest(CHAIN, vote(MessageType.PRECOMMIT, extension=b"x" * size))


@pytest.mark.parametrize(
    ("scheme", "versions", "limit"),
    [
        (Scheme.TCP, (), 10_240),
        (Scheme.TCP, ("",), 10_240),
        (Scheme.TCP, ("0.39.4",), 10_240),
        (Scheme.UNIX, ("1.0.1",), 10_240),
        (Scheme.TCP, ("0.40.1", "0.39.4"), 10_240),
        (Scheme.TCP, ("0.40.1",), 1_056_218),
        (Scheme.UNIX, ("v0.41.0-rc1",), 1_056_218),
        (Scheme.NOISE, (), 65_516),
        (Scheme.NOISE, ("0.40.1",), 65_516),
    ],
)
def test_higher_limit_needs_evidence_of_a_recent_node(scheme, versions, limit):
    assert response_limit(scheme, versions) == limit


@pytest.mark.parametrize(
    ("version", "size", "echoed"),
    [
        pytest.param("0.38.27", 9_900, 9_900, id="fits an old node"),
        pytest.param("0.38.27", 10_100, 0, id="too large for an old node"),
        pytest.param("0.40.1", LARGEST_EXTENSION, LARGEST_EXTENSION, id="fits a new node"),
    ],
)
async def test_new_and_repeated_precommits_echo_what_the_node_can_read(seat, peer, version, size, echoed):
    seat.node_versions = {version}
    for _ in range(2):
        await peer.ask(precommit(size))
        signed = (await peer.answer()).vote
        assert (signed.extension, len(signed.extension_signature)) == (b"x" * echoed, 64)


async def test_relay_is_told_of_a_deliberate_wait_and_is_not_sent_the_extension(seat, peer):
    seat.node_versions = {"0.40.1"}
    seat.held = 1.5
    await peer.write(delimited(encode_request(PingRequest(relay="kms-0"))))
    await peer.answer_bytes()

    await peer.ask(precommit(20_000))
    response = await peer.answer_bytes()

    assert len(response) < 300
    assert read_held_seconds(response) == 1.5
