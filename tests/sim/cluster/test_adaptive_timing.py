"""Slow links and disks cost time, not votes, because the lease and the election timeouts follow the measured delays."""

from statistics import median

import pytest

from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.operators import begin_change, renew_guard
from tests.sim.cluster.slowdowns import disk, peer_links
from tests.support.votes import precommit, prevote


def vote(cluster, heights):
    """Get both votes signed at each height, and return how long each took."""
    took = []
    for height in heights:
        for request in (prevote(height), precommit(height)):
            asked = cluster.ask(request)
            assert asked.signed, asked
            took.append(asked.took)
        cluster.run(1)
    return took


def term(cluster):
    return max(process.replica.leadership.term for process in cluster.running)


def leases(cluster, names=()):
    return {cluster.process(name).replica.leadership.election.timing.lease for name in names or cluster.hosts}


def signing(folder, size=3, **options):
    """Return a cluster whose node is connected to the leader."""
    cluster = Cluster(folder, size, **options).up()
    cluster.sentries[0].connect(cluster.leader)
    vote(cluster, [1])
    return cluster


@pytest.mark.parametrize(("size", "threshold"), [(3, 0), (5, 0), (3, 2)])
@pytest.mark.parametrize("round_trip", [0.3, 0.6])
def test_sudden_latency_costs_one_round_trip_per_vote_and_no_election(tmp_path, round_trip, size, threshold):
    cluster = signing(tmp_path, size, threshold=threshold)
    before = term(cluster)
    cluster.links.slow_down(round_trip)
    took = vote(cluster, range(2, 8))
    assert max(took) < 4 * round_trip
    assert median(took) < round_trip + 0.015
    cluster.links.slow.clear()
    vote(cluster, range(8, 13))
    assert (term(cluster), leases(cluster)) == (before, {0.4})


def test_congestion_with_jitter_causes_no_repeated_elections(tmp_path):
    cluster = signing(tmp_path)
    before = term(cluster)
    cluster.links.slow.update({way: (0.0, 0.4) for name in cluster.hosts for way in cluster.links.around(name)})
    assert median(vote(cluster, range(2, 25))) < 0.8
    assert term(cluster) <= before + 1


@pytest.mark.parametrize("machine", [False, True], ids=["crash", "power failure"])
@pytest.mark.parametrize("round_trip", [0.15, 0.6, 0.95])
def test_distant_replicas_start_and_fail_over(tmp_path, round_trip, machine):
    cluster = Cluster(tmp_path)
    cluster.links.slow_down(round_trip)
    cluster.start()
    assert cluster.run(20, until=lambda: cluster.activated and cluster.leader)
    vote(cluster, range(1, 4))
    cluster.kill(cluster.leader, machine=machine)
    assert cluster.run(1 + (12 if machine else 7) * round_trip, until=lambda: cluster.leader)


@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("leads", [False, True], ids=["follower", "leader"])
def test_one_slow_replica_does_not_stretch_the_others(tmp_path, size, leads):
    cluster = signing(tmp_path, size)
    slow = cluster.leader if leads else cluster.others[0]
    cluster.links.slow_down(0.6, cluster.links.around(slow))
    assert not cluster.run(8, until=lambda: leases(cluster, cluster.others_than(slow)) != {0.4})
    assert cluster.process(slow).network.patience > 2


@pytest.mark.parametrize(
    ("slowdown", "severity", "has_recovered"), [(disk, 3.0, True), (disk, 0.5, False), (peer_links, 0.15, False)]
)
def test_one_slow_follower_does_not_wait_longer_for_a_hung_leader(tmp_path, slowdown, severity, has_recovered):
    cluster = signing(tmp_path)
    slow = cluster.others[0]
    slowdown(cluster, slow, severity)
    vote(cluster, [2])
    cluster.run(10)
    if has_recovered:
        disk(cluster, slow, 0.0)
    assert leases(cluster) == {0.4}
    cluster.stop(cluster.leader)
    assert cluster.run(0.75 + (1.0 if slowdown is peer_links else 0), until=lambda: cluster.leader)


@pytest.mark.parametrize(("size", "threshold", "distant"), [(3, 0, 1), (3, 2, 1), (5, 0, 1), (5, 0, 2)])
@pytest.mark.parametrize("round_trip", [0.1, 0.45])
def test_distant_leader_stays_if_its_node_would_be_as_far_from_any_other(
    tmp_path, round_trip, size, threshold, distant
):
    cluster = signing(tmp_path, size, threshold=threshold)
    slow = [cluster.leader, *cluster.others][:distant]
    before = term(cluster)
    cluster.links.slow_down(round_trip, [way for name in slow for way in cluster.links.around(name)])
    assert median(vote(cluster, range(2, 14))) < round_trip + 0.015
    assert term(cluster) == before


def test_leadership_goes_to_the_node_although_another_replica_is_nearer_to_a_majority(tmp_path):
    cluster = signing(tmp_path)
    (remote, third) = cluster.others
    central = cluster.leader
    cluster.links.slow_down(0.1, cluster.links.around(remote))
    cluster.links.slow_down(0.04, cluster.links.ways(central, third))
    cluster.sentries[0].give_up()
    cluster.sentries[0].connect(remote)
    vote(cluster, range(2, 6))
    before = term(cluster)
    assert max(vote(cluster, range(6, 45))) < 0.115
    assert (cluster.leader, term(cluster)) == (remote, before)


