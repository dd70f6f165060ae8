"""A replica that holds a vote, or has no node, names the reason."""

import pytest

from cmkms.common.reports import Stage
from cmkms.diagnosis.stalls import why_held, why_unserved
from cmkms.monitoring.timeline import STALL_SECONDS
from cmkms.signing.pending_votes import PendingRequest, hrs_and_sign_bytes
from tests.sim.cluster.shorthands import signed_up_to, stop_node
from tests.support.votes import BLOCK_B, KEY, precommit, prevote


def held_at(cluster, process, failed_disks=()):
    """Send a vote to a replica, and return its diagnosis a second later."""
    process.run(lambda: process.open_key.signer.submit(PendingRequest(prevote(11), lambda _answer: None)))
    cluster.run(1)
    pending, _ = process.open_key.signer.longest_held(STALL_SECONDS)
    return why_held(process.open_key, pending, failed_disks)


@pytest.mark.parametrize("threshold", [0, 2], ids=["whole-key", "shares"])
def test_lost_quorum(tmp_path, threshold):
    cluster = signed_up_to(tmp_path, 10, threshold=threshold)
    cluster.kill(*(killed := cluster.others))
    cluster.run(2)
    stall = held_at(cluster, cluster.running[0])
    assert (stall.stage, all(name in stall.detail for name in killed)) == (Stage.QUORUM, True)


@pytest.mark.parametrize(("failed", "stage"), [(2, Stage.FAILED_DISK), (1, Stage.QUORUM)])
def test_failed_disks_are_blamed_only_if_they_alone_cost_the_quorum(tmp_path, failed, stage):
    cluster = signed_up_to(tmp_path, 10)
    leader = cluster.process(cluster.leader)
    others = cluster.others
    for process in map(cluster.process, others):
        process.host.besieged = True
        process.run(lambda guard=process.open_key.guard: guard.disable("a write failed"))
    cluster.run(2)
    assert held_at(cluster, leader, others[:failed]).stage is stage


def test_suspected_second_signer(tmp_path):
    cluster = signed_up_to(tmp_path, 10)
    _, conflicting = hrs_and_sign_bytes(precommit(10, block=BLOCK_B))
    for process in cluster.running:
        process.host.besieged = True
        process.run(lambda chain=process.open_key: chain.observe_precommit(conflicting, KEY.sign(conflicting)))
    assert held_at(cluster, cluster.process(cluster.leader)).stage is Stage.CUSTODY


def test_misses_of_another_signer_are_not_blamed_on_the_node(tmp_path):
    cluster = signed_up_to(tmp_path, 10)
    stop_node(cluster)
    leader = cluster.process(cluster.leader)
    assert why_unserved(leader.open_key, (), ()).stage is Stage.CONNECTION
    leader.run(leader.open_key.export_key)
    assert why_unserved(leader.open_key, (), ()).stage is Stage.PROCESSING
