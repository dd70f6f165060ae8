"""When the endpoints are asked for the voting power, what their responses allow, and how high the chain can be."""

from math import inf
from types import SimpleNamespace

import pytest

from cmkms.core.guard.observation import ChainObservation
from cmkms.monitoring.on_chain import OnChain
from cmkms.monitoring.times import rfc3339
from cmkms.nodes.rpc.node_rpc import NodeRpc
from cmkms.nodes.rpc_observer import PowerReport, RpcObserver
from cmkms.replica.key.chain_outlook import RpcChainOutlook
from cmkms.signing.node_arbiter import Need
from tests.support.node_rpc import HEIGHT, sentry
from tests.support.standalone_replica import CHAIN, KEY

NOW = 1_800_000_000


class Endpoints:
    """Two endpoints, of which some have responded."""

    names = ("rpc 1", "rpc 2")

    def __init__(self, *results):
        self.powers = [PowerReport(*result) for result in results]
        self.queried = []

    def query_power(self, height):
        self.queried.append(height)


def outlook_of(rpc, clock=lambda: 0.0, block_seconds=2.0):
    return RpcChainOutlook(rpc, SimpleNamespace(clock=clock, wall=lambda: NOW), lambda: block_seconds)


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
    assert outlook_of(rpc).check_key_needed(10) is expected
    assert rpc.queried == ([10] if expected is Need.PENDING else [])


def test_key_may_be_needed_if_there_is_no_endpoint():
    rpc = Endpoints()
    rpc.names = ()
    assert outlook_of(rpc).check_key_needed(10) is Need.POSSIBLE


@pytest.mark.parametrize(("is_needed", "queries"), [(False, 2), (None, 24)])
def test_unknown_power_is_queried_more_often(is_needed, queries):
    rpc = Endpoints((0, is_needed))
    now = 0
    outlook = outlook_of(rpc, lambda: now)
    while now < 120:
        outlook.refresh()
        now += 1
    assert rpc.queried == [0] * queries


@pytest.mark.parametrize(
    ("chain", "others", "expected"),
    [
        pytest.param(CHAIN, 2, True, id="a third"),
        pytest.param(CHAIN, 3, False, id="less than a third"),
        pytest.param("other-1", 3, None, id="another chain"),
    ],
)
def test_key_is_needed_from_exactly_a_third_and_only_its_own_chain_can_tell(chain, others, expected):
    with sentry((), others=others) as url:
        assert RpcObserver(NodeRpc(url), chain, KEY.address).query_power(HEIGHT) == PowerReport(HEIGHT, expected)


@pytest.mark.parametrize(
    ("needs_key", "is_only_validator", "expected"),
    [
        pytest.param(True, False, True, id="needed among others"),
        pytest.param(True, True, False, id="only validator"),
        pytest.param(False, False, False, id="not needed"),
    ],
)
def test_relay_shows_whether_the_key_is_needed_among_other_validators(needs_key, is_only_validator, expected):
    outlook = RpcChainOutlook(SimpleNamespace(powers=()), SimpleNamespace(clock=None, wall=None), lambda: 1.0)
    shown = ChainObservation(CHAIN, height=9, newest=8, needs_key=needs_key, is_only_validator=is_only_validator)
    outlook.observe_relay("relay", shown, 8)
    assert outlook.is_needed_among_others is expected


def block(height, age, **fields):
    return OnChain(height, block_time=rfc3339(NOW - age), **fields)


HEIGHTS = {
    "a new block": ([block(100, 0)], 100),
    "the chain may have run twice as fast since": ([block(100, 30)], 130),
    "this host's clock is behind": ([block(100, -30)], 100),
    "the highest endpoint counts": ([block(100, 0), block(500, 0)], 500),
    "one is still on the old chain": ([block(100, 0), block(200_000, 9000, trouble="old", is_behind=True)], 100),
    "no block yet": ([OnChain()], inf),
    "no response": ([OnChain(trouble="refused")], inf),
}


@pytest.mark.parametrize(("reports", "expected"), HEIGHTS.values(), ids=HEIGHTS)
def test_only_a_recent_block_limits_the_height_of_the_chain(reports, expected):
    rpc = SimpleNamespace(reports=dict(enumerate(reports)))
    assert outlook_of(rpc).highest_plausible_height() == expected


def test_blocks_that_take_no_time_set_no_limit():
    rpc = SimpleNamespace(reports={"rpc": block(100, 1)})
    assert outlook_of(rpc, block_seconds=0.0).highest_plausible_height() == inf


def show(outlook, height, age=0, voted=1000, node="rpc 1", **more):
    outlook.observe_endpoint(node, OnChain(height, block_time=rfc3339(NOW - age), **more), voted)
    return outlook


@pytest.mark.parametrize(
    ("age", "block_seconds", "ceiling"),
    [
        pytest.param(0, 2.0, 1100, id="new block"),
        pytest.param(10, 2.0, 1300, id="old block"),
        pytest.param(-10, 2.0, 1300, id="block from the future"),
        pytest.param(10, 0.02, 2100, id="old block of a fast chain"),
    ],
)
def test_ceiling_rises_with_the_age_of_the_block(age, block_seconds, ceiling):
    outlook = show(outlook_of(Endpoints(), block_seconds=block_seconds), 1000, age)
    assert [outlook.is_above_ceiling(height) for height in (ceiling, ceiling + 1)] == [False, True]


@pytest.mark.parametrize(
    "block",
    [
        pytest.param({"height": 1000, "age": 121}, id="old"),
        pytest.param({"height": 1000, "age": -121}, id="our clock is behind"),
        pytest.param({"height": 1000, "trouble": "it is catching up"}, id="syncing"),
        pytest.param({"height": 899}, id="a younger network"),
        pytest.param({"height": 0, "voted": 0}, id="before the launch"),
    ],
)
def test_unreliable_block_sets_no_ceiling(block):
    assert not show(outlook_of(Endpoints()), **block).is_above_ceiling(5_000_000)


def test_highest_endpoint_sets_the_ceiling_until_it_is_removed():
    outlook = show(outlook_of(Endpoints()), height=1000)
    show(outlook, height=9000, node="rpc 2")
    assert not outlook.is_above_ceiling(9000)
    outlook.forget("rpc 2")
    assert outlook.is_above_ceiling(9000)


@pytest.mark.parametrize(("height", "has_ceiling"), [(1001, True), (500, False)])
def test_endpoint_that_keeps_advancing_counts_however_high_the_watermark_has_crept(height, has_ceiling):
    outlook = show(outlook_of(Endpoints()), height=1000)
    show(outlook, height, voted=2000)
    assert outlook.is_above_ceiling(2001) is has_ceiling


@pytest.mark.parametrize(("has_sentry", "is_above"), [(False, False), (True, True)])
def test_relay_sets_the_ceiling_only_if_no_endpoint_does(has_sentry, is_above):
    outlook = outlook_of(Endpoints())
    outlook.observe_relay("relay", ChainObservation(CHAIN, height=9001, newest=9000, newest_at=NOW), 1000)
    if has_sentry:
        show(outlook, 1000)
    assert [outlook.is_above_ceiling(height) for height in (9001, 9101)] == [is_above, True]
