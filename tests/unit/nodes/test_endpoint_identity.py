"""What the RPC observer reports while it does not know yet whose node an endpoint is, or whether the key is needed."""

import pytest

from cmkms.nodes.rpc.node_rpc import NodeRpc
from cmkms.nodes.rpc_observer import RpcObserver
from tests.unit.nodes.vote_rpc import OURS, blocks_in, rpc


@pytest.mark.parametrize(
    ("node", "during", "after"),
    [
        pytest.param({"own": True, "shows": False}, True, True, id="own node"),
        pytest.param({}, True, False, id="sentry"),
        pytest.param({"own": True, "network": "c-2"}, False, False, id="other chain"),
    ],
)
def test_endpoint_is_being_identified_from_its_first_reply_until_a_sentry_has_been_queried(node, during, after):
    with rpc(**node) as url:
        observer = RpcObserver(NodeRpc(url), "c-1", OURS)
        assert not observer.is_identifying
        query = observer.show(100)
        next(query)
        assert observer.is_identifying is during
        list(query)
        assert observer.is_identifying is after


def test_endpoint_that_fails_is_no_longer_being_identified():
    with rpc(own=True, shows=False) as url:
        observer = RpcObserver(NodeRpc(url), "c-1", OURS)
        query = observer.show(100)
        next(query)
    list(query)
    assert not observer.is_identifying


def test_voting_power_is_provisional_until_it_has_been_read_for_the_tip():
    with rpc() as url:
        observer = RpcObserver(NodeRpc(url), "c-1", OURS)
        assert [shown.is_provisional for shown in observer.show_tip()] == [True]
        first, *_, last = blocks_in(observer.show(100))
        assert (first.is_provisional, last.is_provisional) == (True, False)
