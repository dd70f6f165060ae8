"""Tests for leader placement and transfer: the replica that serves the node becomes leader and stays leader."""

import pytest

from cmkms.keys.stores.deferred_key import PROBE_SECONDS
from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.control import operate
from tests.sim.cluster.operators import begin_change, change


@pytest.fixture
def cluster(tmp_path):
    return Cluster(tmp_path, sentries=2).up()


def serve_a_node(cluster, name, pace=0.3):
    node = cluster.sentries[0]
    node.pace = pace
    node.connect(name)
    node.begin()
    cluster.run(1.0)


def test_leadership_follows_node_within_one_second(cluster):
    node = cluster.sentries[0]
    node.pace = 0.3
    for _ in range(3):
        node.give_up()
        node.connect(cluster.others[0])
        node.begin()
        assert cluster.run(1.0, until=lambda: cluster.leader == node.connected)


def slow_down_a_followers_store(folder, seconds):
    """Return a cluster with key stores, and the host of a follower whose only request so far took this long."""
    cluster = Cluster(folder, sentries=2)
    for host in cluster.hosts.values():
        host.store_seconds = 0.005
    cluster.up()
    serve_a_node(cluster, cluster.leader)
    cluster.sentries[0].give_up()
    host = cluster.hosts[cluster.others[0]]
    cluster.kill(host.name)
    host.store_seconds = seconds
    cluster.start(host.name)
    assert cluster.run(5.0, until=lambda: bool(cluster.process(host.name).open_key.consensus_key.durations))
    return cluster, host


@pytest.mark.parametrize("seconds", [0.015, 0.024, 0.026, 0.1, 0.4, 0.9])
def test_one_slow_key_store_request_does_not_keep_leadership_from_the_node(tmp_path, seconds):
    cluster, host = slow_down_a_followers_store(tmp_path, seconds)
    host.store_seconds = 0.005
    serve_a_node(cluster, host.name)
    assert cluster.run(5.0, until=lambda: cluster.leader == host.name)


@pytest.mark.parametrize("jitter", [0.0, 0.1])
def test_key_store_that_stays_slow_gets_neither_the_leadership_nor_endless_probes(tmp_path, jitter):
    cluster, host = slow_down_a_followers_store(tmp_path, 0.2)

    def vary():
        host.store_seconds = 0.2 + cluster.random.uniform(0, jitter)
        cluster.events.later(0.1, vary)

    vary()
    serve_a_node(cluster, host.name, pace=2.0)
    cluster.run(8.0)
    requests = cluster.process(host.name).open_key.consensus_key.durations
    before = len(requests)
    assert not cluster.run(PROBE_SECONDS, until=lambda: cluster.leader == host.name)
    assert len(requests) <= before + 1 < requests.maxlen


def test_leadership_does_not_flap_between_two_nodes(cluster):
    for node, name in zip(cluster.sentries, cluster.others, strict=True):
        node.connect(name)
        node.pace = 0.3
        node.begin()
    cluster.run(1.5)
    leader = cluster.leader
    term = cluster.process(cluster.leader).replica.leadership.term
    assert leader in {node.connected for node in cluster.sentries}
    cluster.run(12.0)
    assert (cluster.leader, cluster.process(leader).replica.leadership.term) == (leader, term)


def test_leader_chosen_by_operator_stays_although_node_is_elsewhere(cluster):
    left = cluster.leader
    to = cluster.others[1]
    serve_a_node(cluster, left)
    assert hand_over(cluster, to, left) == f"{left} is already the leader"
    assert not hand_over(cluster, left, to)
    assert cluster.run(1.0, until=lambda: cluster.leader == to)
    cluster.run(12.0)
    assert cluster.leader == to
    cluster.kill(*cluster.others_than(left))
    cluster.start(cluster.others_than(left)[0])
    assert cluster.run(5.0, until=lambda: bool(cluster.leader))


@pytest.mark.parametrize("at", [0, 1])
def test_handover_can_be_requested_on_any_replica(cluster, at):
    left = cluster.leader
    here = cluster.others[0]
    to = cluster.others[at]
    serve_a_node(cluster, left)
    assert not hand_over(cluster, here, to)
    assert cluster.run(4.0, until=lambda: cluster.leader == to)
    cluster.run(12.0)
    assert cluster.leader == to


def test_another_replica_leads_immediately_if_handover_target_stops(cluster):
    """Otherwise each restart in a rolling upgrade would need an election, which stalls signing for half a second."""
    left = cluster.leader
    to = cluster.others[0]
    cluster.begin_to_leave(to)
    assert not hand_over(cluster, left, to)
    assert cluster.run(0.1, until=lambda: cluster.leader not in {"", to})


def test_stopping_replica_does_not_regain_leadership(cluster):
    """It would decline the transfer, and the node would have to wait for an election."""
    left = cluster.leader
    serve_a_node(cluster, left, pace=0.05)
    cluster.process(left).replica.resign()
    assert cluster.run(0.1, until=lambda: cluster.leader not in {"", left})
    leader = cluster.leader
    term = cluster.process(cluster.leader).replica.leadership.term
    cluster.run(2.0)
    assert (cluster.leader, cluster.process(leader).replica.leadership.term) == (leader, term)


def hand_over(cluster, name, to=""):
    """Run `cmkms cluster handover` on a replica and return the reason for any refusal."""
    return operate(cluster.process(name).replica, {"do": "hand over", "to": to}).get("why", "")


@pytest.mark.parametrize("seed", [2, 7])
def test_membership_change_never_produces_two_leaders(tmp_path, seed):
    """One of the three members has not heard from the leader for a while, and the two new members never have."""
    cluster = Cluster(tmp_path, 5, seed=seed).up()
    leader, third, cut_off = [cluster.leader, *cluster.others][:3]
    change(cluster, leader, leader, third, cut_off)
    leader = cluster.leader
    cut_off = next(name for name in (third, cut_off) if name != leader)
    cluster.links.block(cluster.links.ways(leader, cut_off))
    cluster.run(0.7)
    begin_change(cluster, leader)
    for _ in range(200):
        cluster.run(0.005)
        assert sum(process.holds for process in cluster.running) <= 1
