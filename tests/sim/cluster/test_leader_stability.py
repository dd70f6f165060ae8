"""Leadership stays where it is while no other replica could do better."""

import pytest

from cmkms.signing.pending_votes import PendingRequest, hrs_and_sign_bytes
from tests.sim.cluster.shorthands import signed_up_to
from tests.support.votes import BLOCK_B, KEY, precommit, prevote


def hold_votes(cluster):
    """Make every guard hold new votes for ten seconds, by showing it a conflicting signature on the chain."""
    _, conflicting = hrs_and_sign_bytes(precommit(10, block=BLOCK_B))
    for process in cluster.running:
        process.host.besieged = True
        process.run(lambda chain=process.open_key: chain.observe_precommit(conflicting, KEY.sign(conflicting)))


@pytest.mark.parametrize("replicas", [3, 2])
def test_term_stays_while_the_guards_hold_a_vote(tmp_path, replicas):
    cluster = signed_up_to(tmp_path, 10)
    cluster.kill(*cluster.others[replicas - 1 :])
    cluster.run(2)
    hold_votes(cluster)
    answers = []
    leader = cluster.process(cluster.leader)
    term = leader.replica.leadership.term
    leader.run(lambda: leader.open_key.signer.submit(PendingRequest(prevote(11), answers.append, lambda: None)))
    cluster.run(8)
    assert (answers, leader.replica.leadership.term) == ([], term)


def test_leadership_does_not_follow_a_node_whose_vote_is_held(tmp_path):
    cluster = signed_up_to(tmp_path, 10)
    term = cluster.process(cluster.leader).replica.leadership.term
    node = cluster.sentries[0]
    hold_votes(cluster)
    for name in cluster.others:
        node.give_up()
        node.connect(name)
        node.begin()
        cluster.run(4)
    assert cluster.process(cluster.leader).replica.leadership.term == term
