"""Search for a seed that exposes a seeded bug. If none does, the simulation is missing a check or a fault."""

from dataclasses import dataclass

from tests.sim.mutations.bug import BUGS
from tests.sim.mutations.bugs import (  # noqa: F401 - each notes its bugs
    earlier_faults,
    files,
    guard_decisions,
    key_shares,
    leadership,
    membership,
    quorum_counting,
    responses,
)
from tests.sim.mutations.verdicts import caught_by

BUDGET = 60
"""The maximum number of seeds per search."""


@dataclass(frozen=True, slots=True)
class Catch:
    """The seed that exposed a bug, the number of seeds tried and the check that detected it."""

    seed: int
    tried: int
    check: str


def hunt(bug, number=0):
    """Find a seed that fails with the bug and passes without it. Each `number` uses a different range of seeds."""
    for tried in range(1, BUDGET + 1):
        seed = 1000 * number + tried
        if violations := bug.run(seed).violations:
            check = caught_by(violations[0])
            if not bug.life.run(seed).violations:
                return Catch(seed, tried, check)
    return None


def hunt_by_name(name, times):
    """Run `times` independent searches for a bug, which is passed by name so that a worker process can find it."""
    bug = next(bug for bug in BUGS if bug.name == name)
    return [hunt(bug, number) for number in range(1, times + 1)]
