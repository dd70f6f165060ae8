"""Exporting the sign state in the formats of tmkms, cosmos/kms and CometBFT."""

import json
from functools import partial

import pytest

from cmkms.cli.migration.export import ExportFormat, render_for
from cmkms.core.votes.hrs import MAX_ROUND, NEVER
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
    ("signed", "begins"),
    [(hrs(31, 0, 3), ("31", "1", 0)), (hrs(31, MAX_ROUND, 3), ("32", "0", 0)), (NEVER, ("0", "0", 0))],
)
def test_tmkms_starts_above_a_vote_without_sign_bytes(signed, begins):
    """Without a block ID in its state, tmkms would sign nil at that HRS."""
    found = json.loads(render_for(ExportFormat.TMKMS, SignState(signed)))
    assert (found["height"], found["round"], found["step"]) == begins
