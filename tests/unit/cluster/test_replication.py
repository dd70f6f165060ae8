"""Raft replication of the view through pysyncobj's log, despite crashes, restarts and lost entries."""

import pickle

import pytest

from cmkms.cluster import raft
from tests.sim.cluster.cluster import Cluster
from tests.support.votes import CHAIN, prevote


def heights(cluster):
    known = [process.replica.view.last_issued(CHAIN) for process in cluster.running]
    return [state.hrs.height if state else 0 for state in known]


def test_replica_that_restarts_empty_receives_the_whole_view(cluster):
    away = cluster.others[0]
    cluster.kill(away)
    assert cluster.ask(prevote(5)).signed
    cluster.run(0.5)
    cluster.start(away)
    assert cluster.run(0.5, until=lambda: heights(cluster) == [5, 5, 5])


@pytest.fixture
def no_pickle(monkeypatch):
    def refuse(*_, **__):
        raise AssertionError("pickle was used")

    with monkeypatch.context() as patch:
        for name in ("dumps", "dump", "loads", "load", "_loads", "_load", "_Unpickler", "Unpickler", "Pickler"):
            patch.setattr(pickle, name, refuse)
        yield


@pytest.mark.usefixtures("no_pickle")
def test_replication_continues_after_majority_loses_its_logs(tmp_path, monkeypatch):
    """pysyncobj truncates the longer log, which loses nothing because views only ever merge.

    The test also checks that compaction, snapshots and leadership transfer never use pickle.
    """
    monkeypatch.setattr(raft, "_COMPACT_BEYOND", 20)
    cluster = Cluster(tmp_path).up()
    away = cluster.others[0]
    cluster.kill(away)
    for height in range(1, 50):
        assert cluster.ask(prevote(height)).signed
        cluster.run(0.1)
    assert cluster.process(cluster.leader).replica.leadership._raft._first_index > 1
    cluster.start(away)
    cluster.run(1)
    assert cluster.process(cluster.leader).replica.leadership.hand_over(cluster.others[0])
    cluster.run(1)
    for name in cluster.others:
        cluster.kill(name)
        cluster.start(name)
    cluster.run(3)
    assert cluster.ask(prevote(1000)).signed
    cluster.run(1)
    assert heights(cluster) == [1000, 1000, 1000]
    logs = [process.replica.leadership._raft for process in cluster.running]
    assert len({(log.log_end, log.raftLastApplied) for log in logs}) == 1
