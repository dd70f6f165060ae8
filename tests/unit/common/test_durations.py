"""The summaries of recent durations: how soon a slowdown counts, and how long it is remembered."""

from math import inf

import pytest

from cmkms.common.durations import Durations


def recorded(*seconds):
    durations = Durations()
    for each in seconds:
        durations.record(each)
    return durations


def test_unknown_duration_is_neither_slow_nor_fast():
    assert (recorded().low, recorded().high) == (0, inf)


@pytest.mark.parametrize(("seconds", "count"), [(0.03, 8), (0.125, 4), (0.24, 3), (0.25, 2), (60.0, 2)])
def test_worse_slowdown_counts_sooner_but_never_after_one_operation(seconds, count):
    prompt = [0.001] * 10
    assert recorded(*prompt, *[seconds] * (count - 1)).low == 0.001
    assert recorded(*prompt, *[seconds] * count).low == seconds


def test_outlier_is_remembered_for_three_operations():
    assert recorded(3.0, 0.001, 0.001).high == 3.0
    assert recorded(3.0, 0.001, 0.001, 0.001).high == 0.001
