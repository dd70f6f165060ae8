"""A new leader's peek: it reads the watermarks of a majority of guards before it asks any of them to write."""

import pytest
from msgspec.structs import replace

from cmkms.core.guard.decide import Conflict
from cmkms.core.guard.messages import Peeked
from tests.support.guard_records import hrs, precommit
from tests.unit.signing.quorum_harness import ME, QuorumHarness, granted

OURS = precommit(5, at=9)
THEIRS = precommit(5, at=1)


@pytest.fixture
def board():
    """A fully connected cluster with no leader."""
    board = QuorumHarness(3)
    board.all_up()
    return board


def peeked(board, name):
    """Return the reply of `name` to its pending peek."""
    sent = next(sent for sent in board.peeks if sent.to == name)
    board.sent.remove(sent)
    answer = board.answer(sent)
    assert isinstance(answer, Peeked)
    return answer


class TestBeforeAnyWrite:
    def test_nothing_is_written_before_a_majority_has_reported(self, board):
        board.quorum.lead(1)
        board.propose(OURS)
        board.run(ME)
        assert board.accepts == []
        board.clock.advance(10)
        assert board.accepts == []
        board.run("node-2")
        assert board.asked("node-1") == [OURS]

    def test_majority_without_the_local_guard_is_not_enough(self, board):
        board.quorum.lead(1)
        board.propose(OURS)
        board.run("node-1", "node-2")
        assert board.accepts == []
        board.run(ME)
        assert OURS in board.asked("node-1")

    def test_pending_vote_adopts_variant_found_by_peek_in_new_term(self, board):
        board.quorum.lead(1)
        board.run()
        outcomes = board.propose(OURS)
        board.sent.clear()
        board.guards["node-1"].hold(THEIRS)
        board.quorum.lead(3)
        board.run()
        assert granted(outcomes) == [THEIRS]


class TestPeekAnswers:
    """Replies that are needed to complete the peek's quorum."""

    @pytest.fixture
    def waiting(self, board):
        board.quorum.lead(1)
        board.propose(OURS)
        board.run(ME)
        return board

    def test_reply_from_earlier_term_does_not_count(self, waiting):
        waiting.receive("node-1", replace(peeked(waiting, "node-1"), term=0))
        assert waiting.accepts == []

    def test_lost_peek_is_resent(self, waiting):
        waiting.sent.clear()
        waiting.clock.advance(1)
        waiting.run()
        assert OURS in waiting.asked("node-1")


class TestAdoption:
    """If a guard has accepted the vote with a different timestamp, the leader proposes that variant."""

    @pytest.mark.parametrize("holder", ["node-0", "node-1"])
    def test_accepted_variant_is_proposed_from_the_start(self, board, holder):
        board.guards[holder].hold(THEIRS)
        board.quorum.lead(1)
        outcomes = board.propose(OURS)
        board.run("node-0", "node-1")
        assert granted(outcomes) == [THEIRS]
        assert all(sent.sign_bytes != OURS for sent in board.all_sent)

    def test_blocked_hrs_is_not_adopted(self, board):
        board.guards["node-1"].seal(hrs(5, 0, 3))
        board.quorum.lead(1)
        outcomes = board.propose(OURS)
        board.run()
        assert granted(outcomes) == [OURS]


class TestBlocked:
    """One guard has accepted a conflicting vote, so the requested one has no quorum among the connected guards."""

    BLOCK = precommit(5, number=2)

    @pytest.fixture
    def blocked(self, board):
        board.quorum.peer_down("node-2")
        board.unreachable.add("node-2")
        board.guards["node-1"].hold(self.BLOCK)
        board.quorum.lead(1)
        outcomes = board.propose(OURS)
        board.run()
        return outcomes

    def test_blocked_vote_is_granted_when_the_missing_guard_returns(self, board, blocked):
        board.unreachable.clear()
        board.quorum.peer_up("node-2")
        board.run()
        assert granted(blocked) == [OURS]

    def test_vote_is_refused_once_every_connected_guard_conflicts_or_has_moved_on(self, board):
        board.quorum.peer_down("node-2")
        board.unreachable.add("node-2")
        board.guards["node-1"].hold(self.BLOCK)
        board.guards[ME].hold(precommit(6))
        board.quorum.lead(1)
        outcomes = board.propose(OURS)
        board.run()
        assert outcomes == [Conflict(self.BLOCK)]


def test_leader_keeps_its_variant_while_it_can_reach_a_quorum():
    """If two leaders each switched to the other's variant immediately, neither would get three of five guards."""
    board = QuorumHarness(5)
    board.lead()
    board.guards["node-4"].hold(THEIRS)
    outcomes = board.propose(OURS)
    board.run("node-4")
    board.run()
    assert granted(outcomes) == [OURS]
    assert {sign_bytes for name in board.names for sign_bytes in board.asked(name)} == {OURS}


class TestFormerLeader:
    """A guard that has answered a newer leader's peek ignores the former leader."""

    def test_late_request_from_former_leader_does_not_split_the_guards(self, board):
        board.quorum.lead(1)
        board.run()
        former = board.propose(OURS)
        late = board.accepts
        board.sent.clear()
        board.quorum.step_down()
        board.quorum.lead(2)
        board.run()
        board.sent = late
        board.run()
        assert all(guard.accepted == [] for guard in board.guards.values())
        outcomes = board.propose(THEIRS)
        board.run()
        assert (former, granted(outcomes)) == ([], [THEIRS])
