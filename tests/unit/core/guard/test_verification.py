"""Guard verification: which row of the table decides a vote, and how each event changes a guard's trust."""

import ast
import re
from pathlib import Path
from typing import get_args

import pytest
from msgspec.structs import replace

import cmkms
from cmkms.core.guard.observation import ChainObservation
from cmkms.core.guard.trust import Inherited, Inquiry, Intact, MaybeRestored, Trust, Unproven, Verified
from cmkms.core.guard.trust_transitions import (
    Activated,
    Bound,
    CaughtUp,
    Confirmed,
    Event,
    HandedOver,
    NodeLost,
    Observed,
    Repeated,
    Requested,
    RosterInstalled,
    SignedElsewhere,
    Started,
    WatermarkLowered,
    advance,
)
from cmkms.core.guard.verdict import Verdict
from cmkms.core.guard.verification_rules import PATIENCE_SECONDS, RULES
from cmkms.core.guard.vote_case import BRIEF_SECONDS, LocalKnowledge
from cmkms.core.guard.watermark_reset import WatermarkReset
from cmkms.core.votes.hrs import NEVER
from tests.support.guard_records import CHAIN, NOW, hrs, precommit, record

GAP, LAST, ASKED, NEXT = hrs(5, 0, 3), hrs(7, 0, 3), hrs(8, 1, 2), hrs(9, 0, 2)
MINUTE, DAY = 60.0, 86400.0
PACKAGE = Path(cmkms.__file__).parent


def node(**more):
    return replace(ChainObservation(CHAIN, 8, 7, made=NOW - 1.0, newest_at=NOW - 1.0), **more)


OWN, BEHIND, NO_VOTE, VOTE = node(is_own=True), node(newest=3, made=None), node(round=1), node(round=1, voted=ASKED)
COMMITTED = node(newest=8)
MISSED = node(newest=8, is_in_commit=False)


class Scene:
    """A guard that last voted at `mark`, and became unverified `away` seconds later. A node of None is silent."""

    def __init__(self, kind, *nodes, mark=LAST, away=MINUTE, **known):
        self.now = NOW + away
        self.trust = kind((), Inquiry(self.now, self.now))
        held = record(mark, precommit(mark.height) if mark.height else None)
        self.known = LocalKnowledge(held, self.now, tuple(map(str, range(len(nodes)))), **known)
        self.show(*nodes)

    def then(self, *events):
        for event in events:
            self.trust = advance(self.trust, event, self.now)
        return self

    def show(self, *nodes):
        return self.then(*(Observed(str(name), shown) for name, shown in enumerate(nodes) if shown))

    def ask(self, asked=ASKED, *, after=0.0):
        """Request a vote `after` seconds from now, and return the name of the rule that decides it."""
        self.now += after
        return self.then(Requested(asked, replace(self.known, wall=self.now))).trust.verdict.rule.name

    def ask_patiently(self, asked=ASKED):
        self.ask(asked)
        return self.ask(asked, after=PATIENCE_SECONDS)


EXAMPLES = {
    "already-voted": lambda: Scene(Intact, NO_VOTE, VOTE).ask(),
    "new-block": lambda: Scene(Unproven, node(made=NOW + MINUTE + 1), mark=GAP).ask(after=2),
    "brief-interruption": lambda: Scene(Intact, MISSED, away=2).ask(),
    "awaiting-commit": lambda: Scene(Intact, COMMITTED, away=2).ask(),
    "already-committed": lambda: Scene(Intact, MISSED).ask(),
    "awaiting-sentry": lambda: Scene(Intact, OWN, NO_VOTE, BEHIND).ask(),
    "no-vote": lambda: Scene(MaybeRestored, OWN, NO_VOTE, mark=GAP).ask(),
    "confirmed": lambda: Scene(MaybeRestored, None, mark=GAP).then(Confirmed(8)).ask_patiently(),
    "next-height": lambda: Scene(Intact, None).ask_patiently(),
    "sentry-needed": lambda: Scene(MaybeRestored, None).ask_patiently(),
    "after-skip": lambda: (scene := Scene(MaybeRestored, mark=GAP)).ask() and scene.ask(NEXT),
    "node-may-lag": lambda: (scene := Scene(MaybeRestored, None)).ask_patiently() and scene.ask(NEXT),
    "skip-one-height": lambda: Scene(MaybeRestored, OWN, mark=GAP).ask(),
}


