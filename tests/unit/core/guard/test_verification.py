"""Guard verification: whether an unverified guard accepts, holds or skips a vote, rule by rule."""

import pytest
from msgspec.structs import replace

from cmkms.core.guard.decide import Blocked, Refused
from cmkms.core.guard.host import OfflineHost
from cmkms.core.guard.verification import GuardClocks, GuardVerifier
from cmkms.core.guard.verification_rules import (
    PATIENCE_SECONDS,
    ChainObservation,
    LocalKnowledge,
    Verdict,
    VerificationState,
    judge,
)
from cmkms.core.guard.watermark_reset import WatermarkReset
from cmkms.core.votes.hrs import HRS, NEVER, Step
from tests.support.guard_records import prevote, record, request

SINCE, DAY = 1000.0, 86400.0
GAP, LAST, ASKED = HRS(5, 0, Step.PRECOMMIT), HRS(7, 0, Step.PRECOMMIT), HRS(8, 1, Step.PREVOTE)
ACCEPTED, SKIPPED, WAITS = Verdict


def node(at=-1, *, made=SINCE - 1, newest=7, own=False, voted=None):
    return ChainObservation("testnet-1", 8, newest, made, own, at, voted or NEVER)


def known(mark, *, rested=True, may_wait=True):
    return LocalKnowledge(mark, mark.height, may_wait, rested)


OWN, NONE, VOTE = node(own=True), node(1), node(1, voted=ASKED)


def verdict(nodes, mark=GAP, doubt=None, waited=PATIENCE_SECONDS, *, opened=False):
    return judge(doubt or VerificationState(SINCE), known(mark), ASKED, nodes, waited, opened=opened)[0]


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
def test_node_observations_determine_the_verdict(nodes, expected, mark):
    assert verdict(nodes, mark) is expected


@pytest.mark.parametrize(
    ("mark", "forgot", "expected"), [(LAST, False, ACCEPTED), (GAP, False, WAITS), (LAST, True, WAITS)]
)
def test_vote_by_other_replicas_is_not_mistaken_for_another_signer(mark, forgot, expected):
    """A restarted guard can see that vote on chain before it catches up. This must not delay the next height."""
    doubt = VerificationState(SINCE, forgot=forgot, seen=LAST)
    assert verdict([node(made=SINCE + 1)], mark, doubt, waited=0.0) is expected


@pytest.mark.parametrize("silent", [None, node(), node(0)])
def test_vote_waits_for_unresponsive_or_lagging_sentry(silent):
    nodes = [OWN, NONE, silent]
    assert verdict(nodes, waited=0.0) is WAITS
    assert verdict(nodes, LAST, waited=DAY) is WAITS
    assert verdict(nodes, LAST, opened=True, waited=0.0) is WAITS
    assert verdict(nodes, LAST, opened=True) is ACCEPTED
    assert verdict([*nodes, VOTE], LAST, opened=True) is SKIPPED


def test_unresponsive_sentry_delays_votes_only_briefly_after_short_downtime():
    """The chain moves on and the next height is signed. A node that was rolled back must catch up first."""
    for may_wait, expected in ((True, WAITS), (False, SKIPPED)):
        before = known(LAST, rested=False, may_wait=may_wait)
        result, after = judge(VerificationState(SINCE), before, ASKED, [None], DAY, opened=False)
        assert (result, after.skipped) == (expected, 0)


def test_vote_is_held_rather_than_skipped_if_chain_needs_this_key():
    needed = [None, replace(OWN, needs_key=True)]
    assert judge(VerificationState(SINCE), known(LAST, may_wait=False), ASKED, needed, DAY, opened=False)[0] is WAITS


def test_vote_waits_only_briefly_if_only_the_node_was_down():
    assert verdict([None], LAST, VerificationState(SINCE, forgot=False), 0.0) is WAITS
    assert verdict([None], LAST, VerificationState(SINCE, forgot=False)) is ACCEPTED


@pytest.mark.parametrize("nodes", [[], [OWN]])
def test_without_a_sentry_only_the_height_after_the_watermark_is_accepted(nodes):
    assert verdict(nodes, LAST) is ACCEPTED
    assert verdict(nodes, NEVER) is ACCEPTED
    assert verdict(nodes, GAP) is SKIPPED
    assert verdict(nodes, LAST, VerificationState(SINCE, elsewhere=True)) is SKIPPED
    assert verdict(nodes, LAST, VerificationState(SINCE, elsewhere=True, repeated=LAST.height)) is ACCEPTED
    assert verdict(nodes, LAST, VerificationState(SINCE, elsewhere=True, repeated=GAP.height)) is SKIPPED


@pytest.mark.parametrize("nodes", [[], [OWN], [None]])
def test_only_one_height_is_skipped(nodes):
    before = VerificationState(SINCE)
    result, after = judge(before, known(GAP, rested=False), ASKED, nodes, 60.0, opened=False)
    assert (result, after.skipped) == (SKIPPED, 8)
    assert judge(after, known(GAP), HRS(9, 0, Step.PREVOTE), nodes, 60.0, opened=False)[0] is ACCEPTED


