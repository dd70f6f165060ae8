"""Which memberships a relay considers outdated, given the replicas' reports."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cmkms.core.guard.roster_id import majority
from cmkms.nodes.relay.membership_rule import is_unchecked, newer_number
from cmkms.privval.memberships import KeyMembership


def membership(number, needed=1, chain_id="testnet-1", address=b"first key"):
    return KeyMembership(chain_id, address, number, needed)


def reports_of(numbers):
    """Return one report for each number. None stands for a replica that reports no membership."""
    return {bytes([at]): () if number is None else (membership(number),) for at, number in enumerate(numbers)}


@pytest.mark.parametrize(
    ("numbers", "newer"),
    [
        pytest.param([1], None, id="standalone"),
        pytest.param([1, 2], None, id="one of two is no majority"),
        pytest.param([1, 2, 2], 2, id="restored to standalone"),
        pytest.param([1, 2, 9], 2, id="the highest report is not believed alone"),
        pytest.param([1, 1, 2], None, id="two of three are restored"),
        pytest.param([1, 2, None], None, id="one has not reported"),
        pytest.param([2, 2, 2], None, id="up to date"),
        pytest.param([1, 1, 2, 2], None, id="two of four are no majority"),
        pytest.param([1, 1, 2, 3, 3], 2, id="two of five are restored"),
        pytest.param([1, 1, 1, 2, 2], None, id="three of five are restored"),
    ],
)
def test_first_replica_is_outdated_only_if_a_majority_of_the_list_is_ahead(numbers, newer):
    assert newer_number(membership(numbers[0]), reports_of(numbers), len(numbers)) == newer


def test_replicas_that_have_not_reported_count_toward_the_size_of_the_list():
    assert newer_number(membership(1), reports_of([1, 2, 2]), listed=5) is None


@pytest.mark.parametrize("other", [membership(5, address=b"second key"), membership(5, chain_id="testnet-2")])
def test_numbers_of_another_key_or_chain_are_not_compared(other):
    assert newer_number(membership(1), {b"a": (other,), b"b": (other,)}, listed=3) is None


@given(st.integers(2, 9), st.integers(1, 9), st.lists(st.integers(0, 2**64 - 1), max_size=16), st.data())
def test_one_liar_shuts_out_no_replica_that_is_up_to_date(listed, current, lies, data):
    honest = data.draw(st.lists(st.none() | st.integers(1, current), max_size=listed - 1))
    reports = reports_of(honest) | {b"liar": tuple(map(membership, lies))}
    own = membership(current, needed=majority(listed))
    assert newer_number(own, reports, listed) is None
    assert not is_unchecked(own, reports, listed, awaited=[bytes([at]) for at in range(listed)])


@pytest.mark.parametrize(
    ("needed", "listed", "reported", "awaited", "is_held"),
    [
        pytest.param(1, 3, [], 2, True, id="standalone, and two are awaited"),
        pytest.param(1, 3, [2], 1, True, id="standalone, one is ahead and one is awaited"),
        pytest.param(1, 3, [1], 1, False, id="standalone, and one agrees"),
        pytest.param(1, 3, [None], 1, False, id="standalone, and one has yet to join"),
        pytest.param(1, 3, [2], 0, False, id="standalone, and the wait is over"),
        pytest.param(1, 2, [], 1, False, id="standalone in a list of two"),
        pytest.param(2, 3, [], 2, False, id="three members"),
        pytest.param(2, 4, [], 3, False, id="three members and a former one"),
        pytest.param(2, 5, [], 4, True, id="three members in a list of five"),
        pytest.param(4, 5, [], 4, False, id="shares with a high threshold"),
    ],
)
def test_replica_waits_only_if_it_could_sign_without_a_majority_that_may_be_ahead(
    needed, listed, reported, awaited, is_held
):
    others = [b"awaited %d" % number for number in range(awaited)]
    assert is_unchecked(membership(1, needed), reports_of(reported), listed, others) == is_held
