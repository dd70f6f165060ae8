"""Where signing starts, if a height or a state file is old, of another key, or wrong."""

import json
import shutil

import pytest

from cmkms.cli.commands.cluster.starting_point import MARGIN, NOW, Doubt, KeyHistory, find, why_silent
from cmkms.core.errors import OperatorError
from cmkms.core.guard.initial_watermark import NEVER_SIGNED, UNKNOWN, InitialWatermark, WatermarkKind
from cmkms.core.votes.hrs import HRS, NEVER, Step, end_of
from tests.unit.core.guard.world import GOLDEN_CHAIN, GOLDEN_PUB_KEY, SIGNERS

TMKMS = SIGNERS / "tmkms"
"""Its state says height 31, and has no signature."""


def history(**changed):
    """One replica of three is asked, and a node asks it for height 32 at this moment."""
    key = {"chain": GOLDEN_CHAIN, "pub_key": GOLDEN_PUB_KEY.hex(), "begun": False, "stands": NEVER}
    others = {"members": (*"abc",), "signing": (), "absent": {}, "refused": {}, "found": dict.fromkeys("abc", UNKNOWN)}
    node = {"nodes": 1, "elsewhere": "", "asked": 32, "asks": True}
    return KeyHistory(**key | others | node | {"why": "", "state_file": "state.json"} | changed)


def state(height):
    return InitialWatermark(WatermarkKind.STATE, HRS(height, 0, Step.PRECOMMIT))


def doubts(history, *source, above=None, never_signed=False):
    return set(find(history, [str(path) for path in source], above, never_signed=never_signed).doubts)


DOUBTS = {
    "an old state": (history(asked=400), (TMKMS,), None, Doubt.TOO_LOW),
    "an absurd state": (history(found={"a": state(10**9)}), (), None, Doubt.TOO_HIGH),
    "a height below the chain": (history(asked=400), (), "31", Doubt.TOO_LOW),
    "a height that no node bears out": (history(asked=0, asks=False), (), "31", Doubt.UNPROVEN),
    "a state that was written by hand": (history(asks=False, found={"a": state(31)}), (), None, Doubt.UNPROVEN),
    "one digit too many": (history(asked=400), (), "4000", Doubt.TOO_HIGH),
    "a node that waits since another signer's last vote": (history(asked_seconds=60.0), (), NOW, Doubt.OLD),
    "a node that asks for an absurd height": (history(asked=10**9, newest=400), (), NOW, Doubt.TOO_HIGH),
    "an RPC that lies about its height": (history(asked=400, newest=10**9), (), NOW, Doubt.TOO_HIGH),
    "an RPC that is behind": (history(behind="its newest block is 5 h old"), (), NOW, Doubt.BEHIND),
    "a signer that still has the node": (history(elsewhere="tcp://n"), (), "40", Doubt.IN_USE),
}


@pytest.mark.parametrize(("now", "source", "above", "doubt"), DOUBTS.values(), ids=DOUBTS)
def test_a_doubtful_starting_point_is_reported(now, source, above, doubt):
    assert doubts(now, *source, above=above) == {doubt}


@pytest.mark.parametrize(("seconds", "height", "is_old"), [(7.0, 52, False), (19.0, 82, False), (21.0, 82, True)])
def test_a_script_skips_more_heights(seconds, height, is_old):
    """At 0.4 s a block. People are asked when that signer was stopped."""
    point = find(history(asked_seconds=seconds), (), NOW, unattended=True)
    assert (point.height, Doubt.OLD in point.doubts) == (height, is_old)
    assert find(history(asked_seconds=seconds), (), NOW).height == 32 + MARGIN


def test_the_newest_of_all_states_counts():
    assert find(history(found={"a": state(20), "b": state(40)}), [str(TMKMS)], None).height == 40


def test_a_state_without_a_proof_is_doubted_until_a_node_asks(tmp_path):
    alone = tmp_path / "state.json"
    shutil.copy(TMKMS / "tmkms-state.json", alone)
    assert doubts(history(asks=False), alone) == {Doubt.UNPROVEN}
    assert doubts(history(asks=False), TMKMS) == set()
    assert doubts(history(), alone) == set()


def test_a_state_at_height_0_shows_nothing(tmp_path):
    never = tmp_path / "state.json"
    never.write_text(json.dumps({"height": "0", "round": 0, "step": 0}))
    with pytest.raises(OperatorError, match="does not show what was signed"):
        find(history(), [str(never)], None)


def test_a_new_key_is_doubted_on_an_old_chain():
    assert find(history(asked=1), [], None, never_signed=True).initial == NEVER_SIGNED
    assert doubts(history(asked=400), never_signed=True) == {Doubt.TOO_LOW}


def test_the_newest_block_only_raises_now():
    assert find(history(asked=400, newest=500), [], NOW).height == 500 + MARGIN
    assert find(history(asked=400, newest=100), [], NOW).initial.hrs == end_of(400 + MARGIN)


def test_a_silent_node_is_not_a_missing_node():
    assert "start the node" in why_silent(history(nodes=0))
    assert "--above HEIGHT" in why_silent(history())
