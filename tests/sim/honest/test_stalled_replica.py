"""A replica's own slow disk, pause or clock step is not mistaken for a fault elsewhere."""

import pytest

from cmkms.diagnosis.status.peers import own_stall
from cmkms.monitoring.timeline import Period
from cmkms.problems.host import DiskSlow, ReplicaPaused
from cmkms.replica.periodic import PeriodicWork
from tests.sim.honest.shorthands import signing
from tests.support.votes import CHAIN


@pytest.fixture
def cluster(tmp_path):
    return signing(tmp_path).cluster


def status(process):
    return process.chain_status()


def stall(process):
    return own_stall(process.replica.others, process.ports.recent)


@pytest.mark.parametrize(
    ("writes", "is_slow"), [([1.0], True), ([0.9], False), ([0.25] * 2, True), ([0.24] * 9, False)]
)
def test_disk_is_slow_after_one_long_write_or_repeated_stalls(cluster, writes, is_slow):
    process = cluster.running[0]
    for seconds in writes:
        process.ports.recent.record_write(CHAIN, seconds)
    assert stall(process) == (DiskSlow(process.host.name, writes[-1]) if is_slow else None)


def test_peers_name_the_slow_disk_of_an_absent_replica_while_its_report_is_recent(cluster):
    slow, peer, _ = cluster.running
    slow.ports.recent.record_write(CHAIN, 3.0)
    cluster.run(1.5)
    cluster.kill(slow.host.name)
    cluster.run(2)
    assert [part.remedy for part in status(peer).participants if part.is_offline] == [
        DiskSlow(slow.host.name, 3.0).remedy
    ]
    cluster.run(15)
    assert [part.remedy for part in status(peer).participants if part.is_offline] == [None]


def test_pause_is_reported_only_while_it_may_explain_an_absent_peer(cluster):
    paused, peer, _ = cluster.running
    paused.ports.recent.pause = Period(paused.host.clock() - 2, paused.host.clock())
    assert stall(paused) is None
    cluster.kill(peer.host.name)
    cluster.run(2)
    assert isinstance(stall(paused), ReplicaPaused)
    cluster.run(2)
    assert stall(paused) is None


@pytest.mark.parametrize("step", [3600, -3600])
def test_step_of_the_wall_clock_does_not_make_signing_overdue(cluster, step):
    process = cluster.running[0]
    process.host.boot += 600
    assert status(process).inclusion.is_overdue
    process.ports.recent.blocks[CHAIN].advanced_at = process.host.clock()
    process.host.wall_jump += step
    assert not status(process).inclusion.is_overdue


def test_peers_whose_connections_were_just_lost_are_not_reported_as_distant(cluster):
    process = cluster.running[0]
    periodic = PeriodicWork(process.replica, process.ports)
    periodic.adapt_timing({})
    periodic.heartbeat()
    assert process.replica.latency_problem is None
