"""Test two standalone replicas that were activated separately with the same key and later connect to each other."""

from cmkms.core.guard.status import GuardPhase
from cmkms.problems.guards import KeyTaken
from cmkms.replica.key.conflicting_cluster import PATIENCE_SECONDS
from tests.sim.cluster.machines import Machines
from tests.support.votes import prevote

ONE = "node-0"
OTHER = "node-1"


def test_one_of_two_standalone_replicas_with_same_key_stops_permanently(tmp_path, monkeypatch):
    machines = Machines(tmp_path, 1, monkeypatch)
    cluster = machines.cluster
    hosts = machines.hosts
    machines.found((ONE,))
    machines.cluster.kill(ONE)
    hosts[OTHER].never_signed = True
    machines.list_at((OTHER,), (OTHER,))
    machines.cluster.start(OTHER)
    assert cluster.run(5, until=lambda: hosts[OTHER].process.open_key.guard.phase is GuardPhase.ARMED)
    machines.cluster.kill(OTHER)
    hosts[OTHER].never_signed = False
    machines.list_at((ONE, OTHER), (ONE, OTHER))
    machines.cluster.start(ONE, OTHER)
    cluster.run(PATIENCE_SECONDS + 2)
    [stopped] = [process for process in cluster.running if process.open_key.custody.problem == KeyTaken()]
    [rival] = [process.host.name for process in cluster.running if process is not stopped]
    assert stopped.open_key.conflicting_cluster.foreign_peers == (rival,)
    machines.cluster.kill(rival)
    cluster.sentries[0].connect(stopped.host.name)
    asked = cluster.sentries[0].ask(prevote(101))
    cluster.run(5)
    assert not asked.signed
