"""Check that a membership change completes automatically after a crash at any disk operation."""

import pytest

from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.operators import begin_change, renew_guard
from tests.support.votes import prevote

WRITES = 36
"""An upper bound on the disk operations that a member performs during a change."""
EVERY = 5
HOUR = 3600
SKEWS = [sign * seconds for seconds in (7, 8, 150, 5 * HOUR + 7) for sign in (-1, 1)]
RECOVERY_SECONDS = 3
"""Time allowed for a change to conclude, and for a leader to be elected, once a quorum is online."""


@pytest.mark.parametrize("first", [1, *(pytest.param(crash, marks=pytest.mark.slow) for crash in range(2, 1 + EVERY))])
def test_change_completes_after_crashed_replica_restarts(tmp_path, first):
    cluster = Cluster(tmp_path, seed=first).up()
    assert cluster.ask(prevote(1)).signed
    for write in range(first, WRITES, EVERY):
        new, dies = cluster.others
        dies = (dies, new, cluster.leader)[write % 3]
        renew_guard(cluster, new)
        number = cluster.process(cluster.leader).open_key.roster.number
        disk = cluster.hosts[dies].disk
        disk.kill_at = disk.operations + write
        begin_change(cluster, cluster.leader)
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
    assert cluster.run(RECOVERY_SECONDS, until=lambda: _all_sign(cluster, 1))
    assert cluster.ask(prevote(2)).signed


@pytest.mark.parametrize("skew", SKEWS)
@pytest.mark.parametrize(("size", "online"), [(3, 2), (3, 3), (5, 3), (5, 5)])
def test_interrupted_change_concludes_while_the_clocks_differ(tmp_path, size, online, skew):
    cluster = Cluster(tmp_path, size).up()
    _interrupt_removal(cluster)
    for number, name in enumerate(sorted(cluster.hosts)[:online]):
        cluster.hosts[name].wall_jump = number * skew
        cluster.start(name)
    assert cluster.run(
        RECOVERY_SECONDS,
        until=lambda: cluster.leader and all(run.open_key.roster.number > 1 for run in cluster.running),
    )
    assert cluster.ask(prevote(2)).signed


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("size", [3, 5])
def test_bare_quorum_concludes_a_change_despite_restarts_and_jumping_clocks(tmp_path, size, seed):
    cluster = Cluster(tmp_path, size, seed=seed).up()
    quorum = _interrupt_removal(cluster)

    def jump():
        cluster.hosts[cluster.random.choice(quorum)].wall_jump = cluster.random.choice(SKEWS)
        if not _all_sign(cluster, 1):
            cluster.events.later(0.05, jump)

    cluster.start(*quorum)
    jump()
    for name in quorum:
        before = _promises(cluster)
        assert cluster.run(RECOVERY_SECONDS, until=lambda before=before: _promises(cluster) > before)
        cluster.kill(name)
        cluster.run(cluster.random.uniform(0, 10))
        cluster.start(name)
    assert cluster.run(RECOVERY_SECONDS, until=lambda: _all_sign(cluster, 1))


def _promises(cluster):
    """Return the highest ballot that a running replica has promised."""
    return max(process.open_key.guard.closed.promised for process in cluster.running)


def _interrupt_removal(cluster, survivors=0):
    """Start removing the first replica, kill all but `survivors` once a quorum has closed, and return that quorum."""
    assert cluster.ask(prevote(1)).signed
    names = sorted(cluster.hosts)
    quorum = names[: len(names) // 2 + 1]
    driver = names[-1]
    cluster.links.slow_down(0.04)
    begin_change(cluster, driver, *names[1:])
    assert cluster.run(10, until=lambda: all(cluster.process(name).open_key.guards.is_closed for name in quorum))
    for name in names[survivors:]:
        cluster.kill(name)
    return quorum


def _all_sign(cluster, number):
    rosters = {process.open_key.roster for process in cluster.running}
    armed = all(
        process.open_key.roster and process.open_key.guards.report.is_active_under(process.open_key.roster.id)
        for process in cluster.running
    )
    return len(rosters) == 1 and armed and rosters.pop().number > number and bool(cluster.leader)
