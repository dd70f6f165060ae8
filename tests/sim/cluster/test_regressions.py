"""Regression tests for bugs found by simulation seeds and by real processes.

Each test spells out the steps that triggered the bug, because any change to the simulator changes what a seed does.
"""

import pytest

from cmkms.cluster.leadership import Leadership
from cmkms.core.guard.status import GuardPhase
from cmkms.replica.key.open_key import OpenKey
from cmkms.signing.answers import Rejected
from tests.sim.campaign import disk_faults
from tests.sim.campaign.world import World
from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.operators import change
from tests.support.votes import CHAIN, prevote


def test_guard_survives_losing_unsynced_activation_marker(tmp_path):
    """A process is killed before its marker is durable, and its successor activates from the cached copy.

    If a power failure then removes the marker, the guard must remain usable.
    """
    cluster = dies_with_an_unsynced_marker(tmp_path)
    cluster.start("node-1")
    assert cluster.run(3.0, until=lambda: cluster.activated)
    cluster.cut_power("node-1")
    cluster.start("node-1")
    assert cluster.process("node-1").open_key.guard.phase is GuardPhase.ARMED


def dies_with_an_unsynced_marker(folder):
    for operation in range(1, 40):
        home = folder / str(operation)
        home.mkdir()
        cluster = Cluster(home)
        host = cluster.hosts["node-1"]
        host.disk.kill_at = operation
        cluster.start()
        cluster.run(1.0, until=lambda host=host: host.process is None)
        if host.process is None and host.disk.is_unsynced(host.home.activation_marker(CHAIN)):
            return cluster
    raise LookupError("no activation dies there")


def test_lagging_node_is_refused_even_if_one_guard_accepted_its_vote(tmp_path):
    """A second guard is already past the vote, and the third is disabled.

    When the first guard moves on too, it must be queried again. Otherwise the node gets neither a signature nor a
    refusal.
    """
    cluster = Cluster(tmp_path, sentries=2).up()
    laggard, _ = cluster.sentries
    past = cluster.leader
    cluster.isolate(past)
    laggard.connect(past)
    laggard.ask(prevote(1, 1))
    cluster.run(0.1)
    laggard.give_up()
    cluster.run(2.0)
    cluster.disable(*{*cluster.hosts} - {past, cluster.leader})
    cluster.links.unblock(tuple(cluster.links.cut))
    cluster.run(1.0)
    for sentry in cluster.sentries:
        sentry.connect(cluster.leader)
    asked = laggard.ask(prevote(1, 0))
    cluster.run(0.05)
    assert asked.answer is None
    assert cluster.ask(prevote(1, 2), sentry=1).signed
    assert cluster.run(1.0, until=lambda: asked.answer is not None)
    assert isinstance(asked.answer, Rejected)


def test_chain_activated_during_lease_lapse_can_sign(tmp_path, monkeypatch):
    """No event reports this case, so all three replicas could wait forever."""
    whole = Leadership.leads
    activated = OpenKey._apply_roster
    lapsed = []

    def be_activated(*args):
        lapsed.append(True)
        try:
            activated(*args)
        finally:
            lapsed.clear()

    monkeypatch.setattr(Leadership, "leads", property(lambda leadership: not lapsed and whole.fget(leadership)))
    monkeypatch.setattr(OpenKey, "_apply_roster", be_activated)
    cluster = Cluster(tmp_path)
    cluster.start()
    cluster.run(3.0)
    assert cluster.ask(prevote(1), within=2.0).signed


@pytest.mark.parametrize("goes", [Cluster.leave, Cluster.kill], ids=["in good order", "by kill -9"])
@pytest.mark.parametrize("seed", range(1, 4))
def test_leader_stays_if_no_replica_reaches_two_guards(tmp_path, seed, goes):
    """One guard is disabled and another replica is offline. Stale reports must not make leadership flap."""
    cluster = Cluster(tmp_path, seed=seed).up()
    without, gone = cluster.others
    cluster.disable(without)
    cluster.run(0.5 + seed * 0.013)
    before = leases(cluster)
    goes(cluster, gone)
    cluster.run(2.0)
    assert leases(cluster) == before


def leases(cluster):
    return sum(line == "this replica is the leader" for _, _, line in cluster.lines)


def test_membership_can_change_again_after_leader_was_removed(tmp_path):
    """The three remaining replicas must not wait for the removed leader during the next change."""
    cluster = Cluster(tmp_path, 5, seed=3).up()
    leader = cluster.leader
    (driver, *others) = cluster.others
    change(cluster, driver, driver, *others[:2])
    assert cluster.leader != leader
    change(cluster, driver, driver)
    assert cluster.ask(prevote(1000), within=2.0).signed
    assert [member.id for member in cluster.process(driver).open_key.roster.members] == [driver]


def test_guard_restored_to_earlier_roster_is_refused(tmp_path):
    cluster = Cluster(tmp_path, 5).up()
    assert cluster.ask(prevote(10)).signed
    name, *others = sorted(cluster.hosts)[:3]
    image = cluster.image(name)
    change(cluster, others[0], name, *others)
    cluster.kill(name)
    cluster.roll_back(name, image)
    cluster.start(name)
    cluster.run(disk_faults.FOUND_SECONDS)
    disk_faults.must_be_found(World(cluster), name)
    assert cluster.process(name).open_key.guard.phase is GuardPhase.REFUSED
