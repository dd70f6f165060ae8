"""Durability of the Raft term and vote, and voting rules after a restart."""

from cmkms.cluster.codec import AnswerPreVote, GrantVote, LogEnd, RequestPreVote, RequestVote, decode, encode
from cmkms.cluster.peers.messages import RaftMessage
from cmkms.cluster.terms import TermVote
from tests.sim.cluster.cluster import Cluster
from tests.unit.cluster.isolated_member import IsolatedMember


def test_vote_is_durable_before_it_is_sent(tmp_path):
    cluster = Cluster(tmp_path)
    voted = []
    cluster.start()

    def watched(send):
        def say(process, member, message):
            if isinstance(message, RaftMessage) and isinstance(vote := decode(message.data), GrantVote):
                assert process.host.terms.load() == TermVote(vote.term, member)
                voted.append(vote)
            return send(process, member, message)

        return say

    cluster.links.send = watched(cluster.links.send)
    assert cluster.run(3, until=lambda: bool(cluster.leader))
    assert voted


def test_restarted_member_does_not_vote_twice_in_one_term():
    alone = IsolatedMember(3, TermVote(1, "node-1"))
    alone.now += 10
    for term in (1, 2):
        alone.received("node-2", encode(RequestVote(term, LogEnd(1, 1), transfer=False)))
    assert [message for message in alone.sent_messages if isinstance(message, GrantVote)] == [GrantVote(2)]


def test_restarted_member_does_not_vote_until_any_lease_has_expired():
    """node-1 may hold a lease that this member acknowledged before it restarted."""
    alone = IsolatedMember(3, TermVote(1, "node-1"))
    for seconds in (0.0, 0.3, 0.3):
        alone.now += seconds
        alone.received("node-2", encode(RequestPreVote(2, LogEnd(1, 1), "node-1")))
        alone.received("node-2", encode(RequestVote(2, LogEnd(1, 1), transfer=False)))
    answers = [message for message in alone.sent_messages if isinstance(message, AnswerPreVote | GrantVote)]
    assert answers == [
        *[AnswerPreVote(2, granted=False, own_term=1)] * 2,
        AnswerPreVote(2, granted=True, own_term=1),
        GrantVote(2),
    ]
