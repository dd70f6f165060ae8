"""Running guards export only a state that they know to cover every vote. The cluster has signed up to height 3."""

import pytest

from cmkms.core.guard.custody import Holder
from cmkms.core.votes.hrs import HRS, Step, end_of
from cmkms.keys.state_file import SignState
from cmkms.replica.control.replies import ExportDoubt
from cmkms.replica.control.requests import ExportKey, GetExportStatus, OpenHeight, ReclaimKey
from cmkms.signing.pending_votes import hrs_and_sign_bytes
from tests.sim.cluster.control import handle
from tests.sim.cluster.operators import copy_state
from tests.sim.cluster.rotation import NEXT, RotationCluster
from tests.sim.cluster.shorthands import restart, stop_node
from tests.sim.honest.shorthands import rebooted, signing
from tests.support.votes import BLOCK_B, CHAIN, prevote

LAST_VOTE = HRS(3, 0, Step.PRECOMMIT)
LAYOUTS = pytest.mark.parametrize("layout", [(1, 0), (3, 0), (3, 2), (5, 4)], ids=str)


def send(cluster, request, name="node-0"):
    reply = handle(cluster.process(name).replica, request)
    cluster.run(1)
    return reply


def custodies(cluster):
    return [key.custody.own for process in cluster.running for key in process.replica.keys.values()]


def export(cluster, name="node-0"):
    """Return the state of an export that succeeds."""
    status = send(cluster, ExportKey(chain=CHAIN), name)
    assert (status.doubt, status.obstacle) == (None, None)
    assert send(cluster, GetExportStatus(chain=CHAIN), name).has_stopped
    return status.last


def refusal(cluster):
    """Return the doubt or the obstacle for which every running replica refuses an export, and changes nothing."""
    before = custodies(cluster)
    replies = [send(cluster, ExportKey(chain=CHAIN), process.host.name) for process in cluster.running]
    assert custodies(cluster) == before
    (reason,) = {reply.obstacle or reply.doubt for reply in replies}
    return reason


def confirm(cluster, height):
    for process in cluster.running[:2]:
        send(cluster, OpenHeight(chain=CHAIN, height=height), process.host.name)


def idle(life):
    stop_node(life.cluster)
    return life.cluster


@LAYOUTS
class TestEveryLayout:
    def test_intact_guards_export_the_last_vote_with_its_signature(self, tmp_path, layout):
        state = export(idle(signing(tmp_path, *layout)))
        assert (state.hrs, state.signature is not None) == (LAST_VOTE, True)

    def test_repeated_export_is_refused_even_after_a_restart(self, tmp_path, layout):
        cluster = idle(signing(tmp_path, *layout))
        export(cluster)
        assert refusal(cluster) is ExportDoubt.EXPORTED
        restart(cluster, power=False)
        assert refusal(cluster) is ExportDoubt.EXPORTED

    def test_export_after_a_reboot_needs_proof_and_blocks_the_heights_below_it(self, tmp_path, layout):
        cluster = idle(rebooted(tmp_path, *layout))
        assert refusal(cluster) is ExportDoubt.LOST_VOTES
        confirm(cluster, 7)
        assert export(cluster).hrs == end_of(6)


def test_export_after_a_reclaim_is_refused(tmp_path):
    cluster = idle(signing(tmp_path))
    export(cluster)
    send(cluster, ReclaimKey(chain=CHAIN))
    assert refusal(cluster) is ExportDoubt.OTHER_SIGNER


def test_export_after_an_import_is_refused(tmp_path):
    life = signing(tmp_path)
    life.chain.trouble = "silent"
    cluster = idle(life)
    copy_state(cluster.hosts["node-1"], 5)
    cluster.run(3)
    assert refusal(cluster) is ExportDoubt.OTHER_SIGNER


def test_export_after_a_takeover_is_refused(tmp_path):
    cluster = idle(signing(tmp_path))
    cluster.process("node-2").open_key.custody.transfer(Holder.TAKEN)
    cluster.run(2)
    assert refusal(cluster) is ExportDoubt.TAKEN


def test_intact_majority_does_not_overrule_a_guard_that_has_seen_another_signer(tmp_path):
    life = signing(tmp_path)
    life.chain.trouble = "silent"
    cluster = idle(life)
    cluster.process("node-2").open_key.guard.mark_unproven()
    cluster.run(2)
    assert refusal(cluster) is ExportDoubt.OTHER_SIGNER
    confirm(cluster, 7)
    assert export(cluster).hrs == end_of(6)


@pytest.mark.parametrize(("names", "doubt"), [(["node-0"], None), (["node-1", "node-2"], ExportDoubt.LOST_VOTES)])
def test_only_a_majority_of_intact_guards_vouches_for_rebooted_ones(tmp_path, names, doubt):
    cluster = idle(signing(tmp_path))
    cluster.cut_power(*names)
    cluster.start(*names)
    cluster.run(3)
    assert send(cluster, GetExportStatus(chain=CHAIN)).doubt is doubt


def test_proof_of_one_guard_does_not_speak_for_peers_that_have_rebooted_since(tmp_path):
    cluster = idle(rebooted(tmp_path))
    confirm(cluster, 4)
    cluster.cut_power("node-1", "node-2")
    cluster.start("node-1", "node-2")
    cluster.run(3)
    assert refusal(cluster) is ExportDoubt.LOST_VOTES


def test_replica_that_is_cut_off_cannot_export_even_with_a_bound(tmp_path):
    cluster = idle(signing(tmp_path))
    cluster.isolate("node-0")
    cluster.run(5)
    assert "only 1 of 3" in send(cluster, ExportKey(chain=CHAIN, despite_doubt=True)).obstacle
    assert all(custody.is_ours for custody in custodies(cluster))


def test_replica_that_has_missed_votes_exports_those_of_its_peers(tmp_path):
    life = signing(tmp_path)
    life.cluster.kill("node-0")
    life.cluster.run(3)
    assert life.block()
    cluster = idle(life)
    cluster.start("node-0")
    cluster.run(3)
    assert export(cluster).hrs == HRS(4, 0, Step.PRECOMMIT)


def test_export_is_incomplete_while_only_the_local_guard_has_stopped(tmp_path):
    cluster = idle(signing(tmp_path))
    cluster.isolate("node-0")  # Its peers still count as connected.
    assert send(cluster, ExportKey(chain=CHAIN)).obstacle is None
    assert not send(cluster, GetExportStatus(chain=CHAIN)).has_stopped


def test_doubt_about_the_next_key_of_a_rotation_prevents_the_export_of_both(tmp_path):
    site = RotationCluster(tmp_path)
    site.rotate("node-0")
    cluster = site.cluster
    stop_node(cluster)
    for process in cluster.running:
        process.replica.keys[NEXT].guard.mark_unproven()
    cluster.run(2)
    assert refusal(cluster) is ExportDoubt.OTHER_SIGNER


@pytest.mark.parametrize("are_split", [False, True])
def test_vote_without_a_signature_is_exported_only_if_the_guards_agree_on_it(tmp_path, are_split):
    cluster = idle(signing(tmp_path))
    hrs, vote = hrs_and_sign_bytes(prevote(4))
    _, other_vote = hrs_and_sign_bytes(prevote(4, block=BLOCK_B))
    for name, sign_bytes in (("node-0", vote), ("node-1", other_vote if are_split else vote)):
        cluster.judge.allow(sign_bytes)
        cluster.process(name).open_key.guard.raise_to(hrs, sign_bytes)
    cluster.run(2)
    assert export(cluster) == SignState(hrs, None if are_split else vote)
