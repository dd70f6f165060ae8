"""When the filters query the nodes, and what they remember from one vote to the next."""

import pytest
from msgspec.structs import replace

from cmkms.core.guard.custody import Custody, Holder
from cmkms.core.guard.trust_transitions import WatermarkLowered
from cmkms.replica.key.opening import filters_for
from tests.unit.core.guard.verifier_scene import (
    ASKED,
    INTACT,
    LAST,
    MAYBE_RESTORED,
    NO_VOTE,
    OWN,
    SILENT,
    VOTE,
    Scene,
    sentry,
)


@pytest.mark.parametrize(
    ("holder", "asked", "queries"), [(Holder.OURS, ASKED, [8]), (Holder.OURS, LAST, []), (Holder.EXPORTED, ASKED, [])]
)
def test_nodes_are_queried_only_about_a_new_vote(holder, asked, queries):
    scene = Scene(trust=INTACT, rpc=[SILENT])
    scene.record = replace(scene.record, custody=Custody(1, holder))
    scene.check(asked)
    assert scene.queries == queries


def test_guard_starts_unverified():
    scene = Scene(trust=MAYBE_RESTORED, has_node=False)
    assert not scene.filters.is_verified
    assert not filters_for(scene, lambda: scene.now).is_verified


def test_verified_guard_neither_waits_for_blocks_nor_collects_votes():
    scene = Scene(trust=INTACT, rpc=[sentry(voted=LAST)])
    assert scene.ask() == "no-vote"
    assert not scene.filters.awaits_block
    assert scene.show(VOTE).filters.shown_vote is None


def test_reset_discards_a_refusal_and_what_the_endpoints_were():
    scene = Scene(trust=INTACT, rpc=[VOTE, OWN])
    assert scene.ask() == "already-voted"
    assert scene.then(WatermarkLowered()).filters.ruling is None
    assert scene.show(NO_VOTE).ask() == "awaiting-sentry"


@pytest.mark.parametrize(
    ("block", "height_to_confirm"),
    [
        pytest.param({}, None, id="new"),
        pytest.param({"made": 1.0}, 8, id="old"),
        pytest.param({"commit_round": 1}, 8, id="from a later round"),
    ],
)
def test_confirmation_is_requested_until_a_block_proves_the_next_height(block, height_to_confirm):
    scene = Scene(trust=MAYBE_RESTORED, rpc=[NO_VOTE])
    scene.check()
    assert scene.block(**block).filters.height_to_confirm == height_to_confirm


def test_intact_guard_never_requests_a_confirmation():
    scene = Scene(trust=INTACT, rpc=[VOTE])
    assert (scene.ask(), scene.filters.height_to_confirm) == ("already-voted", None)
