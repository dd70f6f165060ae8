"""A declined leadership transfer is logged once, with its reason, and a healthy cluster logs none."""

import pytest

from cmkms.core.errors import OperatorError
from cmkms.replica.peers.declined_transfers import MAX_BURST, Reason
from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.hosts import Log
from tests.sim.cluster.slowdowns import disk, relayed


@pytest.fixture
def declined(monkeypatch):
    """The replica, trigger, candidate and reason of each entry."""
    entries = []
    info = Log.info

    def record(log, event, **fields):
        if event == "declined a leadership transfer":
            entries.append((log.host.name, fields["trigger"], fields["to"], fields["reason"]))
        info(log, event, **fields)

    monkeypatch.setattr(Log, "info", record)
    return entries


@pytest.fixture
def cluster(tmp_path):
    return Cluster(tmp_path, sentries=2).up()


def vote_through(cluster, name):
    node = cluster.sentries[0]
    node.pace = 0.5
    node.connect(name)
    node.begin()
    assert cluster.run(2, until=lambda: cluster.leader == name)


def request_in_vain(cluster, to):
    with pytest.raises(OperatorError):
        cluster.process(cluster.leader).replica.hand_over(to)


def test_healthy_cluster_logs_nothing(declined, cluster):
    vote_through(cluster, cluster.others[0])
    cluster.run(25)
    assert declined == []


def test_healthy_cluster_behind_a_relay_logs_nothing(declined, tmp_path):
    _, node = relayed(tmp_path, 0.5)
    assert not node.missed(25)
    assert declined == []


def test_leader_logs_once_why_it_does_not_follow_the_node(declined, cluster):
    relieved = cluster.leader
    vote_through(cluster, relieved)
    cluster.process(relieved).replica.hand_over(None)
    cluster.run(15)
    assert declined == [(cluster.leader, "node", relieved, Reason.UNWILLING)]


def test_slow_leader_logs_once_why_it_does_not_give_way_again(declined, tmp_path):
    cluster, node = relayed(tmp_path, 0.5)
    slow = cluster.leader
    disk(cluster, slow, 0.1)
    node.missed(5)
    cluster.process(cluster.leader).replica.leadership.hand_over(slow)
    node.missed(15)
    assert [(name, reason) for name, trigger, _, reason in declined if trigger == "speed"] == [
        (slow, Reason.GAVE_WAY_RECENTLY)
    ]


def test_stopping_replica_logs_why_it_does_not_take_over(declined, cluster):
    stopping = cluster.others[0]
    cluster.process(stopping).replica.resign()
    cluster.process(cluster.leader).replica.hand_over(stopping)
    cluster.run(3)
    assert declined == [(stopping, "request", stopping, Reason.STOPPING)]


def test_each_change_of_reason_is_logged(declined, cluster):
    leader = cluster.leader
    for to in ("stranger", "stranger", leader, leader):
        request_in_vain(cluster, to)
    assert declined == [
        (leader, "request", "stranger", "stranger is not a connected replica"),
        (leader, "request", leader, f"{leader} is already the leader"),
    ]


def test_changing_reasons_are_rate_limited(declined, cluster):
    for number in range(5 * MAX_BURST):
        request_in_vain(cluster, f"stranger-{number}")
    assert len(declined) == MAX_BURST
