"""Tests for replicas that crash during activation, and for guards that lose accepted votes."""

import pytest

from cmkms.core.guard.status import GuardPhase
from cmkms.core.votes.hrs import NEVER
from cmkms.core.votes.signbytes import vote_sign_bytes
from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.operators import empty_home
from tests.support.votes import BLOCK_B, CHAIN, precommit, prevote

ONE = precommit(10)
TWO = precommit(10, block=BLOCK_B)


@pytest.fixture
def cluster(tmp_path):
    """A cluster with one node connected to the leader and a second connected to a follower."""
    cluster = Cluster(tmp_path, sentries=2).up()
    cluster.sentries[0].connect(cluster.leader)
    cluster.sentries[1].connect(cluster.others[0])
    return cluster


class TestActivation:
    @pytest.mark.parametrize("operation", range(1, 40, 3))
    def test_activation_completes_after_crash_at_any_disk_operation(self, tmp_path, operation):
        cluster = Cluster(tmp_path)
        host = cluster.hosts["node-1"]
        host.disk.kill_at = operation
        cluster.start()
        cluster.run(3)
        host.disk.kill_at = 0
        if host.process is None:
            if operation % 2:
                host.disk.cut_power()
            cluster.start("node-1")
        assert cluster.run(10, until=lambda: cluster.activated)
        assert cluster.ask(prevote(10)).signed


class TestGuardDataLoss:
    """An accepted vote counts forever, so a guard that forgot it and accepted another could cause a double-sign."""

    def test_new_guard_file_accepts_nothing(self, cluster):
        """The lost guard accepted one block with the leader, and would accept another with the third replica."""
        leader = cluster.leader
        (forgets, third) = cluster.others
        cluster.links.block([(third, leader), (leader, third), (forgets, leader)])
        cluster.sentries[0].ask(ONE)
        accepted = vote_sign_bytes(CHAIN, ONE.vote)
        assert cluster.run(0.1, until=lambda: cluster.hosts[forgets].watermark[1] == accepted)
        cluster.kill(forgets)
        empty_home(cluster.hosts[forgets])
        cluster.isolate(leader)
        cluster.start(forgets)
        cluster.sentries[1].connect(third)
        asked = cluster.sentries[1].ask(TWO)
        cluster.run(20)
        assert asked.answer is None
        assert cluster.process(forgets).open_key.guard.phase is GuardPhase.UNBOUND
        assert cluster.hosts[forgets].watermark == (NEVER, None)
        cluster.links.unblock(tuple(cluster.links.cut))
        cluster.run(20)
        assert not asked.signed
        assert len(cluster.judge.signed) <= 1
        assert cluster.ask(prevote(11)).signed

    @pytest.mark.parametrize("remembers", [False, True])
    def test_restored_guard_does_not_count_if_peer_saw_it_further_ahead(self, cluster, remembers):
        """This holds even if its home still has the last signature, because it may have lost more than that."""
        leader = cluster.leader
        (forgets, third) = cluster.others
        before = cluster.image(forgets)
        cluster.links.block(cluster.links.ways(leader, third))
        assert cluster.ask(ONE).signed
        cluster.run(1.5)
        assert cluster.hosts[third].watermark[1] is None
        cluster.kill(forgets)
        cluster.roll_back(forgets, before)
        if not remembers:
            cluster.hosts[forgets].home.last_issued_file(CHAIN).unlink()
        cluster.start(forgets)
        cluster.isolate(leader)
        cluster.sentries[1].connect(third)
        asked = cluster.sentries[1].ask(TWO)
        cluster.run(20)
        assert not asked.signed
        assert cluster.process(forgets).open_key.guard.phase is GuardPhase.DISABLED
        assert len(cluster.judge.signed) == 1
