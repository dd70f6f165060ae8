"""How events change a guard's trust, and what the guard reports about it."""

import ast
import re
from typing import get_args

import pytest
from msgspec.structs import replace

from cmkms.core.guard.custody import Custody, Holder
from cmkms.core.guard.decide import RefusedBecause
from cmkms.core.guard.observation import VoteObservation
from cmkms.core.guard.roster import Watermark
from cmkms.core.guard.roster_id import NO_ROSTER
from cmkms.core.guard.trust_transitions import (
    CaughtUp,
    Confirmed,
    Event,
    Interrupted,
    Observed,
    SignedElsewhere,
    StartingPointAdopted,
    TipSeen,
    VoteAllowed,
    Vouched,
    WatermarkLowered,
)
from cmkms.core.guard.verifier import GuardVerifier
from cmkms.core.votes.hrs import NEVER
from cmkms.replica.filters.ruling import Action
from cmkms.replica.home.offline_host import OFFLINE
from tests.support.guard_records import CHAIN, CLOCKS, NOW, hrs, prevote, record
from tests.support.markdown import repository
from tests.unit.core.guard.verifier_scene import (
    ASKED,
    COMMITTED,
    GAP,
    INTACT,
    LAST,
    MAYBE_RESTORED,
    NEXT,
    NO_VOTE,
    OWN,
    SILENT,
    UNPROVEN,
    VERIFIED,
    VOTE,
    Scene,
    sentry,
    tip,
)

KINDS = (VERIFIED, INTACT, MAYBE_RESTORED, UNPROVEN)
INTERRUPTED = (INTACT, *KINDS[1:])
TRANSITIONS = {
    Vouched(): (INTACT,) * 4,
    Interrupted(): INTERRUPTED,
    StartingPointAdopted(): (*(MAYBE_RESTORED,) * 3, UNPROVEN),
    WatermarkLowered(): (*INTERRUPTED[:-1], MAYBE_RESTORED),
    SignedElsewhere(): (UNPROVEN,) * 4,
    CaughtUp(): (VERIFIED, INTACT, INTACT, UNPROVEN),
    Observed("0", tip(), 100.0): KINDS,
    TipSeen("0", tip(), 100.0, NOW): KINDS,
    VoteAllowed(): (VERIFIED, *(INTACT,) * 3),
    Confirmed(8): KINDS,
}


def verified(*nodes, **how):
    scene = Scene(trust=INTACT, rpc=nodes, **how)
    assert (scene.check(), scene.kind) == (None, VERIFIED)
    return scene


