"""A state file that is imported on one replica makes every guard need proof.

The cluster has signed up to height 3. The file ends at 5, but the other signer may have voted at 6, and the sentry is
silent.
"""

import pytest
from msgspec.structs import replace

from cmkms.core.guard.custody import NEVER_TRANSFERRED, Custody
from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.roster import Watermark
from cmkms.core.votes.hrs import HRS, Step, end_of
from cmkms.core.votes.signbytes import vote_sign_bytes
from cmkms.keys.state_file import SignState, render_state
from cmkms.replica.home.guard_recovery import import_state
from tests.sim.cluster.operators import change, copy_state, home_alone, renew_guard, write_state
from tests.sim.cluster.rotation import NEXT, RotationCluster
from tests.sim.cluster.shorthands import restart, stop_node
from tests.sim.honest.shorthands import do, signing
from tests.support.votes import CHAIN, prevote


def idle(folder, *deployment):
    life = signing(folder, *deployment)
    life.chain.trouble = "silent"
    stop_node(life.cluster)
    return life


def hand_over(life, height=5, name="node-0"):
    """Put the file into a running replica's home, and wait as `cmkms cluster activate --from` does."""
    host = life.cluster.hosts[name]
    copy_state(host, height)
    life.cluster.run(5, until=lambda: not host.files.state_file.exists())
    return not host.files.state_file.exists()


def import_while_stopped(life, write=copy_state):
    """Run `cmkms state import`, which leaves no state file in the home."""
    host = life.cluster.hosts["node-0"]
    if host.process is not None:
        life.cluster.kill(host.name)
    write(host, 5)
    with home_alone(host) as files:
        import_state(replace(files, members=host.names), Disk(), files.state_file)
    host.files.state_file.unlink()
    life.cluster.start(host.name)


def import_without_a_signature(life):
    import_while_stopped(life, write_state)


def copy_while_stopped(life):
    life.cluster.kill("node-0")
    copy_state(life.cluster.hosts["node-0"], 5)
    life.cluster.start("node-0")


def records(life):
    life.cluster.run(4)
    return [process.open_key.guard.record for process in life.cluster.running]


@pytest.mark.parametrize("deployment", [(3, 0), (5, 4)], ids=str)
@pytest.mark.parametrize("give", [hand_over, import_while_stopped, copy_while_stopped, import_without_a_signature])
def test_every_guard_becomes_unproven_by_a_single_reclaim(tmp_path, deployment, give):
    life = idle(tmp_path, *deployment)
    give(life)
    assert {(record.is_unproven, record.custody.counter) for record in records(life)} == {(True, 1)}
    assert not life.ask(prevote(6))


@pytest.mark.parametrize("deployment", [(3, 0), (3, 2)], ids=str)
def test_import_is_complete_only_once_a_majority_is_unproven(tmp_path, deployment):
    life = idle(tmp_path, *deployment)
    assert hand_over(life)
    assert 2 * sum(process.open_key.guard.record.is_unproven for process in life.cluster.running) > deployment[0]


def test_four_of_five_shares_with_a_member_offline_follow_a_single_import(tmp_path):
    life = idle(tmp_path, 5, 4)
    life.cluster.kill("node-4")
    assert hand_over(life)
    assert all(record.is_unproven for record in records(life))


def test_import_does_not_undo_a_later_export_that_the_importing_replica_has_missed(tmp_path):
    life = idle(tmp_path)
    life.cluster.isolate("node-0")
    life.cluster.running[0].open_key.guard.adopt_custody(Custody(3))  # Imports that no peer has followed.
    life.cluster.run(5)
    life.cluster.process("node-1").open_key.export_key()
    life.cluster.run(1)
    life.cluster.heal()
    life.cluster.run(10)
    assert all(record.is_exported for record in records(life))


def test_majority_that_has_only_copied_the_vote_does_not_complete_the_import(tmp_path):
    life = idle(tmp_path, 3, 3)
    life.cluster.kill("node-2")
    assert not hand_over(life)


