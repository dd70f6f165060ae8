"""The relay adds a precommit's extension to a replica's response, as far as its node can read that."""

import pytest

from cmkms.privval.messages import PingRequest, decode_request, encode_ping_response, encode_request
from judge.protobuf import delimited
from tests.support.votes import KEY, precommit
from tests.unit.nodes.relay.responses import respond_to
from tests.unit.nodes.relay.running_relays import Relays
from tests.unit.nodes.vote_rpc import rpc


async def next_request(replica):
    request = decode_request(await replica.answer_bytes())
    is_ping = isinstance(request, PingRequest)
    await replica.write(delimited(encode_ping_response() if is_ping else respond_to(request, KEY)))
    return request


@pytest.mark.parametrize(
    ("version", "size", "echoed"),
    [
        pytest.param("0.38.27", 9_900, 9_900, id="fits an old node"),
        pytest.param("0.38.27", 10_100, 0, id="too large for an old node"),
        pytest.param("0.40.1", 200_000, 200_000, id="fits a new node"),
    ],
)
async def test_extension_is_echoed_according_to_the_version_of_the_node(tmp_path, version, size, echoed):
    request = precommit(extension=b"x" * size)
    with rpc(version=version) as url:
        async with Relays(tmp_path, url) as relays:
            replica = relays.replicas[0]
            relays.replicas[1].close()
            while not (await next_request(replica)).chain_state:  # The relay has yet to query its node.
                pass
            await relays.node.write(delimited(encode_request(request)))
            while await next_request(replica) != request:
                pass
            assert (await relays.node.answer()).vote.extension == b"x" * echoed
