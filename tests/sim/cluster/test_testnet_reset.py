"""Tests for watermark resets after a testnet restarts under the same chain ID, including replicas that miss one."""

import pytest

from cmkms.core.errors import DiskError
from cmkms.core.guard.disk_operations import Disk
from cmkms.core.membership.signed_statements import signs
from cmkms.replica.home.guard_recovery import plan_replacement, replace_guard
from cmkms.signing.pending_votes import hrs_and_sign_bytes
from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.control import operate
from tests.sim.cluster.operators import change, copy_state, home_alone, lower, renew_guard
from tests.support.votes import BLOCK_B, CHAIN, KEY, precommit, prevote

ONE = "node-0"
_AFTER_THE_RESET = 10**9
"""A timestamp offset, in seconds, that dates a vote later than any simulated clock."""


def lowered_while_it_runs(cluster):
    """Run `cmkms cluster reset-watermark`."""
    lower(cluster, ONE)
    cluster.run(3)


def lowered_while_it_is_stopped(cluster):
    """Run `cmkms guard replace --lower --above 0` on a standalone home, then restart with the full peer list."""
    cluster.kill(*cluster.hosts)
    host = cluster.hosts[ONE]
    with home_alone(host) as files:
        record = replace_guard(files, Disk(), plan_replacement(files, 0, lowers=True), signs(host.key.seed))
    cluster.judge.expect(record.roster_id.hash, (ONE,))
    cluster.judge.expect_anew(0)
    assert host.stored is not None
    cluster.judge.durable(ONE, host.stored)
    cluster.start()
    cluster.run(2)


@pytest.mark.parametrize("lowered", [lowered_while_it_runs, lowered_while_it_is_stopped])
def test_guard_from_before_reset_can_rejoin(tmp_path, lowered):
    """The guard verifies the roster proofs and is reset as it joins.

    Otherwise, two such members of three would halt signing.
    """
    cluster = Cluster(tmp_path).up()
    assert cluster.ask(prevote(100)).signed
    change(cluster, ONE, ONE)
    lowered(cluster)
    assert cluster.ask(prevote(1)).signed
    change(cluster, ONE)
    cluster.kill("node-2")
    assert cluster.ask(prevote(2)).signed


def test_block_seen_just_before_reset_is_not_blamed_on_another_signer(tmp_path):
    """The replica compares an observed signature with the guards a second later, after they have been reset."""
    cluster = Cluster(tmp_path).up()
    _, sign_bytes = hrs_and_sign_bytes(precommit(100))
    assert cluster.ask(precommit(101)).signed
    cluster.run(1)
    process = cluster.process(ONE)
    process.run(lambda: process.open_key.observe_precommit(sign_bytes, KEY.sign(sign_bytes)))
    lower(cluster)
    assert cluster.run(0.9, until=lambda: all(process.open_key.roster.lowered for process in cluster.running))
    assert cluster.ask(prevote(1)).signed

    cluster.run(2)

    assert not process.open_key.on_chain.signed_elsewhere
    assert process.open_key.guards.report.hrs.height == 1


def test_conflicting_signer_is_still_detected_after_reset(tmp_path):
    cluster = Cluster(tmp_path).up()
    assert cluster.ask(precommit(100)).signed
    lower(cluster)
    cluster.run(3)
    assert cluster.ask(precommit(1)).signed
    cluster.run(1)
    process = cluster.process(ONE)
    process.host.besieged = True
    _, sign_bytes = hrs_and_sign_bytes(precommit(5, seconds=_AFTER_THE_RESET))

    process.run(lambda: process.open_key.observe_precommit(sign_bytes, KEY.sign(sign_bytes)))
    cluster.run(2)

    assert process.open_key.on_chain.signed_elsewhere == 5


def test_reset_needs_approval_only_from_members(tmp_path):
    cluster = Cluster(tmp_path).up()
    assert cluster.ask(prevote(100)).signed
    renewed = cluster.others[0]
    change(cluster, renewed, renewed)
    assert cluster.leader == renewed
    lower(cluster, renewed)
    cluster.run(3)
    assert cluster.ask(prevote(1)).signed


def test_old_state_file_does_not_raise_guards_after_reset(tmp_path):
    """Otherwise the old chain's last signature would be attributed to the new roster, which would halt signing."""
    cluster = Cluster(tmp_path).up()
    first, second, away = cluster.hosts
    assert cluster.ask(prevote(100)).signed
    cluster.kill(away, machine=True)
    cluster.run(1)
    copy_state(cluster.hosts[away], 200)
    change(cluster, first, first, second)
    lower(cluster, first, second)
    cluster.run(3)
    assert cluster.ask(prevote(1)).signed
    cluster.start(away)
    cluster.run(15)
    assert cluster.ask(prevote(2)).signed


def test_reset_is_refused_while_state_file_would_undo_it(tmp_path, monkeypatch):
    """The state file's directory is read-only, so the file could not be renamed after it was applied."""
    cluster = Cluster(tmp_path).up()
    host = cluster.hosts[ONE]

    def rename(_old, _new):
        raise DiskError("read-only")

    with monkeypatch.context() as patched:
        patched.setattr(host.disk, "rename", rename)
        cluster.judge.signed_elsewhere(copy_state(host, 200))
        cluster.run(1)
    assert host.stored.height == 200
    refused = operate(cluster.process(ONE).replica, {"do": "plan", "chain": CHAIN, "lower_to": 0})
    assert "remove it first" in refused["why"]


def test_membership_change_ignores_unfinished_votes_from_before_reset(tmp_path):
    """A guard that missed the reset still holds its old vote when the new chain reaches that height.

    The next membership change must not sign that vote, or the node could never get its own vote signed there.
    """
    cluster = Cluster(tmp_path, 5).up()
    assert cluster.ask(prevote(100, block=BLOCK_B)).signed
    lower(cluster)
    assert cluster.run(
        5, until=lambda: any(process.open_key.guards.report.roster_id.number == 2 for process in cluster.running)
    )
    late, *_ = (
        process.host.name for process in cluster.running if process.open_key.guards.report.roster_id.number == 1
    )
    cluster.kill(late, machine=True)
    cluster.run(2)
    driver, lost, *_ = (name for name in cluster.hosts if name != late)
    renew_guard(cluster, lost)
    change(cluster, driver)
    cluster.start(late)
    cluster.run(2)
    assert cluster.ask(prevote(99)).signed
    cluster.run(0.5)
    leader = cluster.leader
    node = cluster.sentries[0]
    assert leader != late
    node.connect(leader)
    # The leader loses its links one by one, and then its host fails.
    cluster.links.block([way for way in cluster.links.around(leader) if late not in way])
    node.ask(prevote(100))
    cluster.run(0.3)
    node.give_up()
    cluster.kill(leader, machine=True)
    cluster.run(3)
    rest = [name for name in cluster.hosts if name != leader]
    change(cluster, rest[0], *rest)
    assert cluster.ask(prevote(100), within=60).signed
