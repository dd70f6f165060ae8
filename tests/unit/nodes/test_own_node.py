"""A guard does not wait for the validator's own node, so an endpoint counts as that node only on ample evidence."""

from contextlib import suppress

import pytest

from cmkms.nodes.backends import SAMPLES, Backends
from cmkms.nodes.rpc.endpoint import RpcError
from cmkms.nodes.rpc.node_rpc import NodeRpc
from tests.unit.nodes.vote_rpc import OTHERS, OURS, rpc

REPLIES = {
    "o": lambda body: body,
    "k": lambda body: body.replace(OURS, OTHERS[0]),
    "s": lambda body: body.replace(OURS, OTHERS[0]).replace("5e5e", "6f6f"),
    "-": lambda _body: "",
}
"""The validator's node, the same node with another key, a sentry, and an error."""
ENOUGH = "o" * SAMPLES
TOO_FEW = "o" * (SAMPLES - 1)


@pytest.mark.parametrize(
    ("replies", "is_own"),
    [
        pytest.param(ENOUGH, True, id="enough replies"),
        pytest.param(TOO_FEW, False, id="one too few"),
        pytest.param("o-" + TOO_FEW, False, id="an error restarts the count"),
        pytest.param("ok" + TOO_FEW, False, id="another key restarts the count"),
        pytest.param(ENOUGH + "-", True, id="a later error changes nothing"),
        pytest.param("s" + ENOUGH, False, id="a sentry that has stopped replying still counts"),
    ],
)
def test_endpoint_is_the_own_node_only_after_an_unbroken_run_of_its_replies(replies, is_own):
    turns = iter(replies)

    def reply(body):
        return REPLIES[next(turns)](body)

    with rpc(own=True, rewrite=reply) as url:
        backends = Backends(NodeRpc(url), {OURS})
        for _ in replies:
            with suppress(RpcError):
                backends.sample()
    assert backends.is_own_node is is_own
