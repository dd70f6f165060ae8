"""What becomes of a vote while a guard is in doubt: each line of the table."""

import pytest
from msgspec.structs import replace

from cmkms.core.guard.decide import Refused, Sealed
from cmkms.core.guard.doubt_rules import PATIENCE_SECONDS, ChainObservation, Doubt, Known, Verdict, judge
from cmkms.core.guard.doubts import Doubts, GuardClocks
from cmkms.core.guard.host import Offline
from cmkms.core.votes.hrs import HRS, NEVER, Step
from tests.support.guard_records import prevote, record, request

SINCE, DAY = 1000.0, 86400.0
GAP, LAST, ASKED = HRS(5, 0, Step.PRECOMMIT), HRS(7, 0, Step.PRECOMMIT), HRS(8, 1, Step.PREVOTE)
ACCEPTED, SKIPPED, WAITS = Verdict


def node(at=-1, *, made=SINCE - 1, newest=7, own=False, voted=None):
    return ChainObservation("testnet-1", 8, newest, made, own, at, voted or NEVER)


def known(mark, *, rested=True, may_wait=True):
    return Known(mark, mark.height, may_wait, rested)


OWN, NONE, VOTE = node(own=True), node(1), node(1, voted=ASKED)


def verdict(nodes, mark=GAP, doubt=None, waited=PATIENCE_SECONDS, *, opened=False):
    return judge(doubt or Doubt(SINCE), known(mark), ASKED, nodes, waited, opened=opened)[0]


@pytest.mark.parametrize("mark", [GAP, LAST])
@pytest.mark.parametrize(
    ("nodes", "expected"),
    [
        ([node(made=SINCE + 1)], ACCEPTED),
        ([node(made=SINCE + 1, newest=9)], ACCEPTED),
        ([node(newest=8)], SKIPPED),
        ([NONE], ACCEPTED),
        ([node(3)], ACCEPTED),
        ([node(1, voted=HRS(8, 0, Step.PRECOMMIT))], ACCEPTED),
        ([VOTE], SKIPPED),
        ([node(voted=ASKED)], SKIPPED),
        ([NONE, VOTE], SKIPPED),
        ([None, VOTE], SKIPPED),
        ([OWN, NONE], ACCEPTED),
    ],
)
def test_the_observations_of_nodes_decide(nodes, expected, mark):
    assert verdict(nodes, mark) is expected


@pytest.mark.parametrize(
    ("mark", "forgot", "expected"), [(LAST, False, ACCEPTED), (GAP, False, WAITS), (LAST, True, WAITS)]
)
def test_a_vote_of_the_other_replicas_is_no_sign_of_another_signer(mark, forgot, expected):
    """A restarted guard sees their vote on the chain before they raise it. The next height must not wait for that."""
    doubt = Doubt(SINCE, forgot=forgot, seen=LAST)
    assert verdict([node(made=SINCE + 1)], mark, doubt, waited=0.0) is expected


@pytest.mark.parametrize("silent", [None, node(), node(0)])
def test_a_silent_or_late_sentry_is_waited_for(silent):
    nodes = [OWN, NONE, silent]
    assert verdict(nodes, waited=0.0) is WAITS
    assert verdict(nodes, LAST, waited=DAY) is WAITS
    assert verdict(nodes, LAST, opened=True, waited=0.0) is WAITS
    assert verdict(nodes, LAST, opened=True) is ACCEPTED
    assert verdict([*nodes, VOTE], LAST, opened=True) is SKIPPED


def test_after_a_short_absence_a_silent_sentry_delays_votes_briefly():
    """The chain goes on, and the next height is signed. A node that was set back has to catch up first."""
    for may_wait, expected in ((True, WAITS), (False, SKIPPED)):
        before = known(LAST, rested=False, may_wait=may_wait)
        result, after = judge(Doubt(SINCE), before, ASKED, [None], DAY, opened=False)
        assert (result, after.skipped) == (expected, 0)


def test_a_chain_that_needs_this_key_is_not_refused():
    needed = [None, replace(OWN, needs_key=True)]
    assert judge(Doubt(SINCE), known(LAST, may_wait=False), ASKED, needed, DAY, opened=False)[0] is WAITS


