"""Check that the simulations detect every seeded bug. A miss means that a fault or a check is missing."""

import pytest

from tests.sim.mutations.bug import BUGS
from tests.sim.mutations.hunt import BUDGET, hunt
from tests.sim.mutations.verdicts import BrokenExperimentError, caught_by

every_bug = pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.name.replace(" ", "-"))


@every_bug
def test_each_bug_still_applies(bug):
    """Otherwise a bug whose target code has moved would be noticed only in the long campaigns."""
    with bug.switch():
        pass


@pytest.mark.slow
@pytest.mark.timeout(900)
@every_bug
def test_each_bug_is_found(bug):
    assert hunt(bug) is not None, f"{BUDGET} seeds of {bug.life.name!r} did not show it"


def test_there_are_enough_bugs_with_unique_names():
    assert len({bug.name for bug in BUGS}) == len(BUGS) >= 18


def test_broken_experiment_does_not_count_as_detection():
    with pytest.raises(BrokenExperimentError):
        caught_by("AttributeError: 'Guard' object has no attribute '_write'")
