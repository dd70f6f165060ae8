"""Check that a membership change completes automatically after a crash at any disk operation."""

import pytest

from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.operators import begin_change, renew_guard
from tests.support.votes import prevote

WRITES = 36
"""An upper bound on the disk operations that a member performs during a change."""
EVERY = 5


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


def _all_sign(cluster, number):
    rosters = {process.chain.roster for process in cluster.running}
    armed = all(
        process.chain.roster and process.chain.guards.claim.answers_for(process.chain.roster.id)
        for process in cluster.running
    )
    return len(rosters) == 1 and armed and rosters.pop().number > number and bool(cluster.holder)
