"""Quorum counting: only authenticated roster members that accepted the exact sign-bytes count, each once."""

import pytest
from msgspec.structs import replace

from cmkms.core.guard.decide import Accepted, Refused, RefusedBecause
from cmkms.core.guard.messages import digest_of
from cmkms.core.guard.roster_id import RosterId
from tests.support.guard_records import hrs, precommit
from tests.unit.signing.quorum_harness import ACCEPTED, ME, QuorumHarness, granted

ASKED = precommit(5)


@pytest.fixture
def board():
    board = QuorumHarness(3)
    board.lead()
    return board


@pytest.fixture
def five():
    board = QuorumHarness(5)
    board.lead()
    return board


class TestMajority:
    @pytest.mark.parametrize("pair", [("node-0", "node-1"), ("node-1", "node-2"), ("node-2", "node-0")])
    def test_any_two_of_three_grant(self, board, pair):
        outcomes = board.propose(ASKED)
        board.say(pair[0], ACCEPTED)
        assert outcomes == []
        board.say(pair[1], ACCEPTED)
        assert granted(outcomes) == [ASKED]

    def test_three_of_five_grant_and_two_do_not(self, five):
        outcomes = five.propose(ASKED)
        five.say("node-4", ACCEPTED)
        five.say("node-2", ACCEPTED)
        assert outcomes == []
        five.say("node-0", ACCEPTED)
        assert granted(outcomes) == [ASKED]

    def test_repeated_acceptance_counts(self, board):
        outcomes = board.propose(ASKED)
        board.say("node-1", Accepted(advances=False))
        board.say("node-2", Accepted(advances=False))
        assert granted(outcomes) == [ASKED]

    def test_guards_have_stored_a_vote_before_it_is_granted(self, board):
        outcomes = board.propose(ASKED)
        board.run("node-1", "node-2")
        assert granted(outcomes) == [ASKED]
        assert [guard.record.sign_bytes for guard in board.guards.values()] == [None, ASKED, ASKED]


class TestNotCounted:
    """Each of these replies would complete the quorum if it counted, so one more valid reply must be required."""

    @pytest.fixture
    def asked(self, board):
        self.outcomes = board.propose(ASKED)
        board.say("node-1", ACCEPTED)
        return board

    def assert_pending(self, board):
        assert self.outcomes == []
        board.say("node-0", ACCEPTED)
        assert granted(self.outcomes) == [ASKED]

    def answer(self, board, name="node-2"):
        return board.echo(name, board.question(name), ACCEPTED)

    def test_duplicate_reply(self, board):
        self.outcomes = board.propose(ASKED)
        answer = self.answer(board, "node-1")
        board.receive("node-1", answer)
        board.receive("node-1", answer)
        self.assert_pending(board)

    def test_reply_to_another_members_request(self, asked):
        """node-1 sends the reply that node-2 would have sent."""
        asked.receive("node-1", self.answer(asked))
        self.assert_pending(asked)

    def test_copy_of_another_members_reply(self, board):
        self.outcomes = board.propose(ASKED)
        answer = self.answer(board, "node-1")
        board.receive("node-1", answer)
        board.receive("node-2", answer)
        self.assert_pending(board)

    def test_reply_from_non_member(self, asked):
        asked.receive("node-9", self.answer(asked), identity=b"9" * 32)
        self.assert_pending(asked)

    def test_reply_from_member_with_wrong_identity(self, asked):
        """The host was replaced, and this replica is still connected to the old one."""
        asked.receive("node-2", self.answer(asked), identity=b"?" * 32)
        self.assert_pending(asked)

    def test_reply_from_guard_file_not_in_roster(self, asked):
        """The file was lost, and its replacement has no record of what it accepted."""
        asked.receive("node-2", replace(self.answer(asked), file_id=bytes(16)))
        self.assert_pending(asked)

    def test_reply_for_wrong_roster(self, asked):
        asked.receive("node-2", replace(self.answer(asked), roster_id=RosterId(2, bytes(32))))
        self.assert_pending(asked)

    def test_reply_with_wrong_digest(self, asked):
        asked.receive("node-2", replace(self.answer(asked), digest=digest_of(precommit(5, number=2))))
        self.assert_pending(asked)

    def test_reply_for_wrong_hrs(self, asked):
        asked.receive("node-2", replace(self.answer(asked), hrs=hrs(5, 0, 2)))
        self.assert_pending(asked)

    def test_reply_for_wrong_chain(self, asked):
        asked.receive("node-2", replace(self.answer(asked), key_id="other-1"))
        self.assert_pending(asked)

    def test_reply_for_earlier_vote_at_same_hrs(self, board):
        board.propose(precommit(5, number=2))
        old = self.answer(board)
        self.outcomes = board.propose(ASKED)
        board.sent = [sent for sent in board.sent if sent.sign_bytes == ASKED]
        board.say("node-1", ACCEPTED)
        board.receive("node-2", old)
        self.assert_pending(board)


def test_request_is_resent_after_an_invalid_reply(board):
    outcomes = board.propose(ASKED)
    board.unreachable.add("node-1")
    board.receive("node-2", replace(board.echo("node-2", board.question("node-2"), ACCEPTED), digest=bytes(32)))
    board.say(ME, ACCEPTED)
    board.clock.advance(1)
    board.say("node-2", ACCEPTED)
    assert granted(outcomes) == [ASKED]


def test_guard_that_accepts_after_the_vote_was_granted_is_no_longer_reported_as_refusing(board):
    board.propose(ASKED)
    board.say("node-2", Refused(RefusedBecause.NOT_READY, "verifying"))
    board.run()
    assert "node-2" in board.quorum.problems
    board.propose(precommit(6))
    board.run(ME, "node-1")
    board.run()
    assert board.quorum.problems == {}
