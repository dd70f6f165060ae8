"""Tests for membership and threshold changes with key shares, which must barely delay signing."""

import pytest

from cmkms.signing.shares.store import KeyMarker, write_key_marker
from tests.sim.cluster import operators
from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.control import operate
from tests.sim.cluster.machines import Machines
from tests.sim.cluster.shares import split_among
from tests.support.votes import CHAIN, KEY, prevote

LONGEST_SECONDS = 0.5


def command(cluster, name, do, **more):
    return operate(cluster.process(name).replica, {"do": do, "chain": CHAIN, **more})


class SharingMachines(Machines):
    """Five hosts, of which only the first three initially hold key shares."""

    height = 200
    kept_old_shares = False

    def __init__(self, folder, seed, monkeypatch):
        super().__init__(folder, seed, monkeypatch)
        first = self.names[:3]
        split_among({name: self.hosts[name].home for name in first}, 2)
        for host in self.hosts.values():
            write_key_marker(host.home, CHAIN, KeyMarker(KEY.pub_key))
        self.found(tuple(first))
        self.list_at(self.names, self.names)
        self.cluster.start(*self.names[3:])
        for name in first:
            self.cluster.kill(name)
            self.cluster.start(name)
            self.cluster.run(3.0)

    def ask(self):
        """Request the next vote and update the longest response time."""
        self.height += 1
        before = self.cluster.events.now
        assert self.cluster.ask(prevote(self.height)).signed
        self.longest = max(self.longest, self.cluster.events.now - before)
        self.cluster.run(0.02)

    def look_for_old_shares(self):
        """Check that the old 2-of-3 shares are unusable once the roster requires four of five."""
        for process in self.cluster.running:
            epochs = process.open_key.sharing._store.epochs
            if process.open_key.roster.needed == 4 and any(epoch.threshold == 2 for epoch in epochs):
                self.kept_old_shares = True
                assert all(
                    process.open_key.sharing.get(epoch.number) is None for epoch in epochs if epoch.threshold == 2
                )

    def move(self, several, members):
        """Run `cmkms cluster change --member ...` on several replicas, and keep signing until after it completes."""
        self.longest = 0.0
        for name in several:
            assert self.change(name, members)["ok"]
        for _ in range(400):
            self.ask()
            self.look_for_old_shares()
            if command(self.cluster, members[0], "progress")["members"] == members:
                break
        for _ in range(40):
            self.ask()
        for name in members:
            key = self.cluster.process(name).open_key
            assert [*key.sharing.current.holders] == members
            assert key.guards.report.is_active_under(key.roster.id)


@pytest.mark.slow
def test_growing_and_shrinking_barely_delay_signing(tmp_path, monkeypatch):
    machines = SharingMachines(tmp_path, 1, monkeypatch)
    plan = command(machines.cluster, "node-0", "plan", members=machines.names)
    assert (plan["new"], plan["away"], plan["together"]) == (machines.names[3:], [], 4)
    machines.move(machines.names[:3], machines.names)
    assert machines.longest < LONGEST_SECONDS
    assert machines.kept_old_shares
    leader = machines.cluster.leader
    staying = [name for name in machines.names if name != leader][:3]
    machines.move([*staying, leader], staying)
    assert machines.longest < LONGEST_SECONDS


def test_threshold_change_needs_enough_approvals(tmp_path):
    cluster = Cluster(tmp_path, threshold=2).up()
    members = [*cluster.hosts]

    plan = command(cluster, "node-0", "plan", members=members, threshold=3)
    assert (plan["together"], plan["approvals"]) == (3, 3)
    assert not command(cluster, "node-0", "set threshold", threshold=3, why="")["ok"]
    for name in members[: plan["approvals"]]:
        assert cluster.process(name).open_key.roster.needed == 2
        assert command(cluster, name, "change", **{"from": plan["from"]}, members=members, threshold=3)["ok"]
    assert cluster.run(10.0, until=lambda: all(process.open_key.roster.needed == 3 for process in cluster.running))
    assert cluster.ask(prevote(1)).signed
    assert {process.open_key.sharing.current.threshold for process in cluster.running} == {3}
    assert {process.open_key.roster.number for process in cluster.running} == {2}
    assert command(cluster, "node-0", "progress")["left_behind"] == []
    assert (
        command(cluster, "node-0", "set threshold", threshold=3, why="a test says so")["why_threshold"]
        == "a test says so"
    )
    cluster.kill(cluster.others[0])
    sentry = cluster.sentries[0].ask(prevote(2))
    assert not cluster.run(3.0, until=lambda: sentry.answer is not None)


def test_fallback_to_old_shares_does_not_change_fault_tolerance(tmp_path):
    """After the threshold is lowered from 3 of 3, the old shares remain usable until the next renewal."""
    cluster = Cluster(tmp_path, threshold=2).up()
    members = [*cluster.hosts]
    for process in cluster.running:
        process.open_key.sharing.renew_seconds = 0
    for roster, threshold in ((1, 3), (2, 2)):
        for name in members:
            assert command(cluster, name, "change", **{"from": roster}, members=members, threshold=threshold)["ok"]
        cluster.run(10.0)
        assert {process.open_key.roster.needed for process in cluster.running} == {threshold}
    key = cluster.process("node-0").open_key

    key.sharing.doubt(key.sharing.current.number)

    assert key.sharing.for_signing.threshold == 3
    assert key.availability.needed == 2


def test_restart_before_new_roster_is_chosen_keeps_threshold(tmp_path):
    """All replicas crash after the new shares are dealt but before the roster that uses them is chosen."""
    cluster = Cluster(tmp_path, threshold=2).up()
    members = [*cluster.hosts]

    def have_new_shares():
        return all(process.open_key.sharing.dealt_to(tuple(members), 3) for process in cluster.running)

    for name in members:
        assert command(cluster, name, "change", **{"from": 1}, members=members, threshold=3)["ok"]
    assert cluster.run(10.0, until=have_new_shares)
    cluster.kill(*members)
    cluster.start()
    for height in range(1, 20):
        assert cluster.ask(prevote(height)).signed
        cluster.run(0.5)
    assert {(process.open_key.roster.number, process.open_key.roster.needed) for process in cluster.running} == {(1, 2)}
    assert {process.open_key.sharing.current.threshold for process in cluster.running} == {2}
    cluster.kill(cluster.others[0])
    assert cluster.ask(prevote(20), within=3.0).signed


def test_key_split_after_membership_change_needs_multiple_approvals(tmp_path):
    cluster = Cluster(tmp_path).up()
    members = [*cluster.hosts]
    operators.renew_guard(cluster, "node-2")
    operators.change(cluster, "node-0")
    cluster.kill(*members)
    split_among({name: host.home for name, host in cluster.hosts.items()}, 2)
    cluster.start()
    assert cluster.ask(prevote(1)).signed
    for number, name in enumerate(members[:2], 2):
        assert {process.open_key.roster.number for process in cluster.running} == {2}
        assert operators.plan(cluster, name, *members[:2])["approvals"] == 2
        operators.change(cluster, name, *members[:2])
        assert cluster.ask(prevote(number)).signed
    assert [member.id for member in cluster.process("node-0").open_key.roster.members] == members[:2]
