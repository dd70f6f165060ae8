"""The export rule: which heights an exported state blocks, given the guards' doubts and what the endpoints show."""

import pytest
from msgspec.structs import replace

from cmkms.core.votes.hrs import HRS, NEVER, Step, end_of
from cmkms.keys.export_rule import ChainView, Doubt, DoubtKind, cover, merged, of_cluster

LAST = HRS(5, 0, Step.PRECOMMIT)
PREVOTE = HRS(6, 0, Step.PREVOTE)
INTACT = Doubt()
LOST = Doubt(DoubtKind.LOST_VOTES)
UNPROVEN = Doubt(DoubtKind.OTHER_SIGNER)

SENTRY_DOWN = ChainView(has_sentry=True)
HALTED = ChainView(has_sentry=True, height=6)
NEEDS_KEY = ChainView(has_sentry=True, height=6, needs_key=True)
NO_SENTRY = ChainView(has_sentry=False)


def proven_from(height, **more):
    return Doubt(DoubtKind.LOST_VOTES, proven_from=height, **more)


CASES = {
    "no doubt": (INTACT, ChainView(has_sentry=True, height=90, shown_vote=PREVOTE), LAST),
    "the height after the watermark": (LOST, SENTRY_DOWN, end_of(6)),
    "a held height": (Doubt(DoubtKind.LOST_VOTES, withheld=9), SENTRY_DOWN, end_of(9)),
    "the height in progress": (UNPROVEN, ChainView(has_sentry=True, height=90), end_of(90)),
    "a vote shown earlier": (Doubt(DoubtKind.LOST_VOTES, shown_vote=HRS(8, 0, Step.PREVOTE)), HALTED, end_of(8)),
    "proof for the next height": (proven_from(6), HALTED, LAST),
    "proof without a sign of the last block": (proven_from(6), SENTRY_DOWN, end_of(5)),
    "proof for a later height": (proven_from(9), HALTED, end_of(8)),
    "proof that another guard lacks": (proven_from(6, withheld=7), HALTED, end_of(7)),
    "proof despite a shown vote": (proven_from(6, shown_vote=PREVOTE), HALTED, PREVOTE),
    "a chain that needs the key": (Doubt(DoubtKind.OTHER_SIGNER, withheld=6), NEEDS_KEY, LAST),
    "such a chain with a lost vote": (LOST, replace(NEEDS_KEY, shown_vote=PREVOTE), PREVOTE),
    "such a chain further on": (LOST, ChainView(has_sentry=True, height=9, needs_key=True), end_of(8)),
    "such a chain behind the guards": (LOST, ChainView(has_sentry=True, height=3, needs_key=True), end_of(6)),
    "no sentry": (LOST, NO_SENTRY, LAST),
    "no sentry and a skipped height": (Doubt(DoubtKind.LOST_VOTES, withheld=9), NO_SENTRY, end_of(9)),
    "no sentry and a gap": (LOST, ChainView(has_sentry=False, height=7), end_of(7)),
    "no sentry after another signer": (UNPROVEN, NO_SENTRY, end_of(6)),
}


@pytest.mark.parametrize(("doubt", "chain", "blocked"), CASES.values(), ids=CASES)
def test_export_blocks_what_the_guards_would_not_sign(doubt, chain, blocked):
    assert cover(LAST, doubt, chain).blocked == blocked


def test_key_that_has_never_signed_can_launch_a_chain_without_a_sentry():
    assert cover(NEVER, UNPROVEN, NO_SENTRY).blocked == NEVER


@pytest.mark.parametrize(
    ("doubt", "chain", "expected"),
    [(proven_from(6), HALTED, (True, False)), (LOST, NEEDS_KEY, (False, False)), (LOST, HALTED, (False, True))],
)
def test_outcome_tells_proof_from_an_open_height_and_from_a_wait(doubt, chain, expected):
    covered = cover(LAST, doubt, chain)
    assert (covered.is_proven, covered.awaits_block) == expected


CLUSTERS = {
    "one guard has rebooted": ([INTACT, LOST, INTACT], INTACT),
    "one guard is unproven": ([UNPROVEN, INTACT, INTACT], INTACT),
    "two guards have rebooted": ([INTACT, LOST, LOST], LOST),
    "one has rebooted and one is offline": ([INTACT, LOST], LOST),
    "only one has reported": ([INTACT], LOST),
    "a majority has proof": ([proven_from(9), proven_from(7), proven_from(8)], proven_from(8)),
    "proof completes a majority": ([INTACT, LOST, proven_from(7)], proven_from(7)),
    "only one has proof": ([proven_from(7), LOST, LOST], LOST),
    "one has an unshared import": ([INTACT, INTACT, Doubt(DoubtKind.UNSHARED)], Doubt(DoubtKind.UNSHARED)),
}


@pytest.mark.parametrize(("guards", "expected"), CLUSTERS.values(), ids=CLUSTERS)
def test_majority_of_three_guards_decides_the_doubt(guards, expected):
    assert of_cluster(guards, 3) == expected


def test_proof_for_one_key_does_not_end_the_doubt_about_another():
    assert merged([proven_from(7), UNPROVEN, INTACT]) == UNPROVEN
