"""Tests for a leader on a slow network, whose heartbeats prevent an election but cannot renew its lease."""

import pytest

from tests.sim.campaign.liveness import BUDGET_SECONDS
from tests.sim.cluster.cluster import Cluster
from tests.support.votes import precommit

SLOW = [(0.25, 0.3), (0.9, 1.0)]
"""Extra one-way latency in seconds, enough for a 400 ms lease to always expire."""
HEIGHTS = 40


def _slowed(folder, slow):
    cluster = Cluster(folder).up()
    leader = cluster.leader
    cluster.links.slow.update(dict.fromkeys(cluster.links.around(leader), slow))
    cluster.lines.clear()
    return cluster, leader


def _leases(cluster):
    return sum("this replica is the leader" in line for _, _, line in cluster.lines)


@pytest.mark.parametrize("slow", SLOW)
def test_slow_leader_is_replaced(tmp_path, slow):
    cluster, leader = _slowed(tmp_path, slow)
    cluster.sentries[0].unreachable.add(leader)
    for height in range(1, HEIGHTS):
        assert cluster.ask(precommit(height), within=BUDGET_SECONDS if height == 1 else 0.1).signed
        cluster.run(0.5)
    assert _leases(cluster) <= 3  # one lease may be won by chance, when some replies arrive in time


def test_leadership_is_stable_when_all_links_are_slow(tmp_path):
    cluster, _ = _slowed(tmp_path, SLOW[0])
    ways = [way for pair in cluster.links.all_pairs() for way in cluster.links.ways(*pair)]
    cluster.links.slow.update(dict.fromkeys(ways, SLOW[0]))
    before = cluster.process("node-0").replica.leadership.term
    cluster.run(50)
    assert cluster.process("node-0").replica.leadership.term <= before + 9
