"""A spare fails just when the healthy node is about to vote nil, which is when the validator depends on it most."""

import pytest

from tests.sim.two_nodes import faults
from tests.sim.two_nodes.allowances import unexcused_losses
from tests.sim.two_nodes.conditions import Conditions, Mishap, Onset
from tests.sim.two_nodes.trial import NAMING_SECONDS, run_with_spare

pytestmark = pytest.mark.slow

_BLOCKS = 4
_AFTER_PROPOSAL = Onset(Mishap.LATE_PROPOSAL, blocks=0.1)
"""The spare has the proposal and will prevote for it, whereas the healthy node will not."""
_IMMEDIATE_FAULTS = (
    faults.down,
    faults.hung,
    faults.lagging_most_of_a_block,
    faults.lagging_several_blocks,
    faults.isolated,
    faults.rejecting_blocks,
    faults.voting_early,
    faults.without_extensions,
)
"""The faults that differ in their first moments. The others begin with a restart, and so as `down` does."""


@pytest.mark.parametrize("fault", _IMMEDIATE_FAULTS)
@pytest.mark.parametrize("mishap", Mishap)
@pytest.mark.parametrize("needs_key", [False, True])
@pytest.mark.parametrize("block_seconds", [0.5, 2.0])
def test_spare_that_fails_before_a_nil_vote_costs_no_more_than_allowed(block_seconds, needs_key, mishap, fault):
    conditions = Conditions(block_seconds, needs_key, fault_seconds=_BLOCKS * block_seconds, onset=Onset(mishap, 0))
    trial = run_with_spare(conditions, fault, awaits_name=False)

    assert unexcused_losses(fault, conditions, trial) == []


@pytest.mark.parametrize("needs_key", [False, True])
def test_early_nil_voter_does_not_displace_a_slow_proposal(needs_key):
    conditions = Conditions(block_seconds=6.0, needs_key=needs_key, fault_seconds=72)  # A proposal takes up to 1.5 s.
    trial = run_with_spare(conditions, faults.voting_early, awaits_name=False)

    assert unexcused_losses(faults.voting_early, conditions, trial) == []


def test_spare_that_is_cut_off_with_our_vote_halts_a_chain_that_needs_the_key_and_is_named():
    # No signer can prevent this. The vote is signed and never delivered, and the healthy node's would conflict with it.
    conditions = Conditions(needs_key=True, onset=_AFTER_PROPOSAL)
    trial = run_with_spare(conditions, faults.isolated)

    assert not trial.commits
    assert {verdict.code for verdict in trial.scrapes[-1].verdicts} == {"vote-undelivered"}
    assert trial.named_after <= NAMING_SECONDS
    assert trial.blame_on_healthy_node == []
    assert trial.scrapes[-1].pages