class TestTable:
    @pytest.mark.parametrize("name", [rule.name for rule in RULES])
    def test_each_row_decides_some_vote(self, name):
        assert EXAMPLES[name]() == name

    def test_safety_page_lists_the_rows_in_order(self):
        page = (PACKAGE.parent / "docs/SAFETY.md").read_text()
        rows = re.findall(r"^\| `([a-z-]+)` \| (.+) \| (Verify|Accept|Wait|Skip) \|$", page, re.MULTILINE)
        assert rows == [(rule.name, rule.reason.capitalize(), rule.outcome.value.capitalize()) for rule in RULES]

    @pytest.mark.parametrize("silent", [None, BEHIND, node(round=0), node(round=1, chain_id="other-1")])
    def test_vote_waits_for_every_sentry(self, silent):
        assert Scene(MaybeRestored, OWN, NO_VOTE, silent).then(Confirmed(8)).ask() == "awaiting-sentry"

    def test_vote_counts_after_the_sentry_has_lost_it(self):
        scene = Scene(Intact, VOTE)
        assert scene.ask() == scene.show(NO_VOTE).ask() == scene.show(BEHIND).ask_patiently() == "already-voted"

    def test_operator_cannot_override_a_vote_on_the_chain(self):
        assert Scene(MaybeRestored, None, VOTE).then(Confirmed(8)).ask_patiently() == "already-voted"

    def test_earlier_vote_at_the_same_height_does_not_block_a_later_one(self):
        assert Scene(MaybeRestored, node(round=1, voted=hrs(8, 0, 3))).ask() == "no-vote"

    def test_block_from_the_future_is_not_new(self):
        assert Scene(MaybeRestored, node(is_own=True, made=NOW + DAY), mark=GAP).ask(after=2) == "skip-one-height"

    @pytest.mark.parametrize(
        ("kind", "mark", "repeated", "expected"),
        [
            (MaybeRestored, LAST, None, "next-height"),
            (MaybeRestored, NEVER, None, "next-height"),
            (Unproven, LAST, None, "skip-one-height"),
            (Unproven, LAST, 7, "next-height"),
            (Unproven, LAST, 5, "skip-one-height"),
        ],
    )
    def test_without_a_sentry_only_the_height_after_the_last_vote_is_accepted(self, kind, mark, repeated, expected):
        assert Scene(kind, OWN, mark=mark).then(*([Repeated(repeated)] if repeated else [])).ask() == expected


class TestUnknownVote:
    """A sentry showed the key's vote at height 8, and then a new block."""

    @pytest.mark.parametrize(
        ("kind", "reached", "expected"),
        [
            (Intact, None, "awaiting-sentry"),
            (Intact, ASKED, "new-block"),
            (MaybeRestored, ASKED, "awaiting-sentry"),
        ],
    )
    def test_only_a_vote_that_the_cluster_cast_leaves_new_blocks_their_force(self, kind, reached, expected):
        scene = Scene(kind, VOTE, reached=reached)
        assert scene.ask() == "already-voted"
        assert scene.show(node(height=9, newest=8, made=scene.now + 1)).ask(NEXT, after=2) == expected

    def test_suspicion_ends_a_block_later(self):
        scene = Scene(MaybeRestored, VOTE)
        scene.ask()
        assert scene.show(node(height=10, newest=9, made=scene.now + 1)).ask(hrs(10, 0, 2), after=2) == "new-block"


