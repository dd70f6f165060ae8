"""Tests for generating and shrinking drill plans, which start no processes."""

import pytest

from tests.process.drills.layout import STARTS
from tests.process.drills.plans import Plan, pairs, parse_step, random_plan, shrink, slice_of
from tests.process.drills.steps import STEPS
from tests.support.releases import PREVIOUS


def contains_in_order(*wanted):
    def fails(plan):
        remaining = iter(plan.steps)
        return all(step in remaining for step in wanted)

    return fails


def test_shrinking_keeps_only_the_steps_that_cause_the_failure():
    plan = Plan("whole", ("handover", "replace", "kill", "encrypt", "rotate", "export"), seed=7)
    assert shrink(plan, contains_in_order("replace", "rotate")) == Plan("whole", ("replace", "rotate"), seed=7)


def test_shrinking_removes_a_disturbance_only_if_it_is_irrelevant():
    plan = Plan("whole", ("grow+reboot", "rotate+kill"))

    def fails(candidate):
        return candidate.steps[0].startswith("grow") and "rotate+kill" in candidate.steps

    assert shrink(plan, fails).steps == ("grow", "rotate+kill")


def test_shrinking_keeps_a_step_that_the_failing_one_requires():
    plan = Plan("whole", ("kill", "split", "handover", "renew"))
    assert shrink(plan, contains_in_order("renew")).steps == ("split", "renew")


def test_sequence_that_the_manual_rules_out_has_a_reason():
    assert Plan("whole", ("shrink", "replace")).obstacle() == "replace: no replica may fail"
    assert Plan("whole", ("prepare", "replace", "transaction")).obstacle() == "transaction: no key is pending"
    assert Plan("whole", ("prepare", "replace", "late-transaction")).obstacle() == ""


@pytest.mark.parametrize("start", STARTS)
def test_every_starting_point_is_upgraded_from_the_previous_release(start):
    plan = Plan(start, ("upgrade",))
    assert (plan.first_release, plan.obstacle()) == (PREVIOUS, "")


def test_random_sequences_are_repeatable_allowed_and_reach_every_step():
    unreached = set(STEPS)
    for seed in range(10_000):
        if not unreached:
            break
        plan = random_plan(seed, list(STARTS), list(STEPS), 6)
        assert not plan.obstacle()
        unreached -= {parse_step(text)[0].name for text in plan.steps}
    assert not unreached
    assert random_plan(5, list(STARTS), list(STEPS), 6) == random_plan(5, list(STARTS), list(STEPS), 6)


def test_consecutive_slices_cover_all_pairs():
    plans = pairs(["whole", "shares"], ["grow", "rotate", "export"])
    assert len(plans) == 2 * (3 + 9)
    assert {plan for turn in range(100, 105) for plan in slice_of(plans, turn, 5)} == set(plans)


@pytest.mark.parametrize("text", ["rotat", "rotate+snapshot", "kill+reboot"])
def test_unknown_step_is_rejected(text):
    with pytest.raises(ValueError, match=text.partition("+")[0]):
        parse_step(text)
