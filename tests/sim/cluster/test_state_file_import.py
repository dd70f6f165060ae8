"""Tests for moving a key back to an already activated cluster after a node has signed with it directly."""

import pytest
from msgspec.structs import replace

from cmkms.core.guard.disk_operations import Disk
from cmkms.replica.home.guard_recovery import import_state
from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.operators import (
    change,
    copy_state,
    home_alone,
    import_state_file,
    leave_a_vote,
    plan,
    write_state,
)
from tests.support.votes import BLOCK_B, CHAIN, precommit


@pytest.fixture
def cluster(tmp_path):
    return Cluster(tmp_path).up()


def test_import_on_all_replicas_prevents_conflict_with_node(cluster):
    """Active members resume from their watermarks without waiting for a state file, even if one of them gets one."""
    assert cluster.ask(precommit(100)).signed
    cluster.kill(*cluster.hosts)
    for host in cluster.hosts.values():
        cluster.judge.signed_elsewhere(copy_state(host, 200))
        with home_alone(host) as files:
            import_state(replace(files, members=host.names), Disk(), files.state_file)
    cluster.start()
    assert not cluster.ask(precommit(200, block=BLOCK_B)).signed
    assert cluster.ask(precommit(200)).signed
    cluster.run(0.5)
    assert [cluster.ask(precommit(height)).signed for height in (201, 202)] == [False, True]


def test_state_file_copied_to_one_running_replica_raises_all_guards(cluster):
    """No replica has to be stopped, and no guard is left below the node's last signature."""
    assert cluster.ask(precommit(100)).signed
    name = cluster.others[0]
    cluster.judge.signed_elsewhere(copy_state(cluster.hosts[name], 200))
    cluster.run(0.5)
    assert {host.stored.height for host in cluster.hosts.values() if host.stored} == {200}
    assert not cluster.hosts[name].files.state_file.exists()
    assert not cluster.ask(precommit(199)).signed
    assert not cluster.ask(precommit(200, block=BLOCK_B)).signed
    assert cluster.ask(precommit(200)).signed
    cluster.run(0.5)
    assert [cluster.ask(precommit(height)).signed for height in (201, 202)] == [False, True]


def test_incomplete_state_file_is_retried(cluster):
    host = cluster.hosts["node-0"]
    cluster.judge.signed_elsewhere(copy_state(host, 200))
    whole = host.files.state_file.read_bytes()
    host.files.state_file.write_bytes(whole[:100])
    cluster.run(1)
    assert sum("cannot be used" in line for _, _, line in cluster.lines) == 1
    host.files.state_file.write_bytes(whole)
    cluster.run(0.5)
    assert not cluster.ask(precommit(199)).signed


def test_state_file_that_cannot_be_reached_is_not_taken_for_absent(cluster):
    """A symlink loop stands in for a directory without access, which would not stop root."""
    path = cluster.hosts["node-0"].files.state_file
    path.symlink_to(path)
    cluster.run(1.5)
    assert str(path) in cluster.process("node-1").replica.others.guards(CHAIN)["node-0"].report.reason
    assert cluster.ask(precommit(100)).signed


def test_peers_report_rejected_state_file_until_it_is_applied(cluster):
    """An operator may check any replica before starting a node. The affected guard still counts."""
    host = cluster.hosts["node-0"]
    host.files.state_file.write_text('{"height": "2')
    cluster.run(0.5)
    others = [cluster.process(name) for name in ("node-1", "node-2")]
    reported = [process.replica.others.guards(CHAIN)["node-0"].report.reason for process in others]
    assert ["it is empty, truncated" in why for why in reported] == [True, True]
    guards = cluster.process("node-0").open_key.guards
    assert "it is empty, truncated" in str(guards.note)
    assert not any("does not count" in line for _, _, line in cluster.lines)
    assert "nothing to change" in plan(cluster, "node-1")["why"]
    assert "node-0" not in plan(cluster, "node-1")["why"]
    cluster.judge.signed_elsewhere(copy_state(host, 200))
    cluster.run(1)
    assert {process.replica.others.guards(CHAIN)["node-0"].report.reason for process in others} == {""}
    assert guards.note is None


