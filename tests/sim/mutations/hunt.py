"""Search for a seed that exposes a seeded bug. If none does, the simulation is missing a check or a fault."""

from dataclasses import dataclass

from tests.sim.commands import bugs as commands
from tests.sim.commands.cutover import bugs as cutover
from tests.sim.core import seeded_bugs as core
from tests.sim.mutations import bug as registry
from tests.sim.mutations.bugs import (  # noqa: F401 - each registers its bugs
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
from tests.sim.roster import missing_rules as roster
from tests.sim.verification import bugs as verification


def _unpublished(bugs):
    return {name: bug for name, bug in bugs.items() if name not in earlier_faults.DOUBLE_SIGNS}


_TABLES = {
    "": registry.BUGS,
    "commands: ": _unpublished(commands.BUGS),
    "cutover: ": _unpublished(cutover.BUGS),
    "core: ": core.BUGS,
    "roster: ": roster.BUGS,
    "verification: ": verification.BUGS,
}
BUGS = {prefix + name: bug for prefix, table in _TABLES.items() for name, bug in table.items()}
"""Every seeded bug, by name."""


@dataclass(frozen=True, slots=True)
class Catch:
    """The seed that exposed a bug, the number of seeds tried and the check that detected it."""

    seed: int
    tried: int
    check: str


def hunt(name, offset=0):
    """Find a seed that fails with the bug and passes without it. `offset` is added to the simulation's seeds."""
    bug = BUGS[name]
    for tried, seed in enumerate((offset + seed for seed in bug.simulation.seeds), 1):
        if violations := bug.run(seed).violations:
            check = caught_by(violations[0])
            if bug.simulation.is_exhaustive or not bug.simulation.run(seed).violations:
                return Catch(seed, tried, check)
    return None
