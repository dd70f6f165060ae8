"""Tests for membership changes with replicas that are offline, partitioned or removed."""

import pytest

from cmkms.problems.membership import ApprovalsMissing, ClocksDiffer
from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.operators import begin_change, change, lower, renew_guard
from tests.support.votes import prevote


@pytest.fixture
def five(tmp_path):
    """A five-replica cluster that has signed one vote."""
    cluster = Cluster(tmp_path, 5).up()
    assert cluster.ask(prevote(100)).signed
    return cluster


def counts(cluster, name):
    """Return True if all replicas agree on the roster and this replica's guard is active in it."""
    asked = {process.open_key.roster.id for process in cluster.running if process.open_key.roster is not None}
    return len(asked) == 1 and cluster.process(name).open_key.guards.report.is_active_under(*asked)


class TestOfflineReplica:
    @pytest.mark.parametrize("missed", [1, 3])
    def test_replica_that_missed_changes_joins_latest_roster(self, five, missed):
        """A report from the first peer alone is not enough to block a height."""
        self.miss(five, missed)
        five.start("node-4")
        assert five.run(5, until=lambda: counts(five, "node-4"))
        five.kill("node-2", "node-3")
        assert five.ask(prevote(201)).signed

    def test_late_member_completes_majority(self, five):
        self.miss(five, 2)
        five.kill("node-1", "node-2")
        five.start("node-4")
        assert five.ask(prevote(201)).signed

    @pytest.mark.parametrize("fault", ["disabled", "lost"])
    def test_replica_without_a_usable_guard_still_stores_the_roster(self, five, fault):
        host = five.hosts["node-4"]
        self.miss(five, 1)
        if fault == "lost":
            del host.disk.media[host.files.path]
        five.start(host.name)
        if fault == "disabled":
            host.process.open_key.guard.disable("the disk has failed")
        assert five.run(5, until=host.files.rosters_file.exists)

    def miss(self, five, changes):
        """Take node-4 offline while the others change the membership and sign."""
        five.kill("node-4", machine=True)
        five.run(2)
        for _ in range(changes):
            renew_guard(five, "node-3")
            change(five, "node-0")
        assert five.ask(prevote(200)).signed


@pytest.mark.parametrize("apart", [0, 1], ids=["at once", "one after the other"])
def test_two_guards_with_same_vote_both_keep_it(tmp_path, apart):
    """Both were partitioned while a host was replaced. The first one's report must not block the second's vote."""
    cluster = Cluster(tmp_path, 6).up()
    leader = cluster.leader
    node = cluster.sentries[0]
    new, other, replaced, *rest = cluster.others
    change(cluster, leader, *cluster.others_than(new))
    assert cluster.ask(prevote(100)).signed
    node.connect(leader)
    apart_from = {name: cluster.links.around(name) for name in (leader, other)}
    cluster.links.block(way for ways in apart_from.values() for way in ways)
    cluster.links.unblock(cluster.links.ways(leader, other))
    node.ask(prevote(101))
    cluster.run(0.1)
    node.give_up()
    assert cluster.run(5, until=lambda: cluster.leader not in {"", leader})
    renew_guard(cluster, new)
    change(cluster, rest[0], *cluster.others_than(replaced))
    cluster.links.unblock(apart_from[other])
    cluster.run(apart)
    cluster.heal()
    assert cluster.run(5, until=lambda: counts(cluster, leader) and counts(cluster, other))
    cluster.kill(*rest)
    assert cluster.ask(prevote(101)).signed


class TestRemovedReplica:
    @pytest.fixture
    def spare(self, five):
        """Remove the leader from the membership and return its name."""
        name = five.leader
        change(five, name, *five.others)
        return name

    def test_removed_replica_stores_the_roster(self, five, spare):
        assert five.hosts[spare].files.rosters_file.exists()

    def test_removed_replica_does_not_lead(self, five, spare):
        assert five.leader not in {"", spare}
        assert five.ask(prevote(200), within=1.0).signed

    def test_remaining_members_elect_leader_without_removed_replicas(self, five, spare):
        one, two, three, four = five.others_than(spare)
        change(five, one, one, two, three)
        five.kill(spare, two, four)
        assert five.ask(prevote(200), within=3.0).signed

    def test_removed_replica_can_be_added_again(self, five, spare):
        begin_change(five, five.leader)
        assert five.run(1.5, until=lambda: counts(five, spare))


def test_replica_that_missed_reset_catches_up(five):
    """All operators approved a testnet reset, but one replica crashed before its watermark was reset."""
    late = next(name for name in five.hosts if name != five.leader)
    lower(five)
    assert five.run(
        5, until=lambda: any(process.open_key.guards.report.roster_id.number == 2 for process in five.running)
    )
    five.kill(late, machine=True)
    assert five.run(5, until=lambda: all(process.open_key.roster.number == 2 for process in five.running))
    assert five.ask(prevote(1)).signed
    five.start(late)
    assert five.run(5, until=lambda: counts(five, late))
    assert five.ask(prevote(2)).signed


@pytest.mark.parametrize("days", [-400, 1.1])
def test_signing_continues_when_member_clocks_differ_by_days(tmp_path, days):
    """If the guards closed now, each would wait for the other until the approval had expired on both clocks."""
    cluster = Cluster(tmp_path).up()
    cluster.kill("node-2")
    wrong = cluster.hosts["node-1"]
    wrong.wall_jump = days * 24 * 3600
    begin_change(cluster, "node-0", "node-0", "node-1")
    cluster.run(10)
    assert cluster.ask(prevote(100)).signed
    roster_change = cluster.process("node-0").open_key.roster_change
    assert roster_change.waiting_for == ClocksDiffer("node-1", "node-0")
    wrong.wall_jump = 0.0
    assert cluster.run(10, until=lambda: all(process.open_key.roster.number > 1 for process in cluster.running))
    assert [member.id for member in cluster.process("node-1").open_key.roster.members] == ["node-0", "node-1"]
    assert cluster.ask(prevote(101)).signed


def test_withdrawn_change_no_longer_reports_missing_approvals(five):
    lower(five, "node-0")
    roster_change = five.process("node-0").open_key.roster_change
    assert (type(roster_change.waiting_for), roster_change.waiting_for.missing) == (ApprovalsMissing, 4)
    roster_change.withdraw_approval()
    assert roster_change.waiting_for is None
