"""The proof rule by itself, and that no filter can get a vote past it."""

from functools import partial
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from cmkms.core.guard.decide import Accepted, Blocked, Refused
from cmkms.core.guard.initial_watermark import BEFORE_FIRST_BLOCK
from cmkms.core.guard.trust_transitions import Confirmed, Interrupted, SignedElsewhere, Vouched, WatermarkLowered
from cmkms.core.votes.hrs import end_of
from cmkms.replica.home.offline_host import NoFilters
from tests.support.guard_records import hrs
from tests.unit.core.guard.verifier_scene import (
    INTACT,
    LAST,
    MAYBE_RESTORED,
    NEXT,
    NO_VOTE,
    OWN,
    SILENT,
    UNPROVEN,
    Scene,
    activated,
    sentry,
    tip,
)

NEEDED = [tip(needs_key=True)]
EITHER_DOUBT = pytest.mark.parametrize("kind", [MAYBE_RESTORED, UNPROVEN])
EVIDENCE = {
    "nothing": (lambda scene: scene, set()),
    "time": (lambda scene: scene.wait(600), set()),
    "a sentry without the vote": (lambda scene: scene.show(sentry(9)), set()),
    "one intact peer": (lambda scene: scene.peer("b", LAST), set()),
    "a majority of intact peers": (lambda scene: scene.peer("b", LAST).peer("c", LAST), {MAYBE_RESTORED}),
    "a new block": (lambda scene: scene.block().tick(), {MAYBE_RESTORED, UNPROVEN}),
    "a new block at the requested height": (lambda scene: scene.block(9), set()),
    "a block before an interruption": (lambda scene: scene.block().then(Interrupted()), set()),
    "a confirmation": (lambda scene: scene.then(Confirmed(9)), {MAYBE_RESTORED, UNPROVEN}),
    "a confirmation of the next height": (lambda scene: scene.then(Confirmed(10)), set()),
    "a confirmation before an interruption": (lambda scene: scene.then(Confirmed(9), Interrupted()), set()),
}
"""What happens before a request at height 9, and the doubts that this ends."""


def unfiltered(kind, *nodes):
    return Scene(trust=kind, rpc=nodes, filters=NoFilters())


def test_guard_without_a_doubt_needs_no_proof():
    assert unfiltered(INTACT, SILENT).then(Interrupted()).check() is None


@EITHER_DOUBT
@pytest.mark.parametrize("name", EVIDENCE)
def test_only_proof_ends_a_doubt(kind, name):
    happen, ended = EVIDENCE[name]
    scene = happen(unfiltered(kind, NO_VOTE))
    is_allowed = scene.check(NEXT) is None
    assert is_allowed == scene.report.is_intact == (kind in ended)


@EITHER_DOUBT
@pytest.mark.parametrize("filters", [NoFilters(), None], ids=["unfiltered", "filtered"])
@pytest.mark.parametrize(("newest", "is_proof"), [(2, False), (LAST.height - 1, False), (LAST.height, True)])
def test_block_below_the_watermark_is_never_new(kind, filters, newest, is_proof):
    scene = Scene(trust=kind, rpc=[[tip(newest - 1)]], filters=filters).block(newest)
    assert (scene.check() is None) is is_proof


@EITHER_DOUBT
def test_block_from_another_network_leaves_the_guard_watching_for_a_real_one(kind):
    scene = Scene(trust=kind, rpc=[NO_VOTE, [tip(1)]]).block(2, "1").reconnect().block(3, "1").block(4, "1")
    assert (scene.filters.awaits_block, scene.show(NO_VOTE).ask_patiently()) == (True, "awaiting-proof")
    assert scene.block().ask(NEXT) == "new-block"


def test_block_stays_new_although_the_guard_catches_up_with_its_peers_first():
    scene = unfiltered(UNPROVEN, NO_VOTE)
    scene.record = replace(scene.record, hrs=NEXT)
    assert scene.tick().block(8).check(hrs(10, 0, 2)) is None


def test_interruption_compares_blocks_with_the_watermark_of_that_time():
    scene = unfiltered(UNPROVEN, NO_VOTE)
    scene.record = replace(scene.record, hrs=NEXT)
    assert scene.tick().then(Interrupted()).show(NO_VOTE).block(8).check(hrs(10, 0, 2)) is not None


@pytest.mark.parametrize(("tips", "is_proof"), [((8,), False), ((8, 8), False), ((7, 7, 8), True), ((7, 8, 8), True)])
def test_block_is_new_only_if_its_node_has_responded_without_it(tips, is_proof):
    scene = unfiltered(MAYBE_RESTORED, SILENT, NO_VOTE)
    for newest in tips[:-1]:
        scene.show([tip(newest)])
    assert (scene.block(tips[-1]).check(NEXT) is None) is is_proof


