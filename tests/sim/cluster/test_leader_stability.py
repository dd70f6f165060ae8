"""Leadership stays where it is while no other replica could do better."""

import pytest

from cmkms.signing.pending_votes import PendingRequest, hrs_and_sign_bytes
from tests.sim.cluster.shorthands import signed_up_to
from tests.support.votes import BLOCK_B, KEY, precommit, prevote


@pytest.mark.parametrize("replicas", [3, 2])
def test_term_stays_while_the_guards_hold_a_vote(tmp_path, replicas):
    cluster = signed_up_to(tmp_path, 10)
    cluster.kill(*cluster.others[replicas - 1 :])
    cluster.run(2)
    # A conflicting signature on the chain makes every guard hold new votes for ten seconds.
    _, conflicting = hrs_and_sign_bytes(precommit(10, block=BLOCK_B))
    for process in cluster.running:
        process.host.besieged = True
        process.run(lambda chain=process.chain: chain.observe_precommit(conflicting, KEY.sign(conflicting)))
    answers, leader = [], cluster.process(cluster.holder)
    term = leader.replica.leadership.term
    leader.run(lambda: leader.chain.signer.submit(PendingRequest(prevote(11), answers.append, lambda: None)))
    cluster.run(8)
    assert (answers, leader.replica.leadership.term) == ([], term)