@pytest.mark.parametrize(("first", "rested", "skipped"), [(8, False, 8), (6, False, 0), (6, True, 8)])
def test_node_restored_with_the_guard_must_catch_up_first(first, rested, skipped):
    """Such a node's first request is for the height right after the guard's watermark."""
    assert (
        judge(VerificationState(SINCE, first=first), known(GAP, rested=rested), ASKED, [None], 60.0, opened=False)[
            1
        ].skipped
        == skipped
    )


def test_new_block_proves_nothing_while_another_signer_may_be_active():
    new = [node(made=SINCE + 1, newest=8)]
    assert verdict(new, doubt=VerificationState(SINCE, seen=LAST)) is SKIPPED
    assert verdict(new, doubt=VerificationState(SINCE, seen=HRS(6, 0, Step.PRECOMMIT))) is ACCEPTED
    assert judge(VerificationState(SINCE), known(GAP), ASKED, [VOTE], 0.0, opened=False)[1].seen == ASKED


class WithSentry(OfflineHost):
    node_names = ("sentry",)


def test_sentry_is_awaited_again_after_its_observation_was_discarded():
    now = [1000.0]
    doubts, held = GuardVerifier(GuardClocks(wall=lambda: now[0], monotonic=lambda: now[0]), WithSentry()), record(GAP)
    doubts.check_for_doubt(held, is_served=True)
    for _ in range(3):
        assert isinstance(doubts.check_vote(held, request(prevote(8))), Refused), "it waits"
        now[0] += 2 * PATIENCE_SECONDS
        assert not isinstance(doubts.check_vote(held, request(prevote(8))), Refused), "it is skipped"
        doubts.check_for_doubt(held, is_served=False)
        doubts.check_for_doubt(held, is_served=True)


@pytest.mark.parametrize("watermark", [NEVER, GAP], ids=["a new key", "a key that has signed"])
def test_first_vote_is_verified_against_the_sentry_even_if_the_process_created_the_guard(watermark):
    """A snapshot that includes memory also restores the process, so its state cannot prove that a key is unused."""
    doubts = GuardVerifier(GuardClocks(wall=lambda: SINCE, monotonic=lambda: SINCE), WithSentry())
    doubts.start_new()
    held, asked = record(watermark), request(prevote(8))
    assert isinstance(doubts.check_vote(held, asked), Refused), "it waits for the sentry"
    doubts.observe("sentry", ChainObservation(held.chain_id, 8, 7, round=0, voted=HRS(8, 0, Step.PRECOMMIT)))
    assert isinstance(doubts.check_vote(held, asked), Blocked)


RESET_AT = 500
BEFORE, AFTER = RESET_AT - 1.0, RESET_AT + 1.0
IGNORED, SILENT, BELIEVED = type(None), Refused, Blocked


@pytest.mark.parametrize(
    ("is_exact", "newest", "made", "newest_at", "expected"),
    [
        pytest.param(True, 30, BEFORE, BEFORE, IGNORED, id="old chain"),
        pytest.param(True, 30, 0.0, BEFORE, IGNORED, id="old chain without a previous block"),
        pytest.param(True, 30, BEFORE, None, SILENT, id="latest block has no time"),
        pytest.param(True, 30, BEFORE, 0.0, SILENT, id="latest block has the zero time"),
        pytest.param(True, 30, BEFORE, AFTER, SILENT, id="blocks on both sides of the reset"),
        pytest.param(True, 8, BEFORE, BEFORE, SILENT, id="latest block may have been committed since"),
        pytest.param(True, 30, AFTER, AFTER, BELIEVED, id="new chain"),
        pytest.param(True, 7, BEFORE, BEFORE, BELIEVED, id="halted since before the reset"),
        pytest.param(True, 7, 0.0, None, BELIEVED, id="halted without any time"),
        pytest.param(False, 30, BEFORE, BEFORE, SILENT, id="undated reset, older blocks"),
        pytest.param(False, 30, BEFORE, AFTER, BELIEVED, id="undated reset, newer blocks"),
        pytest.param(False, 7, BEFORE, BEFORE, BELIEVED, id="undated reset, halted"),
    ],
)
def test_sentry_is_ignored_only_if_it_is_known_to_predate_a_reset(is_exact, newest, made, newest_at, expected):
    """The sentry shows a vote by this key at the height after the watermark."""
    host, held = WithSentry(), record(LAST)
    host.reset = WatermarkReset(RESET_AT, is_exact)
    doubts = GuardVerifier(GuardClocks(wall=lambda: SINCE, monotonic=lambda: SINCE), host)
    doubts.observe("sentry", ChainObservation(held.chain_id, 8, newest, made, voted=ASKED, newest_at=newest_at))
    assert type(doubts.check_vote(held, request(prevote(8)))) is expected
