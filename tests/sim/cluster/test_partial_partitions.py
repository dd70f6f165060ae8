"""Tests for partial partitions, in which a replica that can reach a majority must serve the node."""

import pytest

from cmkms.common.reports import RejectedBecause
from cmkms.replica.key.queries import waiting_for
from cmkms.signing.answers import Rejected
from tests.sim.cluster.cluster import Cluster
from tests.support.votes import NIL, prevote


@pytest.mark.parametrize("seed", [2, 3])
def test_only_replica_that_reaches_majority_becomes_leader(tmp_path, seed):
    """Its Raft log is empty. The voters that it needs have longer logs but cannot reach any other replica."""
    cluster = Cluster(tmp_path, size=5, seed=seed).up()
    back = "node-2"
    one = "node-0"
    other = "node-1"
    gone = ["node-3", "node-4"]
    cluster.kill(back)
    for height in range(20, 25):
        assert cluster.ask(prevote(height)).signed
    cluster.kill(*gone)
    cluster.links.block(cluster.links.ways(one, other))
    cluster.run(3)
    assert not cluster.leader
    cluster.start(back)
    assert cluster.ask(prevote(25), within=8.0).signed
    assert cluster.leader == back


def cut_off(cluster, replica, peers):
    for peer in peers:
        cluster.links.block(cluster.links.ways(replica, peer))


def assert_signs_and_reports_no_obstacle(cluster, replica):
    cluster.run(3)
    process = cluster.process(replica)
    cluster.sentries[0].connect(replica)
    asked = cluster.ask(prevote(20), within=0.2)
    assert asked.signed
    assert asked.of is process
    assert waiting_for(process.open_key) is None


# In these three tests, `isolated` reaches neither the leader nor a majority of working guards. That must not matter, as
# long as the leader has a majority.


def test_replica_without_a_guard_reports_can_sign_through_an_intermediary(tmp_path):
    cluster = Cluster(tmp_path, size=3).up()
    _intermediary, isolated = cluster.others
    cluster.disable(isolated)
    cut_off(cluster, isolated, [cluster.leader])
    assert_signs_and_reports_no_obstacle(cluster, isolated)


def test_replica_reports_can_sign_through_an_intermediary_that_reaches_a_majority(tmp_path):
    cluster = Cluster(tmp_path, size=5).up()
    _intermediary, isolated, *rest = cluster.others
    cut_off(cluster, isolated, [cluster.leader, *rest])
    assert_signs_and_reports_no_obstacle(cluster, isolated)


def test_replica_reports_can_sign_through_an_intermediary_that_reaches_only_the_leader(tmp_path):
    cluster = Cluster(tmp_path, size=5).up()
    intermediary, isolated, *rest = cluster.others
    cluster.disable(isolated)
    cut_off(cluster, isolated, [cluster.leader, *rest])
    cut_off(cluster, intermediary, rest)
    assert_signs_and_reports_no_obstacle(cluster, isolated)


@pytest.mark.parametrize("seed", [1, 2])
@pytest.mark.parametrize("lost", ["replica", "guard"])
def test_two_conflicting_nodes_both_get_responses_across_partition(tmp_path, seed, lost):
    """Only the former leader holds the first node's vote.

    If another guard accepted the second node's vote, neither could reach a majority.
    """
    cluster = Cluster(tmp_path, sentries=2, seed=seed).up()
    leader = cluster.leader
    (other, gone) = cluster.others
    for sentry, name in zip(cluster.sentries, (leader, other), strict=True):
        sentry.connect(name)
    if lost == "guard":
        cluster.disable(gone)
    else:
        cluster.kill(gone)
    cluster.run(0.5)
    link = [way for name in (other, gone) for way in cluster.links.ways(leader, name)]
    cluster.links.block(link)
    for_a_block = cluster.sentries[0].ask(prevote(11))
    cluster.run(0.05)
    for_none = cluster.sentries[1].ask(prevote(11, 0, NIL))
    cluster.run(2)
    cluster.links.unblock(link)
    assert cluster.run(5, until=lambda: None not in {for_a_block.answer, for_none.answer})
    assert for_a_block.signed
    assert isinstance(for_none.answer, Rejected)
    assert for_none.answer.because is RejectedBecause.CONFLICT


def test_replica_that_reaches_two_guards_becomes_leader(tmp_path):
    """Two replicas can each reach only their own guard, because the one between them has a disabled guard."""
    cluster = Cluster(tmp_path).up()
    leader = cluster.leader
    (between, other) = cluster.others
    cluster.sentries[0].connect(leader)
    cluster.disable(between)
    cluster.run(1)
    assert cluster.leader == leader
    cluster.links.block(cluster.links.ways(leader, other))
    cluster.run(0.1)
    assert cluster.ask(prevote(6), within=5).signed
    assert cluster.run(2, until=lambda: cluster.leader == between)
    cluster.run(2)
    for height in range(7, 17):
        assert cluster.ask(prevote(height)).took < 0.1
    assert cluster.leader == between


@pytest.mark.parametrize("lost", ["the third replica", "the leader"])
def test_refusal_reaches_node_through_replica_with_disabled_guard(tmp_path, lost):
    """The replica cannot reach a majority, so a later signature or one more guard must confirm the refusal."""
    cluster = Cluster(tmp_path).up()
    apart, third = cluster.others
    assert cluster.ask(prevote(20)).signed
    cluster.run(1)
    cluster.disable(apart)
    cluster.links.block(cluster.links.ways(apart, third if lost == "the third replica" else cluster.leader))
    cluster.run(3)
    cluster.sentries[0].connect(apart)
    asked = cluster.sentries[0].ask(prevote(19))
    assert cluster.run(0.5, until=lambda: asked.answer is not None)
    assert asked.answer.because is RejectedBecause.REGRESSION