class TestTransitions:
    @pytest.mark.parametrize(("event", "expected"), TRANSITIONS.items(), ids=map(repr, TRANSITIONS))
    def test_event_from_every_state(self, event, expected):
        assert tuple(scene.then(event).kind for scene in (verified(), *map(Scene, KINDS[1:]))) == expected

    @pytest.mark.parametrize(("is_served", "expected"), [(False, INTERRUPTED), (True, KINDS)])
    def test_only_a_lost_node_interrupts_and_only_the_filters(self, is_served, expected):
        scenes = (verified(), *map(Scene, KINDS[1:]))
        before = [scene.verifier.trust for scene in scenes]
        assert tuple(scene.wait(1).tick(is_served=is_served).kind for scene in scenes) == expected
        assert [scene.verifier.trust for scene in scenes] == before

    def test_every_event_is_covered(self):
        assert {*get_args(Event)} == {*map(type, TRANSITIONS)}

    @pytest.mark.parametrize("change", [{"armed": False}, {"custody": Custody(1, Holder.EXPORTED)}])
    def test_vote_that_the_guard_refuses_anyway_does_not_verify_it(self, change):
        scene = Scene(trust=INTACT)
        scene.record = replace(scene.record, **change)
        assert (scene.check(), scene.kind) == (None, INTACT)

    def test_unproven_record_is_noticed_at_startup_and_before_a_vote(self):
        assert Scene(trust=UNPROVEN, has_node=False).kind is UNPROVEN
        scene = Scene(trust=INTACT, rpc=[NO_VOTE])
        scene.record = replace(scene.record, is_unproven=True)
        assert scene.ask_patiently() == "no-proof"

    def test_reset_leaves_a_doubt_even_if_the_only_one_was_another_signer(self):
        assert verified().then(SignedElsewhere(), WatermarkLowered()).kind is MAYBE_RESTORED

    def test_marker_is_cleared_as_soon_as_a_doubt_arises(self):
        assert verified().then(StartingPointAdopted()).marker.sequence is None

    def test_marker_vouches_only_while_the_guard_has_lost_nothing(self):
        scene = verified()
        assert scene.then(Interrupted()).marker.sequence == scene.record.sequence
        assert scene.then(StartingPointAdopted()).tick().marker.sequence is None
        assert scene.then(CaughtUp()).tick().marker.sequence == scene.record.sequence
        scene.verifier.close()
        assert scene.marker.is_closed

    @pytest.mark.parametrize(("stopped", "expected"), [(60, INTACT), (60.25, MAYBE_RESTORED)])
    def test_marker_expires_a_minute_after_its_process(self, stopped, expected):
        assert Scene(trust=INTACT, stopped=stopped).kind is expected

    def test_idle_guard_renews_its_marker_every_second_and_when_it_closes(self):
        scene = Scene(trust=INTACT, has_node=False)
        assert scene.wait(601.75).marker.at == scene.now - 0.75
        scene.verifier.close()
        assert scene.marker.at == scene.now

    def test_guard_that_may_have_lost_votes_leaves_no_marker_even_after_a_new_block(self):
        scene = Scene(trust=MAYBE_RESTORED, rpc=[NO_VOTE]).block().reconnect().wait(5)
        scene.verifier.close()
        assert (scene.marker.at, scene.report.is_intact) == (None, False)

    def test_guard_that_a_command_opened_needs_no_marker(self):
        verifier = GuardVerifier(CHAIN, CLOCKS, OFFLINE)
        verifier.apply(Vouched())
        verifier.sync_with_record(record(LAST))
        verifier.sync_with_record(record(LAST).unproven_if_ours())
        verifier.close()
        assert verifier.trust.had_other_signer

    def test_only_the_transition_function_changes_the_state(self):
        assigned = [
            ast.unparse(statement.value)
            for path in (repository() / "cmkms").rglob("*.py")
            if "_trust" in (source := path.read_text()) and "GuardVerifier" in source
            for statement in ast.walk(ast.parse(source))
            if isinstance(statement, ast.Assign) and "._trust" in ast.unparse(statement.targets[0])
        ]
        assert [re.sub(r"\(.*", "", value) for value in assigned] == ["trust_at_start", "advance"]


class TestInterruptions:
    @pytest.mark.parametrize(
        ("pause", "step", "expected"),
        [
            pytest.param(2, 0, VERIFIED, id="longest harmless pause"),
            pytest.param(0, 1, VERIFIED, id="longest harmless step forward"),
            pytest.param(0, -1, VERIFIED, id="longest harmless step back"),
            pytest.param(2.25, 0, INTACT, id="long pause"),
            pytest.param(0, 1.25, INTACT, id="long step forward"),
            pytest.param(0, -1.25, INTACT, id="long step back"),
        ],
    )
    def test_pause_or_clock_step_is_noticed_before_the_next_vote(self, pause, step, expected):
        scene = verified(NO_VOTE)
        scene.now = scene.now + pause
        scene.skew = step
        scene.check(NEXT)
        assert scene.kind is expected

    def test_lost_node_is_noticed_even_right_after_a_request(self):
        assert verified().tick(is_served=False).kind is INTACT

    def test_request_stands_in_for_a_peers_report_of_its_node_for_three_seconds(self):
        scene = verified(has_node=False).tick(is_served=False)
        assert scene.wait(2.75).tick(is_served=False).kind is VERIFIED
        assert scene.wait(0.25).tick(is_served=False).kind is INTACT

    def test_discarded_tip_does_not_commit_the_first_height(self):
        assert Scene(trust=INTACT, rpc=[OWN], mark=NEVER).reconnect().ask(hrs(1, 0, 2)) == "next-height"

    def test_request_shows_that_a_node_is_connected(self):
        scene = Scene(trust=MAYBE_RESTORED, rpc=[SILENT], has_node=False)
        scene.ask()
        assert scene.show(NO_VOTE).block().ask(NEXT) == "new-block"

    @pytest.mark.parametrize("node", [NO_VOTE, COMMITTED])
    def test_responses_are_discarded_but_not_which_node_is_ours(self, node):
        for scene in (verified(OWN, NO_VOTE), Scene(trust=MAYBE_RESTORED, rpc=[OWN, NO_VOTE])):
            scene.show(OWN, node).reconnect()
            assert (scene.ask(), scene.silent) == ("awaiting-sentry", ["1"])

    @pytest.mark.parametrize(("node", "outcome", "height"), [(VOTE, Action.SKIP, 8), (SILENT, Action.WAIT, None)])
    def test_refusal_is_still_shown_afterwards_but_a_hold_is_not(self, node, outcome, height):
        scene = Scene(trust=INTACT, rpc=[node])
        scene.ask()
        assert scene.reconnect().filters.height_of(outcome) == height


