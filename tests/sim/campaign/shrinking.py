"""Shrink a failing seed to a shorter run with only the kinds of faults that are needed to reproduce it."""

from dataclasses import dataclass, replace

from tests.sim.campaign.plan import ACTIVATION_SECONDS, CONFLICTS
from tests.sim.campaign.sweep import run_alone


@dataclass(frozen=True, slots=True)
class Case:
    """A run, identified by its `make sim` options."""

    seed: int
    replicas: int | None = None
    seconds: float = 30.0
    without: tuple[str, ...] = ()

    def run(self, lines=80):
        return run_alone(self.seed, replicas=self.replicas, seconds=self.seconds, without=self.without, lines=lines)

    @property
    def command(self):
        parts = [f"make sim SEED={self.seed}"]
        parts += [f"REPLICAS={self.replicas}"] if self.replicas else []
        parts += [f"SECONDS={self.seconds:g}"] if self.seconds != 30.0 else []
        parts += [f"WITHOUT={','.join(self.without)}"] if self.without else []
        return " ".join(parts)


def shrink(case, tell=lambda _: None, run=Case.run):
    """Return the smallest failing case found, or `case` itself if it passes."""
    outcome = run(case)
    if not outcome.violations:
        return case
    smallest = case
    for shorter in (max(outcome.simulated - ACTIVATION_SECONDS, 0.5), case.seconds / 2, case.seconds / 4):
        smallest = _try(smallest, replace(smallest, seconds=min(round(shorter + 0.05, 1), smallest.seconds)), run, tell)
    for kind in sorted(set(outcome.faults) - set(case.without) | {CONFLICTS}):
        smallest = _try(smallest, replace(smallest, without=_with(smallest.without, kind)), run, tell)
    return smallest


def _with(without, *kinds):
    return tuple(sorted({*without, *kinds}))


def _try(smallest, smaller, run, tell):
    if smaller == smallest or not run(smaller).violations:
        return smallest
    tell(f"still fails: {smaller.command}")
    return smaller