def test_state_file_replaced_while_being_applied_is_not_lost(cluster, monkeypatch):
    """The second file must not be renamed unread in place of the first, or the guards would stay below it."""
    host = cluster.hosts["node-0"]
    copies = [250]

    def copied_meanwhile(*_):
        if copies:
            cluster.judge.signed_elsewhere(copy_state(host, copies.pop()))

    monkeypatch.setattr("cmkms.keys.guard_files.load_last_issued", copied_meanwhile)
    cluster.judge.signed_elsewhere(copy_state(host, 200))
    cluster.run(1)
    assert not copies
    assert not host.files.state_file.exists()
    assert not cluster.ask(precommit(249)).signed


def test_state_file_without_signature_must_be_imported_by_majority(cluster):
    """If only one of three replicas imported it, the other two could still sign below it."""
    assert cluster.ask(precommit(100)).signed
    first, second = (cluster.hosts[name] for name in cluster.others)
    for host in (first, second):
        write_state(host, 200)
    import_state_file(cluster, first)
    assert "copy the file to the other replicas" in _reported_reason(cluster, first)
    assert first.files.state_file.exists()
    import_state_file(cluster, second)
    assert (_reported_reason(cluster, first), _reported_reason(cluster, second)) == ("", "")
    assert not first.files.state_file.exists()
    assert not cluster.ask(precommit(150)).signed


def test_last_vote_is_repeated_with_one_conflicting_guard_and_one_offline(cluster):
    """A chain's only validator requests its last vote again after a restart, with a new timestamp."""
    second, third = cluster.others
    leave_a_vote(cluster, 101)
    cluster.heal()
    cluster.run(2)
    cluster.judge.signed_elsewhere(copy_state(cluster.hosts[second], 101, BLOCK_B))
    cluster.run(1)
    cluster.kill(third)
    assert cluster.ask(precommit(101, block=BLOCK_B, seconds=9)).signed
    cluster.run(0.5)
    assert [cluster.ask(precommit(height)).signed for height in (102, 103)] == [False, True]


def _reported_reason(cluster, host):
    """Return the problem that a peer reports for this host's guard."""
    other = next(process for process in cluster.running if process.host is not host)
    return other.replica.others.guards(CHAIN)[host.name].report.reason


@pytest.mark.parametrize("running", [True, False], ids=["while it runs", "before its start"])
def test_state_file_on_non_member_must_be_moved(tmp_path, running):
    """A replica that missed two membership changes must not consume the file, or the others would sign below it."""
    cluster = Cluster(tmp_path, 5).up()
    spare = cluster.others[0]
    cluster.kill(spare, machine=True)
    members = cluster.others_than(spare)
    cluster.run(2)
    change(cluster, members[0], *members)
    change(cluster, members[0], *members[:3])
    assert cluster.ask(precommit(100)).signed
    if running:
        cluster.start(spare)
        cluster.run(1)
    host = cluster.hosts[spare]
    cluster.judge.signed_elsewhere(copy_state(host, 200))
    if not running:
        cluster.start(spare)
    cluster.run(1)
    assert "move the file to a member" in _reported_reason(cluster, host)
    host.files.state_file.rename(cluster.hosts[members[0]].files.state_file)
    cluster.run(1)
    assert _reported_reason(cluster, host) == ""
    assert not cluster.hosts[members[0]].files.state_file.exists()
    assert not cluster.ask(precommit(150)).signed


@pytest.fixture
def astray(cluster):
    """A restarted cluster in which the former leader's guard holds an unsigned vote at height 101."""
    leave_a_vote(cluster, 101)
    cluster.heal()
    cluster.run(2)
    return cluster


@pytest.mark.parametrize("seconds", [0, 0.002, 0.005])
def test_last_vote_is_repeated_as_soon_as_state_file_is_renamed(astray, seconds):
    """One guard's stray vote must not cause a permanent refusal."""
    host = astray.hosts[astray.others[0]]
    astray.judge.signed_elsewhere(copy_state(host, 101, BLOCK_B))
    assert astray.run(5, until=lambda: not host.files.state_file.exists())
    astray.run(seconds)
    assert astray.ask(precommit(101, block=BLOCK_B, seconds=9)).signed
