"""Durability of the Raft term and vote, and voting rules after a restart."""

from cmkms.cluster.codec import AnswerPreVote, GrantVote, LogEnd, RequestPreVote, RequestVote, decode, encode
from cmkms.cluster.peers.messages import RaftMessage
from cmkms.cluster.terms import FileTermStore, TermVote
from tests.sim.cluster.cluster import Cluster
from tests.unit.cluster.isolated_member import IsolatedMember

UNPADDED = bytes.fromhex("434d4b4d5354524d00010000000000000007066e6f64652d3169b2ccf8")
"""What the previous release stores for a vote for node-1 in term 7."""


def test_file_is_overwritten_in_place_whatever_the_vote(tmp_path):
    path = tmp_path / "@term"
    warnings = []
    store = FileTermStore(path, warnings.append)
    path.write_bytes(UNPADDED)
    assert store.load() == TermVote(7, "node-1")

    inodes = set()
    for vote in (TermVote(8, "n" * 255), TermVote(9, None), TermVote(9, "node-2")):
        store.store(vote)
        assert store.load() == vote
        inodes.add(path.stat().st_ino)
    assert len(inodes) == 1
    assert not warnings


def test_damaged_file_is_ignored_with_a_warning_and_then_replaced(tmp_path):
    path = tmp_path / "@term"
    warnings = []
    store = FileTermStore(path, warnings.append)
    damaged = [b"", UNPADDED[:-1], UNPADDED + b"x", UNPADDED.replace(b"\7", b"\6"), bytes(1000)]
    for count, data in enumerate(damaged, 1):
        path.write_bytes(data)
        assert store.load() == TermVote(0, None)
        store.store(TermVote(count, None))
        assert store.load() == TermVote(count, None)
        assert len(warnings) == count


def test_symbolic_link_is_replaced_rather_than_followed(tmp_path):
    target = tmp_path / "target"
    FileTermStore(target, print).store(TermVote(1, None))
    (tmp_path / "@term").symlink_to(target)
    FileTermStore(tmp_path / "@term", print).store(TermVote(2, None))
    assert FileTermStore(target, print).load() == TermVote(1, None)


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
