"""Tests for replicas that return with knowledge of an outdated membership change."""

import pytest

from cmkms.core.guard.disk_operations import Disk
from cmkms.core.membership.signed_statements import signs
from cmkms.replica.home.guard_recovery import plan_replacement, replace_guard
from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.operators import change, copy_state, empty_home, home_alone, plan, renew_guard
from tests.support.guard_homes import open_alone
from tests.support.votes import CHAIN, prevote


class TestRemovedReplicasRejoinSoleMember:
    """The cluster shrank from three members to one, which then got a new guard that the others know nothing about."""

    @pytest.fixture
    def cluster(self, tmp_path):
        cluster = Cluster(tmp_path).up()
        assert cluster.ask(prevote(100)).signed
        change(cluster, "node-0", "node-0")
        cluster.kill(*cluster.hosts)
        return cluster

    def begin(self, cluster):
        """Start the two removed replicas first, so that they agree on the outdated membership."""
        cluster.start("node-1", "node-2")
        cluster.run(5)
        cluster.start("node-0")
        cluster.run(5)

    def test_rejoin_after_guard_was_replaced(self, cluster):
        with home_alone(cluster.hosts["node-0"]) as files:
            record = replace_guard(files, Disk(), plan_replacement(files, 100), signs(cluster.hosts["node-0"].key.seed))
        cluster.judge.expect(record.roster_id.hash, ("node-0",))
        self.begin(cluster)
        assert not cluster.ask(prevote(101)).signed
        assert cluster.ask(prevote(102)).signed
        change(cluster, "node-0")
        assert cluster.activated
        assert cluster.ask(prevote(103)).signed

    def test_rejoin_after_home_was_recreated(self, cluster):
        host = cluster.hosts["node-0"]
        empty_home(host)
        copy_state(host, 100)
        with home_alone(host) as files:
            opened = open_alone(files, Disk())
            cluster.judge.expect(opened.record.roster_id.hash, ("node-0",))
            opened.close()
        self.begin(cluster)
        assert not cluster.ask(prevote(101)).signed
        assert cluster.ask(prevote(102)).signed
        refused = plan(cluster, "node-0")
        assert f"`cmkms guard replace {CHAIN}`" in refused["why"]
        renew_guard(cluster, "node-1")
        renew_guard(cluster, "node-2")
        change(cluster, "node-0")
        assert cluster.activated
        assert cluster.ask(prevote(103)).signed