class TestBriefInterruption:
    @pytest.mark.parametrize("kind", [Intact, Inherited])
    def test_committed_height_is_signed(self, kind):
        assert Scene(kind, OWN, MISSED, away=BRIEF_SECONDS).ask() == "brief-interruption"

    @pytest.mark.parametrize(
        "scene",
        [
            pytest.param(Scene(MaybeRestored, MISSED, away=2), id="no liveness marker"),
            pytest.param(Scene(Unproven, MISSED, away=2), id="after a reclaim"),
            pytest.param(Scene(Intact, MISSED, away=BRIEF_SECONDS + 1), id="too long by the guard's clock"),
            pytest.param(Scene(Intact, replace(MISSED, newest_at=NOW + MINUTE), away=2), id="too long by the chain's"),
            pytest.param(Scene(Intact, replace(MISSED, newest_at=None), away=2), id="unknown block time"),
            pytest.param(Scene(Intact, MISSED, mark=GAP, away=2), id="the node has passed a height"),
            pytest.param(Scene(Intact, MISSED, node(newest=8, is_in_commit=True), away=2), id="the key is in it"),
        ],
    )
    def test_committed_height_is_otherwise_skipped(self, scene):
        assert scene.ask() == "already-committed"

    def test_later_height_still_needs_evidence(self):
        scene = Scene(Intact, MISSED, away=2)
        scene.ask()
        assert scene.show(node(height=9, newest=8, round=0, voted=NEXT)).ask(NEXT) == "already-voted"

    def test_unknown_commit_is_awaited_only_briefly(self):
        assert Scene(Intact, COMMITTED, away=2).ask_patiently() == "already-committed"

    def test_commit_of_an_earlier_height_proves_nothing(self):
        assert Scene(Intact, replace(MISSED, height=7), away=2).ask() == "awaiting-commit"


class TestSilentSentry:
    def test_wait_is_twice_the_absence(self):
        scene = Scene(MaybeRestored, None)
        scene.ask()
        assert [scene.ask(after=2 * MINUTE - 1), scene.ask(after=1)] == ["sentry-needed", "node-may-lag"]

    def test_wait_is_unlimited_if_the_chain_needs_the_key(self):
        scene = Scene(MaybeRestored, None, replace(OWN, needs_key=True))
        scene.ask()
        assert scene.ask(after=DAY) == "sentry-needed"

    def test_node_that_was_restored_with_the_guard_gets_time_to_catch_up(self):
        scene = Scene(MaybeRestored, None)
        scene.ask_patiently()
        heights = [scene.ask(hrs(height, 0, 2), after=MINUTE * 0.6) for height in (9, 10, 11)]
        assert heights == ["node-may-lag", "skip-one-height", "after-skip"]

    def test_only_the_sentry_that_timed_out_is_not_awaited_again(self):
        scene = Scene(MaybeRestored, None, NO_VOTE, mark=GAP)
        assert [scene.ask_patiently(), scene.ask(NEXT)] == ["skip-one-height", "awaiting-sentry"]
        assert scene.show(None, node(height=9, newest=8, round=0)).ask(NEXT) == "after-skip"

    def test_sentry_is_awaited_again_after_its_response_was_discarded(self):
        scene = Scene(MaybeRestored, None, mark=GAP)
        assert [scene.ask_patiently(), scene.then(NodeLost()).ask()] == ["skip-one-height", "awaiting-sentry"]


RESET_AT = NOW - 500
BEFORE, AFTER = RESET_AT - 1.0, RESET_AT + 1.0
IGNORED, SILENT, BELIEVED = "next-height", "awaiting-sentry", "already-voted"


