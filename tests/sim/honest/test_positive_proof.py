"""Whole clusters with a sentry: what a rebooted majority signs, and what the status says in the meantime."""

from functools import partial

import pytest

from cmkms.core.guard.custody import Custody, Holder
from cmkms.core.guard.observation import ChainObservation, VoteObservation
from cmkms.core.votes.hrs import end_of
from tests.sim.cluster.operators import lower
from tests.sim.cluster.rotation import NEXT, RotationCluster
from tests.sim.cluster.shorthands import restart, stop_node
from tests.sim.honest.shorthands import DEPLOYMENTS, do, rebooted, signing
from tests.support.votes import CHAIN, prevote

WAIT = "wait"


def healths(life):
    return [process.health() for process in life.cluster.running]


def advice(life):
    """Return the commands that the replicas recommend. None means no outage, and `WAIT` an outage without a command."""
    commands = {(health.can_sign, health.verdict.command) for health in healths(life)}
    return {None if can_sign else " ".join(remedy.command) if remedy else WAIT for can_sign, remedy in commands}


@DEPLOYMENTS
def test_reboot_on_a_moving_chain_costs_one_block(tmp_path, size, threshold):
    life = rebooted(tmp_path, size, threshold, trouble="")
    assert [life.block() for _ in range(3)] == [False, True, True]
    assert advice(life) == {None}


@DEPLOYMENTS
def test_vote_on_a_halted_chain_is_held_until_an_operator_confirms(tmp_path, size, threshold):
    life = rebooted(tmp_path, size, threshold, trouble="")
    asked = life.node.ask(prevote(4))
    life.cluster.run(8)
    assert advice(life) == {WAIT}
    life.cluster.run(12)
    assert (asked.answer, advice(life)) == (None, {f"cmkms chain allow-height {CHAIN} 4"})
    assert do(life, "open", height=4)["ok"]
    assert (asked.signed, advice(life)) == (True, {None})


@DEPLOYMENTS
def test_confirmation_works_after_the_chain_has_moved_on(tmp_path, size, threshold):
    life = rebooted(tmp_path, size, threshold)
    assert not any(life.block() for _ in range(4))
    assert life.node.asked[-1].took < 0.1
    assert advice(life) == {f"cmkms chain allow-height {CHAIN} 7"}
    assert {(health.verdict.code, health.held) for health in healths(life)} == {("awaiting-proof", "verification")}
    assert not do(life, "open", height=4)["needs_second_replica"]
    assert life.block()


def test_node_restart_voids_a_confirmation_unless_it_is_given_in_between(tmp_path):
    life = rebooted(tmp_path)
    assert not life.ask(prevote(4))
    do(life, "open", height=4)
    stop_node(life.cluster)
    assert not life.ask(prevote(4))
    stop_node(life.cluster)
    do(life, "open", height=4)
    assert life.ask(prevote(4))


@pytest.mark.parametrize(("height", "is_accepted"), [(2, False), (3, True), (10_000_003, True), (10_000_004, False)])
def test_plausible_height_can_be_confirmed_before_the_first_request(tmp_path, height, is_accepted):
    assert do(rebooted(tmp_path, 1), "open", height=height)["ok"] is is_accepted


def test_two_confirmations_cover_the_higher_of_their_heights(tmp_path):
    life = rebooted(tmp_path, threshold=3)
    assert do(life, "open", height=5)["needs_second_replica"]
    assert not do(life, "open", on=1, height=4)["needs_second_replica"]
    assert [life.block(), life.block()] == [False, True]


def test_replica_that_did_not_reboot_reports_the_outage_too(tmp_path):
    life = signing(tmp_path)
    life.chain.trouble = "silent"
    others = life.cluster.others
    life.cluster.cut_power(*others)
    life.cluster.start(*others)
    life.cluster.run(3)
    assert not life.block()
    assert advice(life) == {WAIT}


def test_one_unproven_guard_costs_only_the_fault_tolerance(tmp_path):
    life = signing(tmp_path)
    life.chain.trouble = "silent"
    life.cluster.running[2].open_key.guard.raise_to(end_of(3), None, elsewhere=True)
    assert all(life.block() for _ in range(10))
    assert {(health.can_sign, health.spare) for health in healths(life)} == {(True, 0)}


def test_rolling_reboot_on_a_halted_chain_needs_no_operator(tmp_path):
    life = signing(tmp_path)
    life.chain.trouble = "silent"
    for name in life.cluster.hosts:
        life.cluster.cut_power(name)
        life.cluster.start(name)
        life.cluster.run(3)
    assert life.block()


def with_new_block(life):
    """Connect the node, and let the guards see a new block before the sentry fails."""
    life.node.connect("node-0")
    life.cluster.run(2)
    life.chain.go_on()
    life.cluster.run(2)
    life.chain.trouble = "silent"
    return life


def test_proof_is_gathered_before_the_first_request(tmp_path):
    assert with_new_block(rebooted(tmp_path, trouble="")).block()


def test_reclaim_voids_a_block_from_while_the_other_signer_had_the_key(tmp_path):
    life = signing(tmp_path, 1)
    life.cluster.running[0].open_key.export_key()
    with_new_block(life).cluster.running[0].open_key.reclaim_key()
    assert not life.block()