@EITHER_DOUBT
@pytest.mark.parametrize(
    ("nodes", "is_allowed"),
    [
        pytest.param((), False, id="no endpoint"),
        pytest.param((OWN,), False, id="no sentry"),
        pytest.param((NEEDED, NEEDED), True, id="the chain needs the key"),
        pytest.param((NEEDED, [tip(is_own=True, needs_key=True)]), True, id="a sentry agrees with its own node"),
        pytest.param(([tip(is_own=True, needs_key=True, is_only_validator=True)],), True, id="the only validator"),
        pytest.param(([tip(0, needs_key=True)],), False, id="the endpoint has no blocks"),
        pytest.param((NEEDED, SILENT), False, id="a silent endpoint may have a later block"),
        pytest.param((NEEDED, [tip()]), False, id="one sentry does not know"),
        pytest.param((NEEDED, [tip(needs_key=False)]), False, id="one sentry disagrees"),
        pytest.param(([tip(6, needs_key=True)],), False, id="the key was needed at an earlier height"),
        pytest.param(([tip(needs_key=True, is_provisional=True)],), False, id="the voting power is from a cache"),
        pytest.param(([tip(needs_key=True, is_lagging=True)],), False, id="the sentry is syncing"),
    ],
)
def test_exception_applies_only_if_every_endpoint_shows_that_the_chain_needs_the_key(kind, nodes, is_allowed):
    assert (unfiltered(kind, *nodes).check() is None) is is_allowed


@EITHER_DOUBT
@pytest.mark.parametrize("is_identified", [False, True])
def test_own_node_alone_cannot_waive_proof_for_a_guard_that_may_have_lost_votes(kind, is_identified):
    own_node = tip(is_own=is_identified, is_from_sentry=False, needs_key=True)
    assert unfiltered(kind, [own_node]).check() is not None


def test_own_node_alone_waives_proof_right_after_an_activation_from_a_state_file():
    scene = unfiltered(UNPROVEN, SILENT).then(Vouched()).then(SignedElsewhere())
    assert scene.show([tip(is_own=True, needs_key=True)]).check() is None


@pytest.mark.parametrize("event", [Interrupted(), WatermarkLowered()])
def test_exception_needs_responses_from_after_the_last_interruption(event):
    assert unfiltered(MAYBE_RESTORED, NEEDED).then(event).check() is not None


@EITHER_DOUBT
@pytest.mark.parametrize(
    ("mark", "commit_round", "is_allowed"),
    [
        pytest.param(LAST, 0, True, id="the block's precommit"),
        pytest.param(hrs(8, 0, 2), 0, True, id="a later vote"),
        pytest.param(hrs(7, 0, 2), 0, False, id="only its prevote"),
        pytest.param(LAST, 1, False, id="the precommit of an earlier round"),
        pytest.param(hrs(6, 0, 3), 0, False, id="the block before"),
        pytest.param(end_of(7), 0, False, id="a height without a vote"),
    ],
)
def test_exception_applies_only_if_the_guard_remembers_the_latest_block(kind, mark, commit_round, is_allowed):
    scene = Scene(trust=kind, rpc=[[tip(needs_key=True, commit_round=commit_round)]], mark=mark, filters=NoFilters())
    assert (scene.check() is None) is is_allowed


@pytest.mark.parametrize("is_imported", [False, True])
def test_exception_applies_to_a_reclaimed_key_only_with_the_other_signers_state(is_imported):
    assert (unfiltered(UNPROVEN, NEEDED).reclaimed(is_imported=is_imported).check() is None) is is_imported


def test_later_block_at_a_relay_rules_out_the_exception():
    assert unfiltered(MAYBE_RESTORED, NEEDED).block(9, "relay", made=None).check() is not None


@pytest.mark.parametrize(
    ("scene", "is_allowed"),
    [
        pytest.param(activated, True, id="from a state file"),
        pytest.param(partial(activated, SILENT), False, id="an endpoint is listed"),
        pytest.param(lambda **more: activated(**more).block(7, "relay", is_own=True), False, id="a relay has blocks"),
        pytest.param(partial(activated, mark=end_of(7)), False, id="from a height"),
        pytest.param(partial(activated, mark=BEFORE_FIRST_BLOCK.hrs), False, id="from a chain without blocks"),
        pytest.param(lambda **more: activated(**more).reclaimed(is_imported=True), False, id="reclaimed since"),
        pytest.param(partial(Scene, UNPROVEN), False, id="restarted since"),
    ],
)
@pytest.mark.parametrize("filters", [NoFilters(), None], ids=["unfiltered", "filtered"])
def test_first_activation_relies_on_its_state_file_only_without_a_source_of_blocks(scene, is_allowed, filters):
    assert (scene(filters=filters).check() is None) is is_allowed


@pytest.mark.parametrize(("nodes", "is_allowed"), [((), True), ((OWN,), True), ((OWN, NO_VOTE), False)])
def test_setting_waives_the_proof_only_without_a_sentry(nodes, is_allowed):
    assert (Scene(trust=MAYBE_RESTORED, rpc=nodes).without_proof().check() is None) is is_allowed


@EITHER_DOUBT
@pytest.mark.parametrize("is_final", [False, True, Accepted(advances=True)])
def test_faulty_filter_can_neither_admit_a_vote_nor_vouch_for_the_guard(kind, is_final):
    accepted = Accepted(advances=True)
    filters = SimpleNamespace(
        skipped=None,
        height_to_confirm=None,
        follow=lambda *_: accepted,
        prepare=lambda *_: accepted,
        screen=lambda *_: SimpleNamespace(rule=accepted, is_final=is_final),
    )
    scene = Scene(trust=kind, rpc=[NO_VOTE], filters=filters)
    assert isinstance(scene.check(), Refused | Blocked)
    assert (scene.tick().report.is_intact, scene.marker.at) == (False, None)