def test_guard_that_was_offline_learns_of_it_without_the_importing_replica(tmp_path):
    life = idle(tmp_path)
    life.cluster.kill("node-2")
    assert hand_over(life)
    life.cluster.kill("node-0")
    life.cluster.start("node-2")
    assert all(record.is_unproven for record in records(life))


def test_restart_between_passing_on_the_signature_and_the_reclaim_loses_nothing(tmp_path):
    life = idle(tmp_path)
    vote = copy_state(life.cluster.hosts["node-0"], 5)
    for process in life.cluster.running:
        process.open_key.guard.raise_to(HRS(5, 0, Step.PRECOMMIT), vote, elsewhere=process is life.cluster.running[0])
    life.cluster.kill("node-0")
    life.cluster.start("node-0")
    assert all(record.is_unproven for record in records(life))


def test_restart_while_an_offline_import_waits_for_a_quorum_loses_nothing(tmp_path):
    life = idle(tmp_path, 5, 4)
    life.cluster.kill("node-3", "node-4")
    import_while_stopped(life)
    assert {(record.hrs.height, record.custody) for record in records(life)} == {(5, NEVER_TRANSFERRED)}
    life.cluster.kill("node-0")
    life.cluster.start("node-3", "node-4")
    assert {record.hrs.height for record in records(life)} == {5}
    life.cluster.start("node-0")
    assert all(record.is_unproven for record in records(life))


def test_restart_of_an_unproven_guard_that_the_others_have_passed_leaves_them_intact(tmp_path):
    life = signing(tmp_path)
    life.cluster.running[0].open_key.guard.raise_to(end_of(3), None, elsewhere=True)
    life.cluster.kill("node-0")
    assert life.block()
    life.cluster.start("node-0")
    assert [record.is_unproven for record in records(life)] == [True, False, False]


def sign_without_node_0(life):
    """Let the others end their doubt, and raise `node-0` to their vote. The chain then halts."""
    life.cluster.kill("node-0")
    do(life, "open", height=6)
    assert life.ask(prevote(6))
    life.cluster.start("node-0")


def reclaim(life):
    key = life.cluster.running[0].open_key
    key.export_key()
    life.cluster.run(3)
    key.reclaim_key()


def import_everywhere(life):
    life.cluster.kill(*life.cluster.hosts)
    for host in life.cluster.hosts.values():
        write_state(host, 5)
        with home_alone(host) as files:
            import_state(replace(files, members=host.names), Disk(), files.state_file)
        host.files.state_file.unlink()
    life.cluster.start()


@pytest.mark.parametrize("raise_doubt", [reclaim, hand_over, import_while_stopped, import_everywhere])
def test_restart_of_the_last_unproven_guard_leaves_the_others_intact(tmp_path, raise_doubt):
    life = idle(tmp_path)
    raise_doubt(life)
    assert all(record.is_unproven for record in records(life))
    sign_without_node_0(life)
    for _ in range(2):
        assert [(record.hrs.height, record.is_unproven) for record in records(life)] == [
            (6, True),
            (6, False),
            (6, False),
        ]
        life.cluster.kill("node-0")
        life.cluster.start("node-0")


def see_unknown_vote(life):
    for process in life.cluster.running:
        process.open_key.guard.mark_unproven()


@pytest.mark.parametrize("deployment", [(3, 0), (3, 2), (5, 4)], ids=str)
@pytest.mark.parametrize("is_unproven", [False, True])
def test_joining_guard_is_unproven_only_if_its_peers_are(tmp_path, deployment, is_unproven):
    """No reclaim tells the new guard, because the key has never changed hands."""
    life = idle(tmp_path, *deployment)
    if is_unproven:
        see_unknown_vote(life)
    renew_guard(life.cluster, "node-2")
    change(life.cluster, "node-0")
    restart(life.cluster)
    states = {(record.roster_id.number, record.custody, record.is_unproven) for record in records(life)}
    assert states == {(2, NEVER_TRANSFERRED, is_unproven)}


