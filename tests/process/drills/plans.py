"""Generate drill plans: all ordered pairs, CI shards, random sequences and shrunken versions of failures."""

import random
import zlib
from dataclasses import dataclass, replace
from itertools import product

from tests.process.drills import events, procedures  # noqa: F401 - registers the steps
from tests.process.drills.layout import STARTS
from tests.process.drills.outcomes import NotApplicableError
from tests.process.drills.steps import STEPS

_DISTURBED_SHARE = 0.25
_RARE_WEIGHT = 0.3


@dataclass(frozen=True)
class Plan:
    """One drill. A step is the name of a procedure or event, or `PROCEDURE+EVENT` for an event during a procedure."""

    start: str
    steps: tuple
    seed: int = 0
    """Determines which replicas are affected and when an event occurs."""
    thorough: bool = False
    """Whether the checks that kill replicas follow every step, not only the last."""

    def __str__(self):
        return f"{self.start}: {' '.join(self.steps)}"

    @property
    def arguments(self):
        return " ".join([f"--start {self.start} --seed {self.seed}", *["--thorough"] * self.thorough, *self.steps])

    @property
    def first_release(self):
        """The commit that the cluster starts on, or empty for the version under test."""
        return next(filter(None, (parse_step(text)[0].upgrades_from for text in self.steps)), "")

    def obstacle(self):
        """Return the reason the manual rules out this sequence, or an empty string if it is allowed."""
        layout = STARTS[self.start]
        try:
            for text in self.steps:
                layout = layout_after(text, layout)
        except NotApplicableError as reason:
            return str(reason)
        return ""


def parse_step(text):
    """Return the step and the name of the event during it, if any. Raises `ValueError` for an invalid step."""
    name, _, during = text.partition("+")
    if name not in STEPS:
        raise ValueError(f"{name}: no such step; see --list")
    if during and (during not in events.DURING or not STEPS[name].commands):
        raise ValueError(f"{text}: expected a procedure that runs a command, then one of {', '.join(events.DURING)}")
    return STEPS[name], during


def layout_after(text, layout):
    step, during = parse_step(text)
    after = step.layout_after(layout)
    if during in STEPS:
        STEPS[during].layout_after(layout)
        after = replace(STEPS[during].layout_after(after), steps_taken=after.steps_taken)
    if during == "restore" and (step.name not in events.RESTORE_DURING or layout.replicas == 1 or layout.pending):
        raise NotApplicableError(f"{text}: the manual does not say how to continue after a restore at this point")
    return after


def pairs(starts, names, kind=Plan):
    """Return plans for each single step and each ordered pair, with seeds that vary the replicas affected."""
    sequences = [*product(names), *product(names, repeat=2)]
    return [kind(start, steps, zlib.crc32(" ".join(steps).encode()) % 1000) for steps in sequences for start in starts]


def slice_of(plans, turn, size):
    """Return `size` plans from a fixed shuffle, such that consecutive values of `turn` cover all of them."""
    shuffled = sorted(plans, key=lambda plan: zlib.crc32(str(plan).encode()))
    return [shuffled[(turn * size + index) % len(shuffled)] for index in range(min(size, len(shuffled)))]


def random_plan(seed, starts, names, length):
    """Return a sequence of up to `length` steps that the manual allows."""
    rng = random.Random(seed)
    plan = Plan(rng.choice(starts), (), seed, thorough=rng.random() < 0.2)
    weights = [_RARE_WEIGHT if STEPS[name].is_rare else 1 for name in names]
    for name in rng.choices(names, weights, k=50 * length):
        is_disturbed = STEPS[name].commands and rng.random() < _DISTURBED_SHARE
        longer = replace(plan, steps=(*plan.steps, f"{name}+{rng.choice(events.DURING)}" if is_disturbed else name))
        if len(plan.steps) < length and not longer.obstacle():
            plan = longer
    return plan


def shrink(plan, fails):
    """Return a version of a failing plan that passes if any one step or disturbance is removed."""
    tried = {plan}
    while True:
        for candidate in _simplifications(plan):
            if candidate not in tried and not candidate.obstacle():
                tried.add(candidate)
                if fails(candidate):
                    plan = candidate
                    break
        else:
            return plan


def _simplifications(plan):
    steps = plan.steps
    # Most faults need only the last step or two, so the short suffixes come first.
    shorter = [steps[-size:] for size in (1, 2) if size < len(steps)]
    shorter += [steps[:index] + steps[index + 1 :] for index in range(len(steps)) if len(steps) > 1]
    calmer = [(*steps[:index], text.partition("+")[0], *steps[index + 1 :]) for index, text in enumerate(steps)]
    return [replace(plan, steps=simpler) for simpler in (*shorter, *calmer)]
