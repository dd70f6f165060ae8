"""Choosing the initial watermark, with warnings for stale, implausible or unverified heights and state files."""

import json
import shutil
from contextlib import closing

import pytest
from msgspec.structs import replace

from cmkms.cli.commands.cluster.starting_point import StartWarning, find, missing_request, parse_above
from cmkms.core.errors import OperatorError
from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.initial_watermark import NEVER_SIGNED, UNKNOWN, InitialWatermark, WatermarkKind, watermark_defect
from cmkms.core.votes.hrs import HRS, NEVER, Step
from cmkms.problems.commands import NodeNotStarted, NodeRequestsNothing
from cmkms.replica.control.replies import KeyHistory
from tests.support.guard_homes import open_alone
from tests.support.guard_records import GOLDEN_CHAIN, GOLDEN_PUB_KEY, SIGNERS, make_guard_files

TMKMS = SIGNERS / "tmkms"
"""A tmkms home whose state is at height 31 and has no signature."""


def history(**changed):
    """Return the key history of one of three replicas, whose node is currently requesting height 32."""
    usual = KeyHistory(
        key_id=GOLDEN_CHAIN,
        is_active=False,
        signers=(),
        waiting_for="",
        pub_key=GOLDEN_PUB_KEY.hex(),
        members=(*"abc",),
        peer_list_error="",
        absent={},
        node_count=1,
        chain_node_count=1,
        foreign_node="",
        requested_height=32,
        is_requesting=True,
        latest_block=0,
        rpc_responds=False,
        has_rpc=False,
        rpc_lag="",
        initial_watermarks=dict.fromkeys("abc", UNKNOWN),
        guard_errors={},
        highest_vote=NEVER,
        state_file="state.json",
        skipped_height=0,
        is_exported=False,
        node_problems=(),
        rpc_problems=(),
    )
    return replace(usual, **changed)


def state(height):
    return InitialWatermark(WatermarkKind.STATE, HRS(height, 0, Step.PRECOMMIT))


def warnings(history, *source, above=None, never_signed=False):
    return set(
        find(history, [str(path) for path in source], above and parse_above(above), never_signed=never_signed).warnings
    )


WARNINGS = {
    "an old state": (history(requested_height=400), (TMKMS,), None, StartWarning.TOO_LOW),
    "an absurd state": (history(initial_watermarks={"a": state(10**9)}), (), None, StartWarning.TOO_HIGH),
    "a height below the chain": (history(requested_height=400), (), "31", StartWarning.TOO_LOW),
    "a height that no node bears out": (
        history(requested_height=0, is_requesting=False),
        (),
        "31",
        StartWarning.UNPROVEN,
    ),
    "a state that was written by hand": (
        history(is_requesting=False, initial_watermarks={"a": state(31)}),
        (),
        None,
        StartWarning.UNPROVEN,
    ),
    "one digit too many": (history(requested_height=400), (), "4000", StartWarning.TOO_HIGH),
    "a signer that still has the node": (history(foreign_node="tcp://n"), (), "40", StartWarning.OTHER_SIGNER),
}


@pytest.mark.parametrize(("now", "source", "above", "warning"), WARNINGS.values(), ids=WARNINGS)
def test_suspicious_starting_point_produces_a_warning(now, source, above, warning):
    assert warnings(now, *source, above=above) == {warning}


def test_newest_state_wins():
    assert find(history(initial_watermarks={"a": state(20), "b": state(40)}), [str(TMKMS)], None).initial == state(40)


def test_unproven_state_warns_until_a_node_sends_a_request(tmp_path):
    alone = tmp_path / "state.json"
    shutil.copy(TMKMS / "tmkms-state.json", alone)
    assert warnings(history(is_requesting=False), alone) == {StartWarning.UNPROVEN}
    assert warnings(history(is_requesting=False), TMKMS) == set()
    assert warnings(history(), alone) == set()


def test_state_at_height_0_proves_nothing(tmp_path):
    never = tmp_path / "state.json"
    never.write_text(json.dumps({"height": "0", "round": 0, "step": 0}))
    with pytest.raises(OperatorError, match="does not show what has been signed"):
        find(history(), [str(never)], None)


def test_never_signed_warns_on_an_established_chain():
    assert find(history(requested_height=1), source=[], above=None, never_signed=True).initial == NEVER_SIGNED
    assert warnings(history(requested_height=400), never_signed=True) == {StartWarning.TOO_LOW}


@pytest.mark.parametrize("requested", [0, 1, 2, 25_000_001])
@pytest.mark.parametrize("latest_block", [0, 1, 400])
@pytest.mark.parametrize("never_signed", [False, True])
def test_only_the_operators_word_starts_a_guard_without_proof(tmp_path, requested, latest_block, never_signed):
    now = history(requested_height=requested, latest_block=latest_block, has_rpc=True, rpc_responds=True)
    point = find(now, source=[], above=None, never_signed=never_signed)
    assert not watermark_defect(point.initial, GOLDEN_CHAIN)
    assert never_signed or not point.warnings
    with closing(open_alone(make_guard_files(tmp_path / "home"), Disk(), word=point.initial)) as guard:
        assert guard.record.is_unproven is not never_signed


@pytest.mark.parametrize("text", ["now", "", "-1", "0", "1e3", str(2**63)])
def test_above_takes_only_a_height(text):
    with pytest.raises(OperatorError, match="expected a height"):
        parse_above(text)


def test_idle_node_is_distinguished_from_missing_node():
    assert missing_request(history(node_count=0)) == NodeNotStarted()
    assert missing_request(history()) == NodeRequestsNothing()
