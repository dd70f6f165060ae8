"""Forwarding a maximum-size request, which grows when re-encoding adds the fields that the node omitted."""

import pytest

from cmkms.cluster.peers.messages import MAX_FORWARDED_BYTES, decode, encode
from cmkms.privval.message_reader import MAX_REQUEST_BYTES
from cmkms.privval.messages import SignProposalRequest, SignVoteRequest, decode_request, encode_request
from cmkms.privval.pb import privval_pb2, types_pb2
from cmkms.signing.messages import Forward
from tests.support.peer_replica import cluster, meshed
from tests.support.timeouts import eventually
from tests.support.votes import CHAIN

LONGEST_CHAIN_ID = "c" * 50


def longest_request(chain_id=CHAIN):
    """Return a maximum-size precommit request that omits the timestamp."""

    def of(extension):
        block_id = types_pb2.BlockID(hash=b"A" * 32, part_set_header=types_pb2.PartSetHeader(total=1, hash=b"a" * 32))
        vote = types_pb2.Vote(type=2, height=10, block_id=block_id, extension=b"x" * extension)
        request = privval_pb2.SignVoteRequest(vote=vote, chain_id=chain_id)
        return privval_pb2.Message(sign_vote_request=request).SerializeToString()

    extension = MAX_REQUEST_BYTES - len(of(MAX_REQUEST_BYTES // 2)) + MAX_REQUEST_BYTES // 2
    request = of(extension)
    assert len(request) == MAX_REQUEST_BYTES
    return request


def rewritten(request):
    decoded = decode_request(request)
    assert isinstance(decoded, SignVoteRequest | SignProposalRequest)
    return encode_request(decoded)


@pytest.mark.parametrize("chain_id", [CHAIN, LONGEST_CHAIN_ID])
def test_longest_request_fits_in_a_forward_after_reencoding(chain_id):
    request = rewritten(longest_request(chain_id))
    assert MAX_REQUEST_BYTES < len(request) <= MAX_FORWARDED_BYTES
    forward = Forward(rpc=1, key_id=chain_id, target="node-1", hops=2, budget_ms=5000, request=request)
    assert decode(encode(forward)) == forward


async def test_longest_request_is_forwarded_without_error():
    """An error in `send` is fatal, so a node could otherwise crash a replica."""
    forward = Forward(1, CHAIN, "node-1", 1, 5000, rewritten(longest_request()))
    one, other = cluster()
    async with meshed(one, other):
        assert one.net.send("node-1", forward)
        await eventually(lambda: ("node-0", forward) in other.messages)