def test_membership_change_spreads_no_doubt_to_a_guard_that_stays(tmp_path):
    life = idle(tmp_path)
    life.cluster.running[0].open_key.guard.mark_unproven()
    renew_guard(life.cluster, "node-2")
    change(life.cluster, "node-0")
    assert [record.is_unproven for record in records(life)] == [True, False, True]


def test_import_for_a_rotated_key_leaves_the_other_key_intact(tmp_path):
    site = RotationCluster(tmp_path)
    site.rotate("node-0")
    rotated = site.cluster.running[0].replica.keys[NEXT]
    vote = vote_sign_bytes(CHAIN, prevote(20).vote)
    state = SignState(HRS(20, 0, Step.PREVOTE), vote, rotated.consensus_key.sign(vote))
    rotated.files.state_file.write_bytes(render_state(state))
    site.cluster.run(4)
    for process in site.cluster.running:
        assert [key_id for key_id, key in process.replica.keys.items() if key.guard.record.is_unproven] == [NEXT]


def test_second_import_is_followed_after_even_the_briefest_disconnection(tmp_path):
    life = signing(tmp_path)
    assert hand_over(life, height=4)
    assert not hand_over(life)  # While the node stays connected, the peers follow only one reclaim.
    for process in life.cluster.running:
        process.run(process.open_key.node_disconnected)
    assert {record.custody.counter for record in records(life)} == {2}


def test_replaced_guard_learns_of_it(tmp_path):
    life = idle(tmp_path)
    assert hand_over(life)
    renew_guard(life.cluster, "node-2")
    change(life.cluster, "node-0")
    assert all(record.armed and record.is_unproven for record in records(life))


def test_replica_that_missed_a_reclaim_still_reaches_the_others(tmp_path):
    life = idle(tmp_path)
    life.cluster.kill("node-0")
    life.cluster.running[0].open_key.export_key()
    life.cluster.run(3)
    life.cluster.running[0].open_key.reclaim_key()
    life.cluster.run(3)
    do(life, "open", height=4)
    assert life.ask(prevote(4))
    stop_node(life.cluster)
    import_while_stopped(life)
    assert all(record.is_unproven for record in records(life))


def test_replica_that_missed_an_export_does_not_undo_it(tmp_path):
    life = idle(tmp_path)
    life.cluster.isolate("node-0")
    life.cluster.run(5)
    life.cluster.process("node-1").open_key.export_key()
    assert not any(hand_over(life, height=height) for height in (5, 6, 7))
    life.cluster.heal()
    life.cluster.run(10)
    assert all(record.is_exported for record in records(life))


def test_second_import_voids_a_confirmation_on_every_guard(tmp_path):
    life = idle(tmp_path)
    assert hand_over(life, height=4)
    do(life, "open", height=6)
    assert hand_over(life)
    assert not life.ask(prevote(6))


def test_confirmation_ends_the_doubt_even_after_a_restart(tmp_path):
    life = idle(tmp_path)
    assert hand_over(life)
    life.cluster.run(1)
    restart(life.cluster)
    do(life, "open", height=6)
    assert life.ask(prevote(6))
    assert {record.custody.counter for record in records(life)} == {1}


def test_file_that_the_cluster_has_passed_interrupts_nothing(tmp_path):
    life = idle(tmp_path)
    assert hand_over(life, height=2)
    assert {(record.is_unproven, record.custody) for record in records(life)} == {(False, NEVER_TRANSFERRED)}


def test_disabled_guard_does_not_count_toward_the_majority_that_knows_the_file(tmp_path):
    life = idle(tmp_path)
    life.cluster.kill("node-2")
    life.cluster.process("node-1").open_key.guard.disable("the disk has failed")
    life.cluster.run(3)
    assert not hand_over(life, height=2)


def test_reclaim_is_due_as_soon_as_the_vote_is_noted_and_dropped_by_an_export(tmp_path):
    key = idle(tmp_path).cluster.running[0].open_key
    key.guard.raise_to(end_of(5), None, elsewhere=True)
    key.custody.note_import(Watermark(end_of(5)))
    assert key.custody.has_unshared_import
    key.export_key()
    assert not key.custody.share_import(key.roster)
    assert not key.custody.has_unshared_import
