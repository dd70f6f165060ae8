"""Tests for the initial watermark: the operator's chosen height, but never below any replica's last signature."""

import pytest

from cmkms.core.guard.status import GuardPhase
from cmkms.problems.membership import NotActivatedOrJoining
from cmkms.replica.key.queries import is_left_out, waiting_for
from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.control import operate
from tests.sim.cluster.operators import begin, change, copy_state
from tests.support.votes import BLOCK_B, CHAIN, precommit

_BOUND = 19
"""The disk operation after which a guard is bound but has no activation marker yet."""


@pytest.fixture
def cluster(tmp_path):
    cluster = Cluster(tmp_path, seed=2)
    for host in cluster.hosts.values():
        host.never_signed = False
    return cluster


def _up(cluster, *names, at=0):
    """Start these replicas and activate the key on one of them."""
    cluster.start(*names)
    cluster.run(0.5)
    assert begin(cluster, cluster.running[at].host.name)["ok"]


def test_state_file_alone_does_not_activate_key(cluster):
    copy_state(cluster.hosts["node-1"], 100)
    cluster.start()
    cluster.run(3)
    assert not any(process.open_key.is_active for process in cluster.running)
    assert waiting_for(cluster.process("node-2").open_key) == NotActivatedOrJoining(CHAIN)


def test_all_replicas_start_at_highest_known_height(cluster):
    copy_state(cluster.hosts["node-0"], 100)
    cluster.start()
    cluster.run(1)
    copy_state(cluster.hosts["node-1"], 200)
    cluster.run(0.5)
    assert not begin(cluster, "node-2", above=150)["ok"]
    assert begin(cluster, "node-2")["ok"]
    _begins_above_200(cluster)


def test_activation_without_missing_replica_that_joins_later(cluster):
    copy_state(cluster.hosts["node-0"], 200)
    cluster.start("node-0", "node-1")
    cluster.run(1)
    assert not begin(cluster, "node-0", without=("node-1", "node-2"))["ok"]
    assert begin(cluster, "node-0", without=("node-2",))["ok"]
    _begins_above_200(cluster)
    cluster.start("node-2")
    cluster.run(1)
    assert is_left_out(cluster.process("node-2").open_key)
    change(cluster, "node-0")
    assert cluster.process("node-2").open_key.is_active
    cluster.kill("node-1")
    cluster.run(1)
    assert cluster.ask(precommit(203)).signed


def test_excluded_replica_never_starts_second_activation(cluster):
    """Two operators each exclude a different replica. At most one of the two activations may succeed."""
    for host in cluster.hosts.values():
        copy_state(host, 200)
    cluster.links.block([("node-0", "node-2"), ("node-2", "node-0")])
    cluster.start()
    cluster.run(1)
    begin(cluster, "node-0", without=("node-2",))
    begin(cluster, "node-2", without=("node-0",))
    cluster.run(3)
    rosters = {process.open_key.guards.report.roster_id for process in cluster.running if process.open_key.is_active}
    assert len(rosters) <= 1


def test_only_waiting_node_indicates_current_chain_height(cluster):
    """A node sent one request while the old signer was restarting, and the old signer then kept signing."""

    def known():
        return operate(cluster.process("node-0").replica, {"do": "known", "chain": CHAIN})

    cluster.start()
    cluster.run(1)
    node = cluster.sentries[0]
    node.connect("node-1")
    node.ask(precommit(30))
    assert cluster.run(2, until=lambda: known()["asks"])
    assert known()["asked"] == 30
    node.give_up()
    cluster.run(60)
    reported = known()
    assert (reported["asks"], reported["asked"]) == (False, 30)


def _begins_above_200(cluster):
    assert cluster.run(5, until=lambda: all(process.open_key.is_active for process in cluster.running))
    assert not cluster.ask(precommit(150)).signed
    cluster.ask(precommit(201))  # This is skipped unless the state file was there for the activation.
    assert cluster.ask(precommit(202)).signed


@pytest.mark.parametrize("phase", [GuardPhase.BOUND, GuardPhase.ARMED], ids=["all are bound", "the first is armed"])
def test_state_file_arriving_during_activation_raises_all_guards(cluster, phase):
    """Its replica activates above the file and renames it, so guards that activate at the same time must rise too."""
    copy_state(cluster.hosts["node-0"], 100)
    _up(cluster)
    while min(process.open_key.guard.phase for process in cluster.running) < GuardPhase.BOUND or not any(
        process.open_key.guard.phase is phase for process in cluster.running
    ):
        cluster.run(0.00001)
    late = next(process.host for process in cluster.running if process.open_key.guard.phase is GuardPhase.BOUND)
    cluster.judge.signed_elsewhere(copy_state(late, 200))
    cluster.run(0.5)
    assert not late.files.state_file.exists()
    _begins_above_200(cluster)


@pytest.mark.parametrize("operations", [_BOUND, _BOUND + 2], ids=["bound", "its marker written"])
def test_state_file_of_offline_replica_raises_all_inactive_guards(tmp_path, operations):
    """Its first message after restarting must include the file, or the others would activate below it."""
    cluster = Cluster(tmp_path, seed=35)
    late = cluster.hosts["node-2"]
    for host in cluster.hosts.values():
        host.never_signed = False
        host.disk.kill_at = _BOUND
    late.disk.kill_at = operations
    copy_state(cluster.hosts["node-0"], 100)
    _up(cluster, at=-1)
    cluster.run(1)
    cluster.kill(*(process.host.name for process in cluster.running))
    stored = [(host.stored.roster_number, host.stored.active) for host in cluster.hosts.values() if host.stored]
    assert stored == [(1, False)] * 3
    for host in cluster.hosts.values():
        host.disk.kill_at = 0
    cluster.start("node-0", "node-1")
    cluster.run(1.5)
    cluster.sentries[0].ask(precommit(200))
    cluster.judge.signed_elsewhere(copy_state(late, 200, BLOCK_B))
    cluster.start("node-2")
    assert cluster.run(5, until=lambda: all(process.open_key.is_active for process in cluster.running))
    assert {host.stored.height for host in cluster.hosts.values() if host.stored} == {200}
    cluster.run(3)
