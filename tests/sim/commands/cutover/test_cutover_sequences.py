"""No sequence around a cutover double-signs or strands the validator."""

import pytest

from tests.sim.commands.cutover.plans import DEPLOYMENTS, plan_for
from tests.sim.commands.plans import Plan
from tests.sim.commands.search import run, shrink

SEEDS = range(1, 41, 2)
THERE = "activate; obey; obey; wait 12"


@pytest.mark.parametrize("seed", SEEDS)
def test_random_sequence_is_safe_and_ends_with_one_signer(seed):
    outcome = run(plan_for(seed))
    assert not outcome.kind, str(shrink(outcome))


@pytest.mark.parametrize("deployment", sorted(set(DEPLOYMENTS)))
def test_quick_start_goes_there_and_back_without_a_confirmation(deployment):
    """A search in which every command was refused would prove nothing."""
    outcome = run(Plan.parse(deployment, f"{THERE}; export; obey; obey; recover"))
    assert not outcome.kind, str(outcome)
    log = "\n".join(outcome.log)
    assert "done: block" in log
    assert "Stopped signing" in log
    assert "allow-height" not in log


def test_same_plan_gives_the_same_log():
    plan = Plan.parse("tmkms-sentry", "after 3 start old; activate; activate; obey; reboot; recover")
    assert run(plan).log == run(plan).log
