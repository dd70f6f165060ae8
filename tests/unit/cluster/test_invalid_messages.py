"""Raft robustness: unknown senders and invalid, repeated or late messages cannot disrupt leader election."""

import pytest

from cmkms.cluster import raft
from cmkms.cluster.codec import Acknowledge, AppendEntries, GrantVote, LogEnd, LogEntry, RequestVote, encode
from cmkms.core.errors import PeerError
from tests.support.votes import CHAIN, prevote
from tests.unit.cluster.isolated_member import NAMES, IsolatedMember


def leadership(cluster, name):
    return cluster.process(name).replica.leadership


def test_vote_from_non_voter_is_ignored():
    alone = IsolatedMember(3)
    alone._raft.campaign()
    alone.received("node-7", encode(GrantVote(1)))
    assert not alone._raft.leads


def test_garbage_is_rejected_and_changes_nothing(cluster):
    leader = cluster.leader
    with pytest.raises(PeerError):
        leadership(cluster, leader).received(cluster.others[0], b"garbage")
    cluster.run(1)
    assert cluster.leader == leader


def test_repeated_vote_counts_once():
    """pysyncobj counts votes without tracking their senders (audit S12)."""
    alone = IsolatedMember(5)
    alone._raft.campaign()
    for _ in range(4):
        alone.received("node-1", encode(GrantVote(1)))
    assert not alone._raft.leads
    alone.received("node-2", encode(GrantVote(1)))
    assert alone._raft.leads


def test_acknowledgment_from_another_term_neither_renews_lease_nor_commits():
    """pysyncobj's acknowledgments carry no term (audit S11)."""
    alone = IsolatedMember(3)
    alone._raft.campaign()
    for name in NAMES[1:3]:
        alone.received(name, encode(GrantVote(1)))
    for term in (0, 2):
        alone.received("node-1", encode(Acknowledge(term, sent=100.0, next_index=3, reset=False, success=True)))
    alone.tick()
    assert (alone.leads, alone._raft.raftCommitIndex) == (False, 1)
    alone.received("node-1", encode(Acknowledge(term=1, sent=100.0, next_index=3, reset=False, success=True)))
    alone.tick()
    assert (alone.leads, alone._raft.raftCommitIndex) == (True, 2)


def test_vote_request_does_not_depose_a_leader(cluster):
    leader = cluster.leader
    (liar, other) = cluster.others
    term = leadership(cluster, leader).term
    for name in (leader, other):
        leadership(cluster, name).received(liar, encode(RequestVote(term + 8, LogEnd(9, 99), transfer=False)))
    cluster.run(1)
    assert cluster.leader == leader
    assert {leadership(cluster, name).term for name in cluster.hosts} == {term}


def test_late_append_entries_does_not_truncate_the_view(cluster):
    """Such a message makes pysyncobj drop applied entries (audit S4), but the view keeps their content."""
    assert cluster.ask(prevote(5)).signed
    cluster.run(0.5)
    leader = cluster.leader
    follower = leadership(cluster, cluster.others[0])
    end = follower._raft.log_end
    follower.received(leader, encode(AppendEntries(follower.term, 1.0, end.index, 1, 0, ())))
    assert follower._raft.log_end.index == 1
    assert follower.view.last_issued(CHAIN).hrs.height == 5
    cluster.run(0.5)
    assert follower._raft.log_end == end
    assert follower._raft.raftLastApplied == end.index


def test_leader_that_never_commits_cannot_exhaust_follower_memory():
    alone = IsolatedMember(3)

    def append():
        end = alone._raft.log_end
        batch = AppendEntries(1, 1.0, 1, end.index, end.term, (LogEntry(1, b"\x00"),) * raft.MAX_ENTRIES)
        alone.received("node-2", encode(batch))

    append()
    with pytest.raises(PeerError, match="never commits"):
        append()
