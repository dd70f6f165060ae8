"""When the endpoints are asked for the voting power, and what their responses allow."""

import pytest

from cmkms.nodes.rpc.node_rpc import NodeRpc
from cmkms.nodes.rpc_observer import PowerReport, RpcObserver
from cmkms.replica.key.voting_power import RpcVotingPower
from cmkms.signing.node_arbiter import Need
from tests.support.sentry_rpc import HEIGHT, sentry
from tests.support.standalone_replica import CHAIN, KEY


class Endpoints:
    """Two endpoints, of which some have responded."""

    names = ("rpc 1", "rpc 2")

    def __init__(self, *results):
        self.powers = [PowerReport(*result) for result in results]
        self.queried = []

    def query_power(self, height):
        self.queried.append(height)


CASES = {
    "one response is enough": ([(10, False)], Need.RULED_OUT),
    "another height proves nothing": ([(9, False), (0, False)], Need.PENDING),
    "one has failed": ([(10, None)], Need.PENDING),
    "both have failed": ([(10, None), (10, None)], Need.POSSIBLE),
    "they disagree": ([(10, False), (10, True)], Need.POSSIBLE),
    "the key was last needed": ([(0, True)], Need.POSSIBLE),
}


@pytest.mark.parametrize(("results", "expected"), CASES.values(), ids=CASES)
def test_only_the_validator_set_of_the_same_height_allows_a_refusal(results, expected):
    rpc = Endpoints(*results)
    assert RpcVotingPower(rpc, lambda: 0.0).check_key_needed(10) is expected
    assert rpc.queried == ([10] if expected is Need.PENDING else [])


def test_key_may_be_needed_if_there_is_no_endpoint():
    rpc = Endpoints()
    rpc.names = ()
    assert RpcVotingPower(rpc, lambda: 0.0).check_key_needed(10) is Need.POSSIBLE


@pytest.mark.parametrize(("is_needed", "queries"), [(False, 2), (None, 24)])
def test_unknown_power_is_queried_more_often(is_needed, queries):
    rpc = Endpoints((0, is_needed))
    now = 0
    power = RpcVotingPower(rpc, lambda: now)
    while now < 120:
        power.refresh()
        now += 1
    assert rpc.queried == [0] * queries


@pytest.mark.parametrize(("chain", "others", "expected"), [(CHAIN, 2, True), (CHAIN, 3, False), ("other-1", 3, None)])
def test_key_is_needed_from_exactly_a_third_and_only_its_own_chain_can_tell(chain, others, expected):
    with sentry((), others=others) as url:
        assert RpcObserver(NodeRpc(url), chain, KEY.address).query_power(HEIGHT) == (HEIGHT, expected)
