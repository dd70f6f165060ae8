"""A full disk does not prevent signing, and does not stop a change of members, which needs room."""

from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.operators import begin_change, change, renew_guard
from tests.support.votes import prevote


def signing(folder, size):
    """So many replicas and one signature. One replica has a new guard that is no member yet."""
    cluster = Cluster(folder, size).up()
    renew_guard(cluster, cluster.others[0])
    assert cluster.ask(prevote(100)).signed
    return cluster


def test_a_leader_with_a_full_disk_does_not_delay_a_change(tmp_path):
    """Its disk is full a moment before its guard closes. Four of five continue without it."""
    cluster = signing(tmp_path, 5)
    holder, driver = cluster.holder, cluster.others[1]
    guard = cluster.process(holder).chain.guard
    promise = guard.promise

    def fill_up(*asked):
        cluster.hosts[holder].disk.full = True
        return promise(*asked)

    guard.promise = fill_up
    begin_change(cluster, driver)
    cluster.run(1)
    assert cluster.ask(prevote(101)).took < 1


def test_a_change_does_not_start_without_room_on_the_disk(tmp_path):
    """One of three is lost, and one has no room. If the first guard closed, nothing could be signed any more."""
    cluster = signing(tmp_path, 3)
    full = cluster.holder
    cluster.hosts[full].disk.full = True
    begin_change(cluster, cluster.others[1])
    cluster.run(4)
    assert cluster.ask(prevote(101)).signed
    cluster.hosts[full].disk.full = False
    change(cluster, full)
    assert cluster.activated
