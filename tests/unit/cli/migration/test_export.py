"""Exporting the sign state in the formats of tmkms, cosmos/kms and CometBFT."""

import json
from functools import partial

import pytest

from cmkms.cli.migration.export import ExportFormat, render_for
from cmkms.core.errors import OperatorError
from cmkms.core.votes.hrs import MAX_ROUND, NEVER, end_of
from cmkms.keys.state_file import SignState, parse_state
from cmkms.keys.types import signed_by
from tests.support.guard_records import GOLDEN_CHAIN, GOLDEN_PUB_KEY, golden, hrs

LAST = parse_state(golden("cosmos-kms"), "state", GOLDEN_CHAIN, partial(signed_by, GOLDEN_PUB_KEY))


def test_tmkms_state_matches_golden_file():
    assert render_for(ExportFormat.TMKMS, LAST) == golden("tmkms")


def test_cosmos_kms_and_cometbft_states_match_golden_file():
    for signer in (ExportFormat.COSMOS_KMS, ExportFormat.COMETBFT):
        assert json.loads(render_for(signer, LAST)) == json.loads(golden("cosmos-kms"))


@pytest.mark.parametrize(
    ("blocked", "stored"),
    [
        pytest.param(hrs(31, 0, 3), ("31", "0", 3), id="precommit"),
        pytest.param(end_of(31), ("31", str(MAX_ROUND), 3), id="whole height"),
        pytest.param(hrs(31, 0, 0), ("30", str(MAX_ROUND), 3), id="start of a height"),
        pytest.param(hrs(31, 2, 0), ("31", "1", 3), id="start of a round"),
        pytest.param(hrs(1, 0, 0), ("0", "0", 0), id="start of the chain"),
        pytest.param(NEVER, ("0", "0", 0), id="never signed"),
    ],
)
def test_tmkms_state_without_a_block_ends_the_last_blocked_round(blocked, stored):
    """At the step of the precommit itself, tmkms would sign nil."""
    found = json.loads(render_for(ExportFormat.TMKMS, SignState(blocked)))
    assert (found["height"], found["round"], found["step"]) == stored


@pytest.mark.parametrize("step", [1, 2])
def test_tmkms_state_cannot_block_part_of_a_round_without_the_block(step):
    with pytest.raises(OperatorError, match=r"cannot express .* --above 31"):
        render_for(ExportFormat.TMKMS, SignState(hrs(31, 0, step)))


@pytest.mark.parametrize("signer", ExportFormat)
@pytest.mark.parametrize("blocked", [hrs(31, 0, 3), end_of(31)])
def test_exported_state_can_be_imported_again(signer, blocked):
    content = render_for(signer, SignState(blocked))
    assert parse_state(content, "state", GOLDEN_CHAIN, partial(signed_by, GOLDEN_PUB_KEY)) == SignState(blocked)
