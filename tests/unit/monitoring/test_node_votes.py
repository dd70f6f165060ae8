"""How long the other nodes have been voting without a node, according to the requests on every replica."""

import pytest

from cmkms.common.reports import ListedNode, RejectedBecause
from cmkms.monitoring.node_votes import Absence, Weakness
from cmkms.monitoring.recent_activity import RecentActivity
from cmkms.nodes.reply import sign_event
from cmkms.signing.answers import Rejected, Signed
from cmkms.signing.vote_extensions import wants_extension
from tests.support.votes import CHAIN, NIL, precommit, prevote

LOST_RACE = Rejected(RejectedBecause.OTHER_NODE, "another node came first")
PRICES = b"prices"


def healthy(height):
    return [(prevote(height), True), (precommit(height, extension=PRICES), True)]


def absent(_height):
    return []


def lagging(height):
    return [(prevote(height - 5), False), (precommit(height - 5, extension=PRICES), False)]


def rejecting(height):
    return [(prevote(height, block=NIL), False), (precommit(height, extension=PRICES), True)]


def precommitting_nil(height):
    return [(prevote(height), True), (precommit(height, block=NIL), False)]


def without_oracle(height):
    return [(prevote(height), True), (precommit(height), True)]


def failed_round(height):
    return [(prevote(height, block=NIL), True), (precommit(height, block=NIL), True)]


class Validator:
    """Two nodes on a chain with a block every second. A peer serves the spare, and reports its requests."""

    def __init__(self, nodes=("first", "spare")):
        self.now = 0.0
        self.height = 10
        self.recent = RecentActivity("a", [CHAIN], lambda _request: None, lambda: self.now, lambda: self.now)
        self.list_nodes(*nodes)

    def list_nodes(self, *nodes):
        self.recent.directory.set_own(CHAIN, [ListedNode(CHAIN, node, node) for node in nodes])

    def run(self, blocks, spare, first=healthy, *, pace=1.0):
        """Let each node make the requests that its function returns, each with whether it is signed."""
        for _ in range(blocks):
            self.height += 1
            self.now += pace
            self.recent.receive_requests("b", 0.0, tuple(self._events("spare", spare)))
            for event in self._events("first", first):
                self.recent.record_request(event)
        return self

    def _events(self, node, behavior):
        for request, is_signed in behavior(self.height):
            signed = Signed(b"", b"signature", b"signature" if wants_extension(request) else b"", replayed=False)
            yield sign_event(request, signed if is_signed else LOST_RACE, CHAIN, node, 0.0)

    def absence(self, node="spare", *, after=2.0):
        has_current_vote = node in self.recent.requests.voting_nodes(CHAIN)
        return self.recent.nodes.votes[CHAIN].absence_of(node, self.now + after, has_current_vote=has_current_vote)


@pytest.mark.parametrize(
    ("fault", "weakness"),
    [
        (absent, None),
        (lagging, None),
        (rejecting, Weakness.NIL_PREVOTE),
        (precommitting_nil, Weakness.NIL_PRECOMMIT),
        (without_oracle, Weakness.EMPTY_EXTENSION),
    ],
)
def test_every_fault_has_the_same_measure_which_ends_with_it(fault, weakness):
    validator = Validator().run(10, healthy).run(31, fault)
    assert (validator.absence(), validator.absence("first")) == (Absence(30, weakness), Absence())
    assert validator.run(2, healthy).absence()[:2] == (0, None)


@pytest.mark.parametrize("shared", [healthy, without_oracle, failed_round])
def test_weakness_that_the_nodes_share_is_no_fault_of_either(shared):
    assert Validator().run(40, shared, shared).absence() == Absence()


def test_node_whose_nil_prevote_wins_is_still_the_one_at_fault():
    def outrun(height):
        return [(prevote(height), False), (precommit(height, block=NIL), True)]

    validator = Validator().run(31, failed_round, outrun)
    assert (validator.absence(), validator.absence("first")) == (Absence(30, Weakness.NIL_PREVOTE), Absence())


def test_node_that_has_never_voted_is_absent_from_when_it_was_listed():
    validator = Validator(["first", "other"]).run(60, absent)
    validator.list_nodes("first", "other", "spare")
    assert validator.run(11, absent).absence().seconds == 10


def test_halt_does_not_lengthen_an_absence():
    assert Validator().run(10, healthy).run(6, absent).absence(after=3600).seconds == 5


def test_chain_with_long_blocks_needs_two_of_them():
    validator = Validator().run(3, healthy, pace=300)
    assert validator.run(1, absent, pace=300).absence() == Absence()
    assert validator.run(1, absent, pace=300).absence().seconds == 300


def test_node_is_back_before_its_new_vote_can_be_compared():
    assert Validator().run(60, absent).run(1, healthy).absence(after=0).seconds == 0


def test_crash_loop_adds_up_although_the_node_votes_in_between():
    validator = Validator()
    for _ in range(3):
        validator.run(16, absent).run(4, healthy)
    assert validator.absence() == Absence(30, dropouts=3)
    assert validator.run(120, healthy).absence() == Absence()


def test_occasional_missed_rounds_do_not_add_up():
    validator = Validator()
    for _ in range(40):
        validator.run(2, healthy).run(1, rejecting)
    assert validator.absence() == Absence()


@pytest.mark.parametrize(("pace", "dropouts"), [(1.4, 0), (1.6, 5)])
def test_hiccup_is_no_dropout(pace, dropouts):
    validator = Validator()
    for _ in range(5):
        validator.run(1, absent, pace=pace).run(4, healthy, pace=pace)
    assert validator.absence().dropouts == dropouts


@pytest.mark.parametrize(
    ("rounds", "spare", "first"),
    [(1, healthy, healthy), (5, failed_round, failed_round), (5, without_oracle, failed_round)],
)
def test_lucky_round_or_nil_votes_of_the_healthy_node_do_not_excuse_a_broken_one(rounds, spare, first):
    validator = Validator().run(16 - rounds, without_oracle).run(rounds, spare, first)
    assert validator.absence().weakness is Weakness.EMPTY_EXTENSION
    assert validator.run(15, without_oracle).absence().seconds == 30


def test_healthy_node_beside_a_nil_voter_is_not_judged_by_its_own_rare_nil_votes():
    validator = Validator()
    for _ in range(4):
        validator.run(10, rejecting).run(1, healthy, precommitting_nil)
    assert validator.run(3, rejecting).absence("first") == Absence()


def test_node_without_extensions_is_voting_once_it_is_the_only_one():
    assert Validator().run(40, without_oracle).run(2, without_oracle, absent).absence() == Absence()


def test_single_node_is_not_measured():
    assert not Validator(["first"]).run(5, absent).recent.nodes.votes
