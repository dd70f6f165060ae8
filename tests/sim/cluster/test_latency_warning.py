"""Tests for the warning that peer latency is too high for `default_ttl`, as measured by the leader."""

import pytest

from tests.sim.cluster.cluster import Cluster


@pytest.mark.parametrize(("way", "is_too_far"), [((0.03, 0.04), False), ((0.07, 0.08), True)])
def test_all_replicas_report_latency_too_high_for_400_ms_lease(tmp_path, way, is_too_far):
    cluster = Cluster(tmp_path).up()
    ways = [way for pair in cluster.links.all_pairs() for way in cluster.links.ways(*pair)]
    cluster.links.slow.update(dict.fromkeys(ways, way))
    cluster.run(10)
    reported = [process.replica.too_far for process in cluster.running]
    assert [0.14 <= seconds <= 0.17 for seconds in reported] == [is_too_far] * 3, reported
    cluster.links.slow.clear()
    cluster.run(5)
    assert [process.replica.too_far for process in cluster.running] == [0.0] * 3
