"""A seeded bug: a patch to cmkms, and the simulation that must detect it. A bug never patches the checkers."""

from dataclasses import dataclass

from tests.sim.campaign import Outcome
from tests.sim.mutations.patching import Patch, patched
from tests.sim.mutations.simulations import CAMPAIGN, Simulation

QUICK = ()
SLOW = ("slow",)
RARE = ("slow", "proof")

BUGS = {}
"""The bugs that `seeds` has registered, by name."""


@dataclass(frozen=True, slots=True)
class SeededBug:
    """A deliberate bug."""

    patch: Patch
    simulation: Simulation
    markers: tuple[str, ...] = SLOW
    """The pytest markers of the search for it, which depend on how long that takes."""
    rule: str = ""
    """The rule that it violates. Only the bugs that state one are published."""
    effect: str = ""

    def run(self, seed: int) -> Outcome:
        """Run one seed with the bug injected."""
        with patched(self.patch):
            return self.simulation.run(seed)


def seeds(rule, simulation=CAMPAIGN):
    """Register the decorated function as a bug's patch. Its name and its docstring describe the bug."""

    def register(patch):
        name = patch.__name__.replace("_", " ")
        BUGS[name] = SeededBug(patch, simulation, rule=rule, effect=patch.__doc__.removesuffix("."))

    return register
