"""Model checks of the membership change protocol: the quick subset of `python -m tests.sim.roster`."""

import pytest

from tests.sim.roster import starting_watermark, termination
from tests.sim.roster.elections import SIZES, Election
from tests.sim.roster.random_runs import SIZES as LIVES
from tests.sim.roster.random_runs import Life
from tests.sim.roster.states import CASES, Search

QUICK = 600
"""The number of states to visit. The search is breadth-first, so these are the shallowest."""


@pytest.mark.parametrize("size", starting_watermark.SIZES)
def test_new_roster_misses_no_signature(size):
    assert starting_watermark.judge(*size)


@pytest.mark.parametrize("size", termination.SIZES)
def test_membership_change_always_terminates(size):
    assert termination.search(*size)


@pytest.mark.parametrize("name", CASES)
def test_shallow_guard_states_satisfy_invariants(name):
    assert Search(CASES[name]).run(QUICK)


@pytest.mark.parametrize("size", SIZES[:1])
def test_shallow_ballot_states_with_liars_satisfy_invariants(size):
    assert Election(*size).run(QUICK)


@pytest.mark.parametrize("size", LIVES)
def test_random_runs_satisfy_invariants(size):
    for seed in range(3):
        Life(seed, *size).live()
