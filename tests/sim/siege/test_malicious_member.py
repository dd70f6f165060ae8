"""Check that one malicious member can neither violate safety nor stop a cluster that does not need it."""

import pytest
from msgspec import msgpack

from cmkms.cluster.peers.messages import RosterMessage
from cmkms.common.reports import RejectedBecause
from cmkms.core.guard.decide import MAX_HEIGHT_JUMP
from cmkms.core.guard.messages import Accept
from cmkms.replica.membership import messages as roster_messages
from cmkms.signing.answers import Rejected
from cmkms.signing.messages import Forward, Forwarded
from cmkms.signing.pending_votes import hrs_and_sign_bytes
from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.operators import CHANGE_SECONDS, begin_change, change, lower, try_to_change
from tests.sim.siege.__main__ import live
from tests.support.votes import CHAIN, prevote

LIAR = "node-2"
HONEST = ("node-0", "node-1")
HEALING_SECONDS = 20.0


@pytest.mark.parametrize("seed", [2, 3, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(4, 8))])
def test_simulation_with_malicious_member_has_no_violations(seed):
    """One seed of each simulation always runs, so that the attacker keeps up with the code that it imitates."""
    live(seed)


def test_member_cannot_prevent_its_removal(tmp_path):
    cluster = Cluster(tmp_path, 3, seed=7).up()
    cluster.process(LIAR).open_key.roster_change.received = lambda *_: None
    change(cluster, "node-0", *HONEST)
    assert {member.id for member in cluster.process("node-1").open_key.roster.members} == {*HONEST}


def test_removal_does_not_wait_for_silent_member(tmp_path):
    cluster = Cluster(tmp_path, 3, seed=7, threshold=2).up()
    network = cluster.process(LIAR).network
    send = network.send
    network.send = lambda member, message: isinstance(message, RosterMessage) or send(member, message)
    for name in HONEST:
        cluster.links.end(frozenset((name, LIAR)))  # so that they forget its earlier messages
    cluster.run(1)
    for name in HONEST:
        begin_change(cluster, name, *HONEST)
    cluster.run(CHANGE_SECONDS)
    assert {member.id for member in cluster.process("node-1").open_key.roster.members} == {*HONEST}


@pytest.mark.parametrize("far", [2**62, 2**64 - 1])
def test_huge_ballot_from_one_member_does_not_raise_others(tmp_path, far):
    cluster = Cluster(tmp_path, 3, seed=7, threshold=2).up()
    cluster.kill("node-1")
    cluster.run(1)
    liar = cluster.process(LIAR)
    behind = RosterMessage(CHAIN, msgpack.encode(roster_messages.BallotRejected(far, "")))
    liar.open_key.roster_change.received = lambda *_: cluster.links.send(liar, "node-0", behind)
    for name in ("node-0", LIAR):
        try_to_change(cluster, name, "node-0", LIAR)
    cluster.run(3)
    del liar.open_key.roster_change.received
    assert cluster.run(30, until=lambda: len(cluster.process("node-0").open_key.roster.members) == 2)


def test_used_up_heights_need_approval_of_all_operators(tmp_path):
    """This is a known limitation: only nodes know the chain's height, and most replicas have no node."""
    cluster = Cluster(tmp_path, 3, seed=7).up()
    assert cluster.ask(prevote(1000)).signed
    process = cluster.process(LIAR)
    record = process.open_key.guard.record
    height = 1000
    for number in range(30):
        height += MAX_HEIGHT_JUMP
        # The guards skip the first of the two heights.
        for data in (hrs_and_sign_bytes(prevote(at_height))[1] for at_height in (height - 1, height)):
            cluster.judge.allow(data)
            asked = Accept(number, 10**6, CHAIN, record.key_hash, record.roster_id, data)
            for name in HONEST:
                cluster.links.send(process, name, asked)
            cluster.run(0.01)
    assert cluster.hosts["node-0"].watermark[0].height == 1000 + 30 * MAX_HEIGHT_JUMP
    change(cluster, "node-0", *HONEST)
    cluster.kill(LIAR)
    assert not cluster.ask(prevote(1001)).signed
    lower(cluster, *HONEST, height=1000)
    cluster.run(3)
    assert cluster.ask(prevote(1002)).signed


def test_malicious_leader_cannot_refuse_needed_vote(tmp_path):
    cluster = Cluster(tmp_path, 3, seed=7).up()
    assert cluster.ask(prevote(1)).signed
    liar = cluster.process(cluster.leader)
    received = liar.network.handlers.received

    def refuse(member, message):
        if not isinstance(message, Forward):
            received(member, message)
            return
        no = Rejected(RejectedBecause.CONFLICT, "another block is signed")
        cluster.links.send(liar, member, Forwarded(message.rpc, CHAIN, no))

    liar.network.handlers.received = refuse
    cluster.sentries[0].connect(cluster.others[0])
    asked = cluster.sentries[0].ask(prevote(2))
    cluster.run(1)
    assert asked.answer is None
    cluster.kill(liar.host.name)
    assert cluster.run(HEALING_SECONDS, until=lambda: asked.signed)
