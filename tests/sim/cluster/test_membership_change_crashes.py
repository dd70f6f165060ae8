"""Check that a membership change completes automatically after a crash at any disk operation."""

import pytest

from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.operators import begin_change, renew_guard
from tests.support.votes import prevote

WRITES = 36
"""An upper bound on the disk operations that a member performs during a change."""
EVERY = 5
LONGEST_TURN_SECONDS = 6.4


@pytest.mark.parametrize("first", [1, *(pytest.param(crash, marks=pytest.mark.slow) for crash in range(2, 1 + EVERY))])
def test_change_completes_after_crashed_replica_restarts(tmp_path, first):
    cluster = Cluster(tmp_path, seed=first).up()
    assert cluster.ask(prevote(1)).signed
    for write in range(first, WRITES, EVERY):
        new, dies = cluster.others
        dies = (dies, new, cluster.holder)[write % 3]
        renew_guard(cluster, new)
        number = cluster.process(cluster.holder).chain.roster.number
        disk = cluster.hosts[dies].disk
        disk.kill_at = disk.operations + write
        begin_change(cluster, cluster.holder)
        cluster.run(1.5)
        disk.kill_at = 0
        if cluster.hosts[dies].process is None:
            cluster.start(dies)
        assert cluster.run(30, until=lambda number=number: _all_sign(cluster, number)), (write, cluster.lines[-12:])
        assert cluster.ask(prevote(1 + write)).signed


@pytest.mark.parametrize("apart", [5, 12, 20])
@pytest.mark.parametrize(("size", "survivors"), [(3, 0), (3, 1), (5, 0), (5, 1)])
def test_bare_quorum_concludes_a_change_however_far_apart_its_members_restart(tmp_path, size, survivors, apart):
    """The operator's replica stays down, so only a member that did not restart still has its approval in memory."""
    cluster = Cluster(tmp_path, size).up()
    quorum = _interrupt_removal(cluster, survivors)
    for name in quorum[survivors:]:
        cluster.run(apart)
        cluster.start(name)
    offline_turns = (size - len(quorum)) * LONGEST_TURN_SECONDS
    assert cluster.run(offline_turns + 2, until=lambda: _all_sign(cluster, 1))
    assert cluster.ask(prevote(2)).signed


@pytest.mark.parametrize("skew", [-3607, -5, 2, 7, 18, 3607])
@pytest.mark.parametrize(("size", "online"), [(3, 3), (5, 4), (5, 5)])
def test_interrupted_change_concludes_if_a_quorum_has_correct_clocks(tmp_path, size, online, skew):
    cluster = Cluster(tmp_path, size).up()
    quorum = _interrupt_removal(cluster)
    cluster.hosts[quorum[-1]].wall_jump = skew
    for name in sorted(cluster.hosts)[:online]:
        cluster.start(name)
    assert cluster.run(20, until=lambda: cluster.holder and all(run.chain.roster.number > 1 for run in cluster.running))
    assert cluster.ask(prevote(2)).signed


@pytest.mark.parametrize("skew", [-3607, 7, 3607])
def test_bare_quorum_concludes_a_change_once_its_clocks_agree(tmp_path, skew):
    cluster = Cluster(tmp_path, 5).up()
    quorum = _interrupt_removal(cluster)
    wrong = cluster.hosts[quorum[-1]]
    wrong.wall_jump = skew
    for name in quorum:
        cluster.start(name)
    cluster.run(30)
    wrong.wall_jump = 0.0
    assert cluster.run(2 * LONGEST_TURN_SECONDS + 2, until=lambda: _all_sign(cluster, 1))
    assert cluster.ask(prevote(2)).signed


def _interrupt_removal(cluster, survivors=0):
    """Start removing the first replica, kill all but `survivors` once a quorum has closed, and return that quorum."""
    assert cluster.ask(prevote(1)).signed
    names = sorted(cluster.hosts)
    quorum, driver = names[: len(names) // 2 + 1], names[-1]
    cluster.links.slow_down(0.04)
    begin_change(cluster, driver, *names[1:])
    assert cluster.run(10, until=lambda: all(cluster.process(name).chain.guards.is_closed for name in quorum))
    for name in names[survivors:]:
        cluster.kill(name)
    return quorum


def _all_sign(cluster, number):
    rosters = {process.chain.roster for process in cluster.running}
    armed = all(
        process.chain.roster and process.chain.guards.claim.answers_for(process.chain.roster.id)
        for process in cluster.running
    )
    return len(rosters) == 1 and armed and rosters.pop().number > number and bool(cluster.holder)
