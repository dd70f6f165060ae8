"""A node's restarts are counted from the replicas' connections, and a replica's own restart is not one of them."""

import pytest

from cmkms.common.reports import NodeSeen
from cmkms.monitoring.node_restarts import RESTART_WINDOW_SECONDS, NodeRestarts


def count_after(seconds, *replicas):
    """Sample a node once a second. Each replica is a function from the time to its connection's age, or None."""
    restarts = NodeRestarts()
    for now in range(seconds):
        ages = [age_at(now) for age_at in replicas]
        views = [NodeSeen("c-1", "node", "away" if age is None else "served", age or 0) for age in ages]
        restarts.observe("node", views, now)
    return restarts.count("node", seconds)


def crashing(period, outage):
    return lambda now: None if now % period < outage else now % period - outage


@pytest.mark.parametrize(("period", "outage"), [(20, 0), (20, 1), (20, 10), (90, 2)])
def test_each_restart_counts_however_short_the_outage(period, outage):
    assert count_after(3 * period + outage + 1, *[crashing(period, outage)] * 3) == 3


def test_rolling_restart_of_the_replicas_does_not_count():
    def restarted_at(time):
        return lambda now: now + 600 if now < time else now - time

    assert count_after(60, *map(restarted_at, (10, 20, 30, 40, 50))) == 0


def test_restarts_are_forgotten():
    def recovering(now):
        return crashing(20, 1)(now) if now < 61 else now - 61

    assert (count_after(70, recovering), count_after(70 + int(RESTART_WINDOW_SECONDS), recovering)) == (3, 0)
