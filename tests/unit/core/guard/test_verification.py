"""Guard verification: which row of the table decides a vote."""

import pytest
from msgspec.structs import replace

from cmkms.core.guard.decide import Blocked, RefusedBecause
from cmkms.core.guard.observation import VoteObservation
from cmkms.core.guard.roster import Watermark
from cmkms.core.guard.trust_transitions import (
    Confirmed,
    Interrupted,
    SignedElsewhere,
    StartingPointAdopted,
    WatermarkLowered,
)
from cmkms.core.votes.hrs import NEVER, end_of
from cmkms.replica.filters.rules import RULES
from cmkms.replica.filters.ruling import Action
from cmkms.replica.filters.watermark_reset import WatermarkReset
from tests.support.guard_records import NOW, hrs
from tests.unit.core.guard.verifier_scene import (
    ASKED,
    BEHIND,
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

NEEDED = sentry(needs_key=True)
OWN_NEEDED = (tip(is_own=True, needs_key=True, is_only_validator=True),)
OWN_UNNEEDED = (tip(is_own=True, needs_key=False),)
MAY_HAVE_LOST_VOTES = pytest.mark.parametrize("kind", [MAYBE_RESTORED, UNPROVEN])
EXAMPLES = {
    "already-voted": lambda: Scene(trust=INTACT, rpc=[NO_VOTE, VOTE]).ask(),
    "new-block": lambda: Scene(trust=UNPROVEN, rpc=[NO_VOTE, SILENT], mark=GAP).block().ask(NEXT),
    "already-committed": lambda: Scene(trust=INTACT, rpc=[NO_VOTE, COMMITTED]).ask(),
    "awaiting-sentry": lambda: Scene(trust=INTACT, rpc=[OWN, NO_VOTE, BEHIND]).ask(),
    "confirmed": lambda: Scene(trust=MAYBE_RESTORED, rpc=[SILENT], mark=GAP).then(Confirmed(8)).ask_patiently(),
    "no-vote": lambda: Scene(trust=INTACT, rpc=[OWN, NO_VOTE], mark=GAP).ask(),
    "key-needed": lambda: Scene(trust=UNPROVEN, rpc=[NEEDED]).ask(),
    "awaiting-proof": lambda: Scene(trust=MAYBE_RESTORED, rpc=[NO_VOTE]).ask(),
    "no-proof": lambda: Scene(trust=MAYBE_RESTORED, rpc=[SILENT]).ask_patiently(),
    "next-height": lambda: Scene(trust=INTACT, rpc=[NEEDED, SILENT]).ask_patiently(),
    "after-skip": lambda: (scene := Scene(trust=INTACT, mark=GAP)).ask() and scene.ask(NEXT),
    "skip-one-height": lambda: Scene(trust=INTACT, rpc=[OWN], mark=GAP).ask_patiently(),
}


class TestTable:
    @pytest.mark.parametrize("name", [rule.name for rule in RULES])
    def test_each_row_decides_some_vote(self, name):
        assert EXAMPLES[name]() == name

    def test_rows_keep_their_released_names(self):
        assert [rule.name for rule in RULES] == list(EXAMPLES)

    def test_outcome_determines_the_response(self):
        assert Scene(trust=INTACT, rpc=[NO_VOTE]).check() is None
        assert Scene(trust=INTACT, rpc=[SILENT]).check().because is RefusedBecause.NOT_READY
        assert Scene(trust=INTACT, rpc=[VOTE]).check() == Blocked(end_of(8))

    def test_each_decision_is_logged_once_and_announced(self):
        scene = Scene(trust=MAYBE_RESTORED, mark=GAP).without_proof()
        for asked in (ASKED, hrs(8, 1, 3), NEXT, hrs(10, 0, 2)):
            scene.check(asked)
        assert scene.logged == [(8, "skip-one-height"), (9, "after-skip")]
        assert (scene.queries, scene.announcements) == ([8, 8, 9], 4)


class TestWithoutProof:
    @MAY_HAVE_LOST_VOTES
    @pytest.mark.parametrize("node", [SILENT, BEHIND, NO_VOTE, COMMITTED])
    def test_neither_time_nor_skipped_heights_verify(self, kind, node):
        scene = Scene(trust=kind, rpc=[OWN, node])
        for height in range(7, 12):
            scene.check(hrs(height, 0, 2))
            scene.wait(100).check(hrs(height, 0, 2))
        assert scene.kind is kind

    @pytest.mark.parametrize("round_", [-1, 0, 1])
    def test_vote_is_held_only_while_a_sentry_is_at_its_height(self, round_):
        scene = Scene(trust=MAYBE_RESTORED, rpc=[sentry(8, round_), SILENT])
        assert scene.ask_patiently() == "awaiting-proof"
        assert scene.show([VoteObservation()]).ask() == "no-proof"

    @pytest.mark.parametrize("kind", [INTACT, MAYBE_RESTORED, UNPROVEN])
    @pytest.mark.parametrize("needs_key", [False, True])
    def test_height_without_votes_does_not_count_as_a_response(self, kind, needs_key):
        scene = Scene(trust=kind, rpc=[sentry(8, -1, needs_key=needs_key)], mark=GAP)
        assert scene.ask() == "awaiting-sentry"
        assert scene.ask_patiently() == ("skip-one-height" if kind is INTACT else "awaiting-proof")

    @pytest.mark.parametrize(
        ("kind", "mark", "expected"),
        [
            (MAYBE_RESTORED, LAST, "next-height"),
            (MAYBE_RESTORED, NEVER, "next-height"),
            (MAYBE_RESTORED, hrs(6, 0, 3), "skip-one-height"),
            (UNPROVEN, hrs(8, 0, 3), "next-height"),
            (UNPROVEN, LAST, "skip-one-height"),
        ],
    )
    def test_guard_that_signs_without_proof_continues_from_its_record(self, kind, mark, expected):
        assert Scene(trust=kind, rpc=[OWN], mark=mark).without_proof().ask() == expected

    @MAY_HAVE_LOST_VOTES
    def test_vote_is_refused_so_that_the_own_node_can_show_a_new_block(self, kind):
        scene = Scene(trust=kind)
        assert scene.ask() == "awaiting-proof"
        assert scene.block(7, "relay", is_own=True, needs_key=False).ask() == "no-proof"
        assert scene.block(8, "relay", is_own=True).ask(NEXT) == "new-block"

    @pytest.mark.parametrize("shown", [tip(6), tip(7, height=7)], ids=["older block", "block without its date"])
    def test_vote_waits_briefly_for_the_own_node_to_show_the_block_before_it(self, shown):
        scene = Scene(trust=UNPROVEN, rpc=[[replace(shown, is_own=True, needs_key=False)]])
        assert scene.ask() == "awaiting-proof"
        assert scene.wait(0.5).ask() == "no-proof"

    def test_needed_key_that_has_lost_a_block_holds_the_vote(self):
        assert Scene(trust=MAYBE_RESTORED, rpc=[[tip(is_own=True, needs_key=True)]], mark=GAP).ask() == "awaiting-proof"

    def test_needed_key_that_has_lost_a_shown_vote_holds_the_next(self):
        assert Scene(trust=MAYBE_RESTORED, rpc=[sentry(voted=hrs(8, 0, 2), needs_key=True)]).ask() == "awaiting-proof"

    @pytest.mark.parametrize(
        ("nodes", "expected"),
        [
            pytest.param((NEEDED, NEEDED, OWN_NEEDED), "key-needed", id="all sentries agree"),
            pytest.param((NEEDED, SILENT), "awaiting-proof", id="one is silent"),
            pytest.param((NEEDED, NO_VOTE), "awaiting-proof", id="one does not know the voting power"),
            pytest.param((NEEDED, sentry(voted=ASKED, needs_key=True)), "already-voted", id="one objects"),
            pytest.param(([tip(needs_key=True)], OWN), "awaiting-proof", id="none shows the votes"),
            pytest.param(([tip(needs_key=True)], [tip(needs_key=False)]), "no-proof", id="the nodes disagree"),
        ],
    )
    def test_needed_key_signs_only_once_every_sentry_has_responded(self, nodes, expected):
        assert Scene(trust=MAYBE_RESTORED, rpc=nodes).ask_patiently() == expected

    def test_needed_key_keeps_holding_after_the_node_reconnects(self):
        assert Scene(trust=MAYBE_RESTORED, rpc=[NEEDED]).reconnect().ask_patiently() == "awaiting-proof"


class TestSlowEndpoint:
    @MAY_HAVE_LOST_VOTES
    @pytest.mark.parametrize(
        ("identified", "expected"),
        [(OWN_NEEDED, "key-needed"), (NEEDED, "key-needed"), ([tip(needs_key=False)], "no-proof")],
    )
    def test_vote_is_held_until_the_endpoint_is_identified(self, kind, identified, expected):
        scene = Scene(trust=kind, rpc=[[tip()]])
        scene.identifying = ["0"]
        assert scene.ask_patiently() == scene.wait(60).ask() == "awaiting-proof"
        assert scene.show(identified).ask() == expected

    def test_own_node_beside_a_silent_sentry_delays_the_refusal_only_until_it_is_identified(self):
        scene = Scene(trust=MAYBE_RESTORED, rpc=[SILENT, SILENT])
        scene.identifying = ["0"]
        assert (scene.ask_patiently(), scene.show(OWN_UNNEEDED).ask()) == ("awaiting-proof", "no-proof")

    def test_intact_guard_does_not_wait_for_it(self):
        scene = Scene(trust=INTACT, rpc=[SILENT])
        scene.identifying = ["0"]
        assert scene.ask_patiently() == "next-height"


class TestNewBlock:
    @pytest.mark.parametrize(
        "block",
        [
            pytest.param({"made": NOW}, id="dated at the interruption"),
            pytest.param({"made": None}, id="undated"),
            pytest.param({"newest": 7}, id="the tip has not advanced"),
            pytest.param({"height": 8}, id="the date is that of an earlier block"),
            pytest.param({"node": "1"}, id="a node's first response"),
            pytest.param({"is_lagging": True}, id="the node is syncing"),
            pytest.param({"chain_id": "other-1"}, id="another chain"),
        ],
    )
    def test_both_a_higher_tip_and_a_later_date_are_required(self, block):
        assert Scene(trust=MAYBE_RESTORED, rpc=[NO_VOTE]).block(**block).ask_patiently(NEXT) == "no-proof"

    def test_it_covers_only_later_heights(self):
        assert Scene(trust=MAYBE_RESTORED, rpc=[NO_VOTE]).block().ask() == "already-committed"

    @pytest.mark.parametrize("next_round", [0, 3])
    def test_commit_from_a_later_round_covers_only_the_heights_after_the_next(self, next_round):
        scene = Scene(trust=MAYBE_RESTORED, rpc=[NO_VOTE]).block(commit_round=1)
        assert scene.ask_patiently(NEXT) == "no-proof"
        assert scene.block(9, commit_round=next_round).ask(hrs(10, 0, 2)) == "new-block"

    def test_lowest_new_block_counts_even_if_the_chain_has_moved_on(self):
        assert (
            Scene(trust=MAYBE_RESTORED, rpc=[NO_VOTE]).block(20).block(20, height=9).block(21).ask(NEXT) == "new-block"
        )

    def test_node_that_showed_one_still_exposes_an_older_block(self):
        scene = Scene(trust=MAYBE_RESTORED, rpc=[[tip(8)], BEHIND]).block(9).block(8, "1")
        assert scene.ask(NEXT) == "already-committed"

    def test_own_node_can_show_it_through_the_relay(self):
        scene = Scene(trust=MAYBE_RESTORED, rpc=[SILENT]).block(7, "relay", is_own=True).block(8, "relay", is_own=True)
        assert scene.ask(NEXT) == "new-block"

    def test_clock_that_is_behind_does_not_hide_it(self):
        assert Scene(trust=MAYBE_RESTORED, rpc=[NO_VOTE]).block(made=NOW + 3600).ask(NEXT) == "new-block"

    def test_current_node_exposes_an_old_block_that_a_lagging_one_presents_as_new(self):
        scene = Scene(trust=MAYBE_RESTORED, rpc=[NO_VOTE, [tip(8, made=NOW + 3600)]]).block(made=NOW + 3600)
        assert scene.ask_patiently(NEXT) == "no-proof"

    @pytest.mark.parametrize(("before", "lower"), [(NOW + 3600, NOW + 3600), (NOW - 1, NOW - 1)])
    def test_tip_that_falls_and_recovers_has_not_advanced(self, before, lower):
        scene = Scene(trust=MAYBE_RESTORED, rpc=[[tip(8, made=before)]]).block(7, made=lower).block(8)
        assert scene.ask_patiently(NEXT) == "no-proof"

    def test_node_on_an_old_chain_does_not_hide_it(self):
        assert Scene(trust=MAYBE_RESTORED, rpc=[NO_VOTE, [tip(900)]]).block().ask(NEXT) == "new-block"

    def test_node_that_follows_a_reset_can_show_it(self):
        assert Scene(trust=MAYBE_RESTORED, rpc=[[tip(900)]]).block(7).block(8).ask(NEXT) == "new-block"

    def test_interruption_voids_it_and_the_first_tip(self):
        scene = Scene(trust=MAYBE_RESTORED, rpc=[NO_VOTE]).block().then(Interrupted())
        assert scene.block().ask_patiently(NEXT) == "no-proof"

    def test_block_from_before_the_node_connected_is_not_new(self):
        assert Scene(trust=MAYBE_RESTORED, rpc=[NO_VOTE], has_node=False).block().ask_patiently(NEXT) == "no-proof"

    def test_response_to_a_query_from_before_the_interruption_is_ignored(self):
        assert Scene(trust=MAYBE_RESTORED, rpc=[SILENT]).show(NO_VOTE, age=1).block().ask_patiently(NEXT) == "no-proof"
        assert Scene(trust=INTACT, rpc=[SILENT]).show(NO_VOTE, age=1).ask() == "awaiting-sentry"

    def test_nodes_are_watched_from_the_connection_until_there_is_one(self):
        scene = Scene(trust=MAYBE_RESTORED, rpc=[SILENT], has_node=False)
        assert not scene.filters.awaits_block
        assert scene.tick().show(NO_VOTE).filters.awaits_block
        assert not scene.block().filters.awaits_block
        assert (scene.check(NEXT), scene.filters.awaits_block) == (None, False)


def outlived_by_a_request(scene):
    """Lose the node, and then receive the leader's retry of its last request."""
    scene.tick(is_served=False).check()
    return scene


class TestReconnection:
    @MAY_HAVE_LOST_VOTES
    def test_block_that_is_shown_without_a_node_does_not_count(self, kind):
        scene = Scene(trust=kind, rpc=[NO_VOTE]).tick(is_served=False).block()
        assert scene.ask_patiently(NEXT) == "no-proof"

    @MAY_HAVE_LOST_VOTES
    def test_request_does_not_show_that_the_node_has_stayed_away_from_another_signer(self, kind):
        scene = outlived_by_a_request(Scene(trust=kind, rpc=[NO_VOTE])).show(NO_VOTE).block().tick()
        assert (scene.check(NEXT) is None) is (kind is MAYBE_RESTORED)

    def test_block_from_before_the_report_does_not_count_even_if_a_lagging_sentry_shows_it_later(self):
        scene = outlived_by_a_request(Scene(trust=UNPROVEN, rpc=[NO_VOTE])).wait(1)
        committed_at = scene.time
        scene.wait(1).tick().show(NO_VOTE).block(made=committed_at)
        assert scene.ask_patiently(NEXT) == "no-proof"

    def test_block_after_the_report_counts_although_a_request_came_first(self):
        scene = outlived_by_a_request(Scene(trust=UNPROVEN, rpc=[NO_VOTE])).wait(1).tick().show(NO_VOTE).block()
        assert scene.ask(NEXT) == "new-block"

    def test_response_to_a_query_from_before_the_report_still_counts(self):
        scene = outlived_by_a_request(Scene(trust=UNPROVEN, rpc=[SILENT])).wait(1).tick().show(NEEDED, age=1)
        assert scene.ask() == "key-needed"

    def test_response_to_a_query_from_before_it_is_ignored(self):
        scene = Scene(trust=UNPROVEN, rpc=[SILENT]).wait(1).reconnect().show(NEEDED, age=0.5)
        assert scene.ask() == "awaiting-sentry"

    def test_filters_verify_no_guard_that_the_proof_rule_holds(self):
        overtaken = [tip(6, needs_key=True)]  # Only the filters discard this response.
        scene = Scene(trust=UNPROVEN, rpc=[SILENT]).wait(1).reconnect().show(NEEDED).show(overtaken, age=0.5)
        assert (scene.ask(), scene.filters.is_verified) == ("awaiting-proof", False)

    def test_chain_must_show_again_that_it_needs_the_key(self):
        scene = Scene(trust=UNPROVEN, rpc=[NEEDED]).reconnect().show(NEEDED[1:])
        assert (scene.ask(), scene.show(NEEDED).ask()) == ("awaiting-proof", "key-needed")

    @pytest.mark.parametrize("block", ["before", "during"])
    def test_key_from_another_signer_needs_a_block_after_it(self, block):
        scene = Scene(trust=UNPROVEN, rpc=[NO_VOTE])
        if block == "before":
            scene.block()
        scene.tick(is_served=False).wait(2).tick()
        assert scene.show(sentry(9, made=scene.time - 1)).ask(NEXT) == "awaiting-proof"
        assert scene.report.skipped == 9
        assert scene.block(9).ask(hrs(10, 0, 2)) == "new-block"

    def test_earlier_block_still_covers_the_lost_votes(self):
        scene = Scene(trust=MAYBE_RESTORED, rpc=[NO_VOTE]).block().reconnect().reconnect()
        assert (scene.ask(NEXT), scene.show(sentry(9)).ask(NEXT)) == ("awaiting-sentry", "no-vote")

    def test_block_that_was_committed_in_the_gap_counts(self):
        scene = Scene(trust=MAYBE_RESTORED, rpc=[NO_VOTE]).tick(is_served=False).wait(2).tick()
        assert scene.show(sentry(9, made=scene.time - 1)).ask(NEXT) == "no-vote"

    def test_it_covers_no_earlier_height(self):
        assert Scene(trust=MAYBE_RESTORED, rpc=[NO_VOTE]).block().reconnect().show(NO_VOTE).ask() == "awaiting-proof"

    @pytest.mark.parametrize(("voted", "expected"), [(NEXT, "already-voted"), (ASKED, "awaiting-proof")])
    def test_it_does_not_rule_out_another_signer(self, voted, expected):
        assert (
            Scene(trust=MAYBE_RESTORED, rpc=[NO_VOTE]).block().reconnect().show(sentry(9, voted=voted)).ask(NEXT)
            == expected
        )

    def test_silent_sentry_costs_a_height_as_it_does_for_an_intact_guard(self):
        assert Scene(trust=MAYBE_RESTORED, rpc=[NO_VOTE]).block().reconnect().ask_patiently(NEXT) == "skip-one-height"

    @pytest.mark.parametrize("event", [Interrupted(), SignedElsewhere(), StartingPointAdopted(), WatermarkLowered()])
    def test_any_other_interruption_voids_it(self, event):
        scene = Scene(trust=MAYBE_RESTORED, rpc=[NO_VOTE]).block().reconnect().then(event).reconnect()
        assert scene.show(sentry(9)).ask(NEXT) == "awaiting-proof"


class TestConfirmation:
    @MAY_HAVE_LOST_VOTES
    @pytest.mark.parametrize(("height", "expected"), [(7, "confirmed"), (8, "confirmed"), (9, "awaiting-proof")])
    def test_it_covers_its_height_and_all_later_ones(self, kind, height, expected):
        assert Scene(trust=kind, rpc=[NO_VOTE]).then(Confirmed(height)).ask() == expected

    @pytest.mark.parametrize(("node", "expected"), [(VOTE, "already-voted"), (COMMITTED, "already-committed")])
    def test_it_does_not_override_an_objection(self, node, expected):
        assert Scene(trust=MAYBE_RESTORED, rpc=[SILENT, node]).then(Confirmed(8)).ask_patiently() == expected

    @pytest.mark.parametrize("interrupt", [Scene.reconnect, lambda scene: scene.then(Interrupted())])
    def test_next_interruption_voids_it(self, interrupt):
        assert interrupt(Scene(trust=MAYBE_RESTORED, rpc=[SILENT]).then(Confirmed(8))).ask_patiently() == "no-proof"

    @pytest.mark.parametrize(("asked", "expected"), [(hrs(8, 0, 3), "awaiting-proof"), (ASKED, "confirmed")])
    def test_it_does_not_cover_the_round_of_a_vote_that_the_guard_lacks(self, asked, expected):
        assert Scene(trust=MAYBE_RESTORED, rpc=[sentry(voted=hrs(8, 0, 2))]).then(Confirmed(8)).ask(asked) == expected

    def test_it_does_not_excuse_a_silent_sentry_at_an_earlier_height(self):
        assert Scene(trust=INTACT, rpc=[SILENT], mark=GAP).then(Confirmed(9)).ask_patiently() == "skip-one-height"

    def test_it_can_be_given_while_the_node_is_stopped(self):
        scene = Scene(trust=MAYBE_RESTORED, rpc=[SILENT]).tick(is_served=False).then(Confirmed(8))
        assert scene.wait(60).tick(is_served=False).tick().ask_patiently() == "confirmed"

    def test_guard_that_needs_no_proof_signs_the_confirmed_height_after_a_node_restart(self):
        assert Scene(trust=INTACT, mark=GAP).then(Confirmed(8)).reconnect().ask() == "next-height"

    def test_stored_height_limit_is_not_a_confirmation(self):
        scene = Scene(trust=MAYBE_RESTORED, rpc=[NO_VOTE])
        scene.record = replace(scene.record, allowed_height=8)
        assert scene.ask() == "awaiting-proof"

    @pytest.mark.parametrize(
        ("kind", "lowered", "mark", "expected"),
        [
            pytest.param(INTACT, True, end_of(3), "confirmed", id="just reset"),
            pytest.param(MAYBE_RESTORED, True, end_of(3), "no-proof", id="reset, then rebooted"),
            pytest.param(INTACT, True, GAP, "skip-one-height", id="reset, then voted"),
            pytest.param(INTACT, False, end_of(3), "skip-one-height", id="not reset"),
        ],
    )
    def test_reset_counts_as_one_until_the_first_vote_or_a_reboot(self, kind, lowered, mark, expected):
        scene = Scene(trust=kind, rpc=[SILENT], mark=mark)
        scene.roster = replace(scene.roster, lowered=lowered, begins=Watermark(end_of(3)))
        assert scene.reconnect().ask_patiently() == expected

    def test_reset_does_not_outlast_a_reboot_even_without_a_sentry(self):
        scene = Scene(trust=MAYBE_RESTORED, mark=end_of(3))
        scene.roster = replace(scene.roster, lowered=True, begins=Watermark(end_of(3)))
        assert scene.ask() == "awaiting-proof"


class TestObjections:
    def test_vote_counts_after_the_sentry_has_lost_it(self):
        scene = Scene(trust=INTACT, rpc=[VOTE]).show(sentry(voted=hrs(8, 0, 2))).reconnect().show(NO_VOTE)
        assert scene.ask() == "already-voted"

    def test_vote_does_not_outlive_a_reset(self):
        assert Scene(trust=INTACT, rpc=[VOTE]).then(WatermarkLowered()).show(NO_VOTE).ask() == "no-vote"

    def test_earlier_vote_at_the_same_height_does_not_block_a_later_one(self):
        assert Scene(trust=INTACT, rpc=[sentry(voted=hrs(8, 0, 3))]).ask() == "no-vote"

    @pytest.mark.parametrize(
        ("kind", "reached", "expected"),
        [(INTACT, LAST, "awaiting-sentry"), (INTACT, ASKED, "new-block"), (MAYBE_RESTORED, ASKED, "awaiting-sentry")],
    )
    def test_new_block_proves_nothing_right_after_an_unknown_vote(self, kind, reached, expected):
        assert Scene(trust=kind, rpc=[VOTE]).peer("b", reached).block().ask(NEXT) == expected

    def test_suspicion_ends_a_block_later(self):
        assert Scene(trust=MAYBE_RESTORED, rpc=[VOTE]).block().ask(hrs(10, 0, 2)) == "new-block"


class TestSilentSentry:
    @pytest.mark.parametrize("silent", [SILENT, BEHIND, sentry(8, 0), [tip(is_own=True, chain_id="other-1")]])
    def test_vote_waits_three_seconds_for_every_sentry(self, silent):
        scene = Scene(trust=MAYBE_RESTORED, rpc=[OWN, NO_VOTE, silent]).then(Confirmed(8))
        assert scene.ask() == scene.wait(2.75).ask() == "awaiting-sentry"
        assert (scene.silent, scene.filters.height_of(Action.WAIT)) == (["2"], 8)
        assert scene.wait(0.25).ask() == "confirmed"
        assert (scene.silent, scene.filters.height_of(Action.WAIT)) == ([], None)

    def test_two_nodes_do_not_restart_each_others_wait(self):
        scene = Scene(trust=INTACT, rpc=[SILENT])
        for _ in range(3):
            assert scene.ask() == scene.ask(NEXT) == "awaiting-sentry"
            scene.wait(1)
        assert (scene.ask(), scene.kind) == ("next-height", VERIFIED)

    def test_only_the_sentry_that_timed_out_is_not_awaited_again(self):
        scene = Scene(trust=MAYBE_RESTORED, rpc=[SILENT, NO_VOTE])
        assert [scene.ask_patiently(), scene.ask(NEXT)] == ["awaiting-proof", "awaiting-sentry"]
        assert scene.show(SILENT, sentry(9)).ask(NEXT) == "awaiting-proof"

    def test_sentry_does_not_time_out_on_a_height_that_it_has_committed(self):
        scene = Scene(trust=INTACT, rpc=[COMMITTED])
        assert [scene.ask_patiently(), scene.ask(NEXT)] == ["already-committed", "awaiting-sentry"]

    @pytest.mark.parametrize(
        "recover",
        [
            Scene.reconnect,
            lambda scene: scene.show([VoteObservation(voted=ASKED)]),
            lambda scene: scene.show(sentry(9)).ask(NEXT),
        ],
    )
    def test_sentry_is_awaited_again_after_a_sign_of_life_or_an_interruption(self, recover):
        scene = Scene(trust=MAYBE_RESTORED, rpc=[[VoteObservation(voted=LAST)]])
        assert scene.ask_patiently() == scene.show([VoteObservation(voted=LAST)]).ask(NEXT) == "no-proof"
        assert scene.silent == []
        recover(scene)
        assert scene.ask(hrs(10, 0, 2)) == "awaiting-sentry"


RESET_AT = NOW - 500
BEFORE = RESET_AT + 0.5
AFTER = RESET_AT + 1.0


@pytest.mark.parametrize(
    ("is_exact", "node", "counts"),
    [
        pytest.param(True, tip(8, height=8, made=BEFORE, newest_at=AFTER), False, id="old chain"),
        pytest.param(True, tip(8, made=AFTER), False, id="old chain that has kept going"),
        pytest.param(True, tip(30, height=8, made=None), False, id="no date"),
        pytest.param(True, tip(30, height=8, made=AFTER), True, id="new chain"),
        pytest.param(False, tip(30, height=8, made=BEFORE, newest_at=BEFORE), False, id="undated reset, older blocks"),
        pytest.param(False, tip(30, height=8, made=BEFORE, newest_at=AFTER), True, id="undated reset, newer blocks"),
    ],
)
def test_sentry_that_may_predate_a_reset_is_silent(is_exact, node, counts):
    scene = Scene(
        trust=MAYBE_RESTORED,
        rpc=[[node]],
        reset=WatermarkReset(RESET_AT) if is_exact else WatermarkReset(RESET_AT, is_exact=False),
    )
    assert scene.ask_patiently() == ("already-committed" if counts else "no-proof")


def test_sentry_that_has_been_halted_since_before_a_reset_counts():
    scene = Scene(trust=MAYBE_RESTORED, rpc=[sentry(made=BEFORE, needs_key=True)], reset=WatermarkReset(RESET_AT))
    assert scene.ask() == "key-needed"


@pytest.mark.parametrize(("time", "expected"), [(None, False), (0, False), (1, True), (BEFORE, True), (AFTER, False)])
def test_only_a_known_time_can_predate_a_reset(time, expected):
    assert WatermarkReset(RESET_AT).is_after(time) is expected
