"""Check that a full disk does not stop signing, even during a membership change that needs disk space."""

from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.operators import begin_change, change, renew_guard
from tests.support.votes import prevote


def signing(folder, size):
    """Return a cluster that has signed one vote, in which one replica's new guard is not a member yet."""
    cluster = Cluster(folder, size).up()
    renew_guard(cluster, cluster.others[0])
    assert cluster.ask(prevote(100)).signed
    return cluster


def test_leader_with_full_disk_does_not_delay_change(tmp_path):
    """The leader's disk fills up just before its guard closes, and the other four continue without it."""
    cluster = signing(tmp_path, 5)
    leader = cluster.leader
    driver = cluster.others[1]
    guard = cluster.process(leader).open_key.guard
    promise = guard.promise

    def fill_up(*asked):
        cluster.hosts[leader].disk.full = True
        return promise(*asked)

    guard.promise = fill_up
    begin_change(cluster, driver)
    cluster.run(1)
    assert cluster.ask(prevote(101)).took < 1


def test_change_does_not_start_without_disk_space(tmp_path):
    """One of three guards is lost and another has a full disk, so closing the third would halt signing."""
    cluster = signing(tmp_path, 3)
    full = cluster.leader
    cluster.hosts[full].disk.full = True
    begin_change(cluster, cluster.others[1])
    cluster.run(4)
    assert cluster.ask(prevote(101)).signed
    cluster.hosts[full].disk.full = False
    change(cluster, full)
    assert cluster.activated