class TestOtherGuards:
    ONE = prevote(8, 1)
    OTHER = prevote(8, 1, number=2)

    @pytest.mark.parametrize("mark", [NEVER, LAST])
    def test_majority_that_has_lost_nothing_makes_the_guard_intact(self, mark):
        scene = Scene(trust=MAYBE_RESTORED, mark=mark).peer("b", mark).peer("c", NEVER).tick()
        assert (scene.kind, scene.report.is_intact, scene.announcements, scene.raised) == (INTACT, True, 1, None)

    @pytest.mark.parametrize("flaw", [{"is_intact": False}, {"roster_id": NO_ROSTER}, {"file_id": bytes(16)}])
    def test_only_members_that_have_lost_nothing_count(self, flaw):
        assert Scene(trust=MAYBE_RESTORED).peer("b", LAST).peer("c", LAST, **flaw).tick().kind is MAYBE_RESTORED

    def test_they_cannot_rule_out_another_signer(self):
        scene = Scene(trust=UNPROVEN).peer("b", NEXT).peer("c", NEXT).tick()
        assert (scene.kind, scene.raised) == (UNPROVEN, None)

    def test_guard_adopts_their_highest_vote_once_it_knows_the_bytes(self):
        scene = Scene(trust=MAYBE_RESTORED).peer("b", ASKED, self.ONE).peer("c", LAST).tick()
        assert (scene.kind, scene.raised, scene.check().because) == (MAYBE_RESTORED, None, RefusedBecause.NOT_READY)
        assert scene.peer("c", ASKED, self.ONE).check() == Watermark(ASKED, self.ONE)
        scene.last_issued = self.ONE
        assert scene.tick().raised == Watermark(ASKED, self.ONE)

    def test_guard_adopts_no_bytes_but_those_that_they_hold(self):
        scene = Scene(trust=MAYBE_RESTORED).peer("b", ASKED, self.OTHER).peer("c", ASKED, self.OTHER)
        scene.last_issued = self.ONE
        assert scene.check().because is RefusedBecause.NOT_READY

    def test_unknown_vote_is_blocked_only_once_a_later_one_is_requested(self):
        scene = Scene(trust=MAYBE_RESTORED).peer("b", ASKED, self.OTHER).peer("c", LAST)
        assert (scene.check().because, scene.check(NEXT)) == (RefusedBecause.NOT_READY, Watermark(ASKED))

    @pytest.mark.parametrize("stored", [(ONE, OTHER), (None, None)])
    def test_hrs_without_a_single_vote_is_blocked(self, stored):
        assert Scene(trust=MAYBE_RESTORED).peer("b", ASKED, stored[0]).peer(
            "c", ASKED, stored[1]
        ).tick().raised == Watermark(ASKED)

    def test_intact_guard_continues_from_the_highest_vote_of_any_guard(self):
        assert Scene(trust=INTACT, mark=GAP).peer("b", GAP).peer("c", LAST).ask() == "next-height"
        assert Scene(trust=INTACT).peer("b", GAP).ask() == "next-height"

    def test_guard_without_a_roster_learns_nothing(self):
        scene = Scene(trust=MAYBE_RESTORED, rpc=[NO_VOTE]).peer("b", LAST).peer("c", LAST)
        scene.roster = None
        assert scene.ask() == "awaiting-proof"