def test_a_vote_waits_only_briefly_if_only_the_node_was_away():
    assert verdict([None], LAST, Doubt(SINCE, forgot=False), 0.0) is WAITS
    assert verdict([None], LAST, Doubt(SINCE, forgot=False)) is ACCEPTED


@pytest.mark.parametrize("nodes", [[], [OWN]])
def test_without_a_sentry_the_last_block_counts(nodes):
    assert verdict(nodes, LAST) is ACCEPTED
    assert verdict(nodes, NEVER) is ACCEPTED
    assert verdict(nodes, GAP) is SKIPPED
    assert verdict(nodes, LAST, Doubt(SINCE, elsewhere=True)) is SKIPPED
    assert verdict(nodes, LAST, Doubt(SINCE, elsewhere=True, repeated=LAST.height)) is ACCEPTED
    assert verdict(nodes, LAST, Doubt(SINCE, elsewhere=True, repeated=GAP.height)) is SKIPPED


@pytest.mark.parametrize("nodes", [[], [OWN], [None]])
def test_one_height_is_skipped(nodes):
    before = Doubt(SINCE)
    result, after = judge(before, known(GAP, rested=False), ASKED, nodes, 60.0, opened=False)
    assert (result, after.skipped) == (SKIPPED, 8)
    assert judge(after, known(GAP), HRS(9, 0, Step.PREVOTE), nodes, 60.0, opened=False)[0] is ACCEPTED


@pytest.mark.parametrize(("first", "rested", "skipped"), [(8, False, 8), (6, False, 0), (6, True, 8)])
def test_a_node_restored_with_the_guard_has_to_catch_up_first(first, rested, skipped):
    """It began with the height after the guard's."""
    assert (
        judge(Doubt(SINCE, first=first), known(GAP, rested=rested), ASKED, [None], 60.0, opened=False)[1].skipped
        == skipped
    )


def test_a_new_block_proves_nothing_while_another_signer_may_be_active():
    new = [node(made=SINCE + 1, newest=8)]
    assert verdict(new, doubt=Doubt(SINCE, seen=LAST)) is SKIPPED
    assert verdict(new, doubt=Doubt(SINCE, seen=HRS(6, 0, Step.PRECOMMIT))) is ACCEPTED
    assert judge(Doubt(SINCE), known(GAP), ASKED, [VOTE], 0.0, opened=False)[1].seen == ASKED


class WithSentry(Offline):
    node_names = ("sentry",)


def test_a_sentry_is_waited_for_again_after_its_answer_was_dropped():
    now = [1000.0]
    doubts, held = Doubts(GuardClocks(wall=lambda: now[0], monotonic=lambda: now[0]), WithSentry()), record(GAP)
    doubts.check_for_doubt(held, is_served=True)
    for _ in range(3):
        assert isinstance(doubts.check_vote(held, request(prevote(8))), Refused), "it waits"
        now[0] += 2 * PATIENCE_SECONDS
        assert not isinstance(doubts.check_vote(held, request(prevote(8))), Refused), "it is skipped"
        doubts.check_for_doubt(held, is_served=False)
        doubts.check_for_doubt(held, is_served=True)


@pytest.mark.parametrize("watermark", [NEVER, GAP], ids=["a new key", "a key that has signed"])
def test_first_vote_is_verified_against_the_sentry_even_if_the_process_created_the_guard(watermark):
    """A snapshot that includes memory restores the process too, so nothing that it remembers proves a key unused."""
    doubts = Doubts(GuardClocks(wall=lambda: SINCE, monotonic=lambda: SINCE), WithSentry())
    doubts.start_new()
    held, asked = record(watermark), request(prevote(8))
    assert isinstance(doubts.check_vote(held, asked), Refused), "it waits for the sentry"
    doubts.observe("sentry", ChainObservation(held.chain_id, 8, 7, round=0, voted=HRS(8, 0, Step.PRECOMMIT)))
    assert isinstance(doubts.check_vote(held, asked), Sealed)