def test_one_slow_link_does_not_move_leadership(tmp_path):
    cluster = signing(tmp_path)
    before = term(cluster)
    cluster.links.slow_down(0.6, cluster.links.ways(cluster.leader, cluster.others[0]))
    assert max(vote(cluster, range(2, 12))) < 0.01
    assert term(cluster) == before


def test_distant_replica_completes_the_majority_when_the_near_one_fails(tmp_path):
    cluster = signing(tmp_path)
    (near, far) = cluster.others
    before = term(cluster)
    cluster.links.slow_down(0.6, cluster.links.around(far))
    vote(cluster, range(2, 6))
    cluster.kill(near, machine=True)
    assert median(vote(cluster, range(6, 10))) < 0.615
    assert term(cluster) == before


@pytest.mark.parametrize("restarted", [0, 1])
def test_returning_replica_is_not_presumed_to_be_near(tmp_path, restarted):
    cluster = signing(tmp_path)
    cluster.links.slow_down(0.6)
    vote(cluster, range(2, 6))
    name = cluster.others[restarted]
    before = term(cluster)
    cluster.leave(name)
    cluster.start(name)
    assert not cluster.run(8, until=lambda: min(leases(cluster, cluster.others_than(name))) < 2)
    assert term(cluster) == before


@pytest.mark.parametrize("delay", [0.0, 0.13, 0.26])
def test_leadership_follows_a_distant_node_between_two_blocks(tmp_path, delay):
    cluster = signing(tmp_path)
    cluster.links.slow_down(0.6)
    vote(cluster, range(2, 6))
    cluster.sentries[0].give_up()
    cluster.sentries[0].connect(follower := cluster.others[0])
    cluster.run(1 + delay)
    assert max(vote(cluster, [6])) < 2 * 0.6 + 0.015
    cluster.run(1)
    assert cluster.leader == follower
    assert max(vote(cluster, [7])) < 0.6 + 0.015


def test_lease_is_bounded_and_status_names_the_latency(tmp_path):
    cluster = signing(tmp_path)
    for round_trip, is_named in ((0.9, False), (1.6, True)):
        cluster.links.slow_down(round_trip)
        cluster.run(10)
        assert {bool(process.replica.latency_problem) for process in cluster.running} == {is_named}
    assert leases(cluster) == {4.0}


def test_leadership_does_not_wander_while_the_nodes_replica_has_a_slow_disk(tmp_path):
    cluster = signing(tmp_path)
    before = term(cluster)
    disk(cluster, cluster.leader, 0.3)
    vote(cluster, range(2, 40))
    assert term(cluster) <= before + 1


@pytest.mark.parametrize("seconds", [0.5, 0.8, 1.3])
@pytest.mark.parametrize("everywhere", [False, True], ids=["leader", "all"])
def test_slow_disks_do_not_move_leadership_back_and_forth(tmp_path, seconds, everywhere):
    cluster = signing(tmp_path)
    first = cluster.leader
    before = term(cluster)
    for name in cluster.hosts if everywhere else [first]:
        cluster.hosts[name].sync_seconds = seconds, seconds
    vote(cluster, range(2, 5))
    settled = term(cluster)
    vote(cluster, range(5, 20))
    assert term(cluster) == settled <= before + 4
    assert (cluster.leader == first) == everywhere
    for host in cluster.hosts.values():
        host.sync_seconds = 0.0, 0.0
    vote(cluster, range(20, 50))
    assert (cluster.leader, leases(cluster)) == (cluster.sentries[0].connected, {0.4})


@pytest.mark.parametrize("ttl", [0.05, 5.0])
def test_default_ttl_changes_one_replica_at_a_time(tmp_path, ttl):
    cluster = signing(tmp_path)
    heights = iter(range(2, 100))
    for name, host in cluster.hosts.items():
        host.ttl = ttl
        cluster.leave(name)
        cluster.start(name)
        cluster.run(1.2 * ttl + 1)
        for leader in cluster.hosts:
            cluster.sentries[0].give_up()
            cluster.sentries[0].connect(leader)
            vote(cluster, [next(heights), next(heights)])
            before = term(cluster)
            assert max(vote(cluster, [next(heights)])) < 0.01
            assert (cluster.leader, term(cluster)) == (leader, before)


@pytest.mark.parametrize(("round_trip", "ttls"), [(0.6, (0.4, 0.4, 0.4)), (0.0, (0.1, 0.4, 3.0))])
def test_membership_changes_in_one_ballot(tmp_path, round_trip, ttls):
    cluster = Cluster(tmp_path)
    for host, ttl in zip(cluster.hosts.values(), ttls, strict=True):
        host.ttl = ttl
    vote(cluster.up(), [1])
    renew_guard(cluster, "node-2")
    cluster.links.slow_down(round_trip)
    cluster.run(5)
    keys = [process.open_key for process in cluster.running]
    before = keys[0].roster.number
    begin_change(cluster, "node-0")
    assert cluster.run(15, until=lambda: any(key.guards.is_closed for key in keys))
    assert cluster.run(0.3 + 5 * round_trip, until=lambda: all(key.roster.number > before for key in keys))