class TestReport:
    @pytest.mark.parametrize(
        ("scene", "expected"),
        [
            pytest.param(lambda: Scene(trust=INTACT, rpc=[NO_VOTE]), (True, 0, False), id="verified"),
            pytest.param(lambda: Scene(trust=INTACT, rpc=[COMMITTED]), (True, 0, False), id="intact"),
            pytest.param(lambda: Scene(trust=INTACT, mark=GAP), (False, 8, False), id="skips one height"),
            pytest.param(lambda: Scene(trust=MAYBE_RESTORED, rpc=[SILENT]), (False, 0, False), id="waits for a sentry"),
            pytest.param(lambda: Scene(trust=MAYBE_RESTORED, rpc=[NO_VOTE]), (False, 8, True), id="holds"),
            pytest.param(lambda: Scene(trust=MAYBE_RESTORED, rpc=[COMMITTED]), (False, 8, True), id="refuses"),
            pytest.param(
                lambda: Scene(trust=MAYBE_RESTORED, rpc=[VOTE]), (False, 9, True), id="has lost a vote at this height"
            ),
            pytest.param(
                lambda: Scene(trust=MAYBE_RESTORED, rpc=[sentry(voted=hrs(8, 0, 3))], mark=hrs(8, 0, 3)),
                (False, 8, True),
                id="knows its vote",
            ),
        ],
    )
    def test_peers_learn_what_the_guard_withholds(self, scene, expected):
        (scene := scene()).ask()
        assert (scene.report.is_intact, scene.report.skipped, scene.report.awaits_proof) == expected

    @pytest.mark.parametrize(
        "prove",
        [
            Scene.block,
            lambda scene: scene.then(Confirmed(1)),
            lambda scene: scene.then(CaughtUp(), StartingPointAdopted()),
        ],
    )
    def test_withheld_height_is_reported_until_there_is_proof(self, prove):
        scene = Scene(trust=MAYBE_RESTORED, rpc=[sentry(1)], mark=NEVER)
        scene.ask(hrs(1, 0, 2))
        assert scene.tick(is_served=False).block(1).block(2).report.skipped == 1
        assert not prove(scene.tick().show(NO_VOTE)).report.awaits_proof

    @pytest.mark.parametrize(("node", "expected"), [(NO_VOTE, False), (VOTE, True)])
    def test_old_height_is_not_reported_once_a_new_block_covers_the_next_one(self, node, expected):
        (scene := Scene(trust=MAYBE_RESTORED, rpc=[node]).block()).ask()
        assert scene.report.awaits_proof is expected

    def test_height_after_a_block_from_a_later_round_is_reported(self):
        (scene := Scene(trust=MAYBE_RESTORED, rpc=[NO_VOTE]).block(commit_round=1)).show([VoteObservation((9, 0))]).ask(
            NEXT
        )
        assert (scene.report.skipped, scene.block(9).report.awaits_proof) == (9, False)

    def test_confirmation_ends_the_report_of_a_skipped_height(self):
        (scene := Scene(trust=INTACT, mark=GAP)).ask()
        assert (scene.then(Confirmed(8)).report.skipped, scene.filters.ruling) == (0, None)

    def test_own_node_alone_does_not_end_the_wait_for_proof(self):
        scene = Scene(trust=MAYBE_RESTORED, rpc=[SILENT], mark=GAP)
        assert (scene.ask_patiently(), scene.show(OWN).ask()) == ("no-proof", "no-proof")
        assert scene.report.awaits_proof

    def test_guard_that_the_others_sign_without_reports_that_it_needs_proof(self):
        scene = Scene(trust=UNPROVEN, rpc=[SILENT])
        assert (scene.ask(), scene.ask(NEXT), scene.report.skipped) == ("awaiting-sentry", "awaiting-sentry", 9)