def reclaimed(tmp_path, size, threshold):
    life = signing(tmp_path, size, threshold)
    stop_node(life.cluster)
    assert do(life, "export")["ok"]
    assert do(life, "come back")["ok"]
    return life


@DEPLOYMENTS
@pytest.mark.parametrize("commit_seconds", [4, 7, 13])
def test_reclaim_costs_one_block_although_the_held_vote_makes_the_node_reconnect(
    tmp_path, size, threshold, commit_seconds
):
    """A node hangs up after waiting for 5 s, and each reconnection restarts the wait for a new block."""
    life = reclaimed(tmp_path, size, threshold)
    held = life.node.ask(prevote(4))
    life.cluster.run(commit_seconds)
    assert held.answer is None
    life.chain.go_on()
    life.cluster.run(1)
    assert not held.signed
    assert life.block()


@DEPLOYMENTS
def test_block_that_is_committed_while_the_node_is_away_is_no_proof_after_a_reclaim(tmp_path, size, threshold):
    life = reclaimed(tmp_path, size, threshold)
    assert not life.ask(prevote(4))
    stop_node(life.cluster)
    life.chain.go_on()
    life.cluster.run(2)
    assert [life.block(), life.block()] == [False, True]


def test_every_transfer_interrupts_the_guard(tmp_path):
    life = signing(tmp_path, 1)
    guard = life.cluster.running[0].open_key.guard
    guard.adopt_custody(Custody(2))
    assert guard.verifier.trust.had_other_signer
    for holder in (Holder.TAKEN, Holder.OURS, Holder.OURS):
        life.chain.trouble = ""
        with_new_block(life)
        guard.transfer_custody(holder)
        assert (guard.record.custody.holder, guard.verifier.trust.watch.new_block) == (holder, None)


def test_each_imported_state_voids_earlier_proof(tmp_path):
    life = signing(tmp_path, 1)
    import_state = partial(life.cluster.running[0].open_key.guard.raise_to, sign_bytes=None, elsewhere=True)
    import_state(end_of(3))
    with_new_block(life)
    import_state(end_of(4))
    assert not life.block()


def test_relay_supplies_the_proof_while_the_sentry_is_down(tmp_path):
    life = rebooted(tmp_path, 1)
    (process,) = life.cluster.running
    life.node.connect("node-0")
    for newest in (3, 4):
        process.open_key.observe_relay(
            "relay", ChainObservation(CHAIN, newest + 1, newest, process.host.wall(), is_own=True)
        )
        life.cluster.run(2)
    assert life.ask(prevote(5))


def test_one_observation_serves_every_key_of_the_chain(tmp_path):
    site = RotationCluster(tmp_path)
    site.rotate(site.names[0])
    restart(site.cluster)
    process = site.cluster.running[0]
    site.cluster.sentries[0].connect(process.host.name)
    site.cluster.run(2)
    pending = process.replica.keys[NEXT].filters
    for newest in (20, 21):
        assert pending.awaits_block
        shown = ChainObservation(CHAIN, newest + 1, newest, process.host.wall())
        for response in (shown, VoteObservation()):
            process.open_key.observe("sentry", response, process.host.clock())
    assert not pending.awaits_block


@pytest.mark.parametrize("power", [False, True])
def test_rotated_key_starts_with_no_more_trust_than_its_predecessor(tmp_path, power):
    """After a restore, the new key's guards may be repeating an activation that was followed by votes."""
    site = RotationCluster(tmp_path)
    restart(site.cluster, power=power)
    site.rotate(site.names[0])
    assert {process.replica.keys[NEXT].guards.report.is_intact for process in site.cluster.running} == {not power}


@DEPLOYMENTS
@pytest.mark.parametrize(("seconds", "is_signed"), [(55, True), (61, False)])
def test_replicas_that_were_stopped_for_over_a_minute_need_proof(tmp_path, size, threshold, seconds, is_signed):
    life = signing(tmp_path, size, threshold)
    life.cluster.run(100)
    life.cluster.kill(*life.cluster.hosts)
    life.cluster.run(seconds)
    life.cluster.start()
    life.cluster.run(3)
    assert life.ask(prevote(4)) is is_signed


@DEPLOYMENTS
def test_flapping_link_costs_a_rebooted_cluster_only_one_block(tmp_path, size, threshold):
    life = rebooted(tmp_path, size, threshold, trouble="")
    signed = []
    for _ in range(4):
        signed.append(life.block())
        stop_node(life.cluster)
    assert signed == [False, True, True, True]


@pytest.mark.parametrize("power", [False, True])
def test_reset_confirms_the_new_chain_until_the_hosts_reboot(tmp_path, power):
    life = rebooted(tmp_path)
    lower(life.cluster, *life.cluster.hosts)
    life.cluster.run(2)
    restart(life.cluster, power=power)
    assert life.ask(prevote(1)) is not power


def test_idle_guard_stays_verified_unless_its_process_is_paused(tmp_path):
    cluster = signing(tmp_path, 1).cluster
    filters = cluster.running[0].open_key.filters
    cluster.run(5)
    assert filters.state == "verified"
    cluster.stop("node-0")
    cluster.run(3)
    cluster.resume("node-0")
    cluster.run(0.3)
    assert filters.state == "intact"