@pytest.mark.parametrize(
    ("is_exact", "newest", "made", "newest_at", "expected"),
    [
        pytest.param(True, 30, BEFORE, BEFORE, IGNORED, id="old chain"),
        pytest.param(True, 30, None, BEFORE, IGNORED, id="old chain without a previous block"),
        pytest.param(True, 30, BEFORE, None, SILENT, id="latest block has no time"),
        pytest.param(True, 30, BEFORE, 0.0, SILENT, id="latest block has the zero time"),
        pytest.param(True, 30, BEFORE, AFTER, SILENT, id="blocks on both sides of the reset"),
        pytest.param(True, 8, BEFORE, BEFORE, SILENT, id="latest block may have been committed since"),
        pytest.param(True, 30, AFTER, AFTER, BELIEVED, id="new chain"),
        pytest.param(True, 7, BEFORE, BEFORE, BELIEVED, id="halted since before the reset"),
        pytest.param(True, 7, None, None, BELIEVED, id="halted without any time"),
        pytest.param(False, 30, BEFORE, BEFORE, SILENT, id="undated reset, older blocks"),
        pytest.param(False, 30, BEFORE, AFTER, BELIEVED, id="undated reset, newer blocks"),
        pytest.param(False, 7, BEFORE, BEFORE, BELIEVED, id="undated reset, halted"),
    ],
)
def test_sentry_is_ignored_only_if_it_is_known_to_predate_a_reset(is_exact, newest, made, newest_at, expected):
    sentry = node(newest=newest, made=made, newest_at=newest_at, voted=ASKED)
    assert Scene(MaybeRestored, sentry, reset=WatermarkReset(RESET_AT, is_exact)).ask() == expected


KINDS = (Verified, Intact, Inherited, MaybeRestored, Unproven)
UNCHANGED = KINDS
INTERRUPTED = (Intact, *KINDS[1:])
TRANSITIONS = {
    Started(has_marker=True): (Intact,) * 5,
    Started(has_marker=False): (MaybeRestored,) * 5,
    Bound(): (Intact,) * 5,
    Activated(): INTERRUPTED,
    NodeLost(): INTERRUPTED,
    HandedOver(): INTERRUPTED,
    RosterInstalled(is_joining=False, shrinks_majority=False): INTERRUPTED,
    RosterInstalled(is_joining=False, shrinks_majority=True): (*(Inherited,) * 3, MaybeRestored, Unproven),
    RosterInstalled(is_joining=True, shrinks_majority=False): (Inherited,) * 5,
    WatermarkLowered(): (*INTERRUPTED[:-1], MaybeRestored),
    SignedElsewhere(): (Unproven,) * 5,
    CaughtUp(7): (Verified, Intact, Intact, Intact, Unproven),
    Observed("0", NO_VOTE): UNCHANGED,
    Repeated(7): UNCHANGED,
    Confirmed(8): UNCHANGED,
}


class TestTransitions:
    @pytest.mark.parametrize(("event", "expected"), TRANSITIONS.items(), ids=map(repr, TRANSITIONS))
    def test_event_from_every_state(self, event, expected):
        states = [Verified((), Verdict(RULES[1], LAST)), *(kind((), Inquiry(0.0, 0.0)) for kind in KINDS[1:])]
        assert tuple(type(advance(state, event, 1.0)) for state in states) == expected

    def test_every_state_and_event_is_covered(self):
        assert (get_args(Trust), {*get_args(Event)}) == (KINDS, {Requested, *map(type, TRANSITIONS)})

    def test_lost_node_discards_a_sentrys_response_but_not_which_node_is_ours(self):
        assert Scene(Intact, OWN, NO_VOTE).then(NodeLost()).trust.nodes == (("0", OWN),)

    def test_only_the_transition_function_changes_the_state(self):
        assigned = [
            ast.unparse(statement.value)
            for path in PACKAGE.rglob("*.py")
            if "_trust" in (source := path.read_text()) and "GuardVerifier" in source
            for statement in ast.walk(ast.parse(source))
            if isinstance(statement, ast.Assign) and "._trust" in ast.unparse(statement.targets[0])
        ]
        assert [re.sub(r"\(.*", "", value) for value in assigned] == ["initial_trust", "advance"]
