"""Tests for the token buckets behind every rate limit."""

from cmkms.common.allowance import Allowance


def taken(allowance, requester, now):
    return sum(allowance.take(requester, now) for _ in range(100))


def test_burst_is_followed_by_steady_rate():
    allowance = Allowance(burst=8, per_second=2)
    assert [taken(allowance, "a", now) for now in (10.0, 10.25, 10.5, 12.5)] == [8, 0, 1, 4]


def test_idle_time_restores_at_most_one_burst():
    allowance = Allowance(burst=8, per_second=2)
    assert [taken(allowance, "a", now) for now in (10.0, 10_000.0)] == [8, 8]


def test_requester_cannot_spend_tokens_of_another():
    allowance = Allowance(burst=8, per_second=2)
    assert [taken(allowance, requester, 10.0) for requester in "aba"] == [8, 8, 0]


def test_crowd_of_requesters_does_not_refill_an_empty_bucket():
    allowance = Allowance(burst=8, per_second=2)
    assert taken(allowance, "a", 10.0) == 8
    assert all(allowance.take(other, 10.0) for other in range(20_000))
    assert taken(allowance, "a", 10.0) == 0


def test_clock_that_steps_back_neither_grants_tokens_nor_delays_the_refill():
    allowance = Allowance(burst=8, per_second=2)
    assert [taken(allowance, "a", now) for now in (1000.0, 10.0, 11.0)] == [8, 0, 2]


def test_overspending_leaves_no_debt():
    allowance = Allowance(burst=8, per_second=2)
    allowance.spend("a", 10.0, tokens=100)
    assert [taken(allowance, "a", now) for now in (10.0, 11.0)] == [0, 2]


def test_refilled_buckets_are_forgotten():
    allowance = Allowance(burst=8, per_second=2)
    for second in range(1000):
        assert allowance.take(second, float(second))
    assert len(allowance._buckets) == 1
