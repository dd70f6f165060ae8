"""A commit's date, which proves that its round had no quorum any earlier."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cmkms.monitoring.times import rfc3339
from cmkms.nodes.rpc.commit_dates import CommitDates
from cmkms.nodes.rpc.endpoint import RpcError
from cmkms.nodes.rpc.node_rpc import NodeRpc
from cmkms.nodes.rpc.power_cache import PowerCache
from cmkms.nodes.rpc.replies import Commit, CommitSignature, Header, SignedHeader
from cmkms.nodes.rpc_observer import RpcObserver
from tests.support.fake_rpc import NodeState, commit_entry, serve
from tests.unit.nodes.vote_rpc import OURS, blocks_in

START = 1_700_000_000
HOUR = 3600


class Node:
    """Serves one validator set, or fails if there is none."""

    def __init__(self, powers):
        self.powers = powers
        self.asked = []

    def all_powers(self, height):
        self.asked.append(height)
        if self.powers is None:
            raise RpcError("forbidden")
        return {f"{number:040X}": power for number, power in enumerate(self.powers)}


def signed(times, height=9, set_hash=""):
    """Return a commit whose validators signed this many seconds after `START`, or were absent."""
    signatures = [
        CommitSignature(1) if time is None else CommitSignature(2, f"{number:040X}", rfc3339(START + time))
        for number, time in enumerate(times)
    ]
    return SignedHeader(Commit(signatures, height), Header(set_hash))


@pytest.mark.parametrize(
    ("powers", "times", "expected"),
    [
        pytest.param([1, 1, 1, 1], [0, 1, HOUR, HOUR], 1, id="half of the clocks are ahead"),
        pytest.param([90, 1, 1, 1, 1], [1, HOUR, HOUR, HOUR, HOUR], 1, id="most clocks are ahead, with little power"),
        pytest.param([1, 1, 1, 90], [-HOUR, -HOUR, -HOUR, 1], 1, id="most clocks are behind, with little power"),
        pytest.param([1, 1, 1, 90], [0, 1, 2, None], 1, id="an absent validator has no weight"),
        pytest.param([1, 1], [0, HOUR, HOUR], 0, id="a signer is not in the set"),
        pytest.param([1, 1], [HOUR, HOUR, 0], 0, id="the earliest signer is not in the set"),
        pytest.param(None, [HOUR, 0, HOUR], 0, id="the set is unavailable"),
    ],
)
def test_date_is_the_weighted_median_or_else_the_earliest_time(powers, times, expected):
    assert CommitDates(PowerCache(Node(powers))).read(signed(times)) == START + expected


def test_signature_without_an_address_has_an_unknown_power():
    header = signed([HOUR])
    header.commit.signatures.append(CommitSignature(block_id_flag=2, validator_address=None, timestamp=rfc3339(START)))
    assert CommitDates(PowerCache(Node([1]))).read(header) == START


@given(st.lists(st.tuples(st.integers(1, 100), st.integers(0, HOUR)), min_size=1, max_size=12))
def test_date_is_a_signers_time_that_less_than_half_of_the_power_precedes(votes):
    powers, times = zip(*votes, strict=True)
    dates = CommitDates(PowerCache(Node(powers)))
    estimate = dates.estimate(signed(times)) - START
    date = dates.read(signed(times)) - START
    assert estimate <= date
    assert date in times
    before, up_to = (sum(power for power, time in votes if time < limit) for limit in (date, date + 1))
    assert 2 * before < sum(powers) <= 2 * up_to


def test_each_validator_set_is_requested_once_and_at_its_own_height():
    dates = CommitDates(PowerCache(node := Node([1])))
    for height, set_hash in [(1, "A"), (2, "A"), (3, "B"), (4, ""), (4, ""), (5, "")]:
        dates.read(signed([0], height, set_hash))
    assert node.asked == [1, 3, 4, 5]


@pytest.mark.parametrize("watches", [True, False], ids=["watching the tip", "during a vote"])
def test_observer_reports_the_weighted_date_and_the_round(watches):
    powers = {"A": 1, "B": 9, "C": 1, "D": 1}
    times = {"A": 0, "B": 5, "C": HOUR, "D": HOUR}
    commit = {"round": 2, "signatures": [commit_entry(name, rfc3339(START + times[name])) for name in powers]}
    with serve(lambda: NodeState(height=9, powers_at=lambda _: powers, commit_at=lambda _: commit)) as url:
        observer = RpcObserver(NodeRpc(url), "c-1", OURS)
        shown = blocks_in(observer.show_tip() if watches else observer.show(10))
    assert {one.commit_round for one in shown} == {2}
    assert shown[-1].made == max(one.made for one in shown) == START + 5
