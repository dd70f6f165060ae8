"""The registry for mutation testing: each seeded bug, how to inject it and the simulation that must detect it.

A seeded bug patches cmkms temporarily and only in this process. It never patches the checkers.
"""

from collections.abc import Callable
from contextlib import contextmanager
from dataclasses import dataclass

import pytest

from tests.sim.mutations.simulations import CAMPAIGN, Simulation

BUGS = []


@dataclass(frozen=True, slots=True)
class SeededBug:
    """A deliberate bug.

    Attributes:
        sentence: What the bug does.
        put_in: Injects it through the `MonkeyPatch` that it receives.
        rule: The rule that it violates.
        life: The simulation that must detect it.
    """

    name: str
    sentence: str
    put_in: Callable
    rule: str
    life: Simulation = CAMPAIGN

    @contextmanager
    def switch(self):
        """Inject the bug for the duration of the context."""
        with pytest.MonkeyPatch.context() as product:
            self.put_in(product)
            yield

    def run(self, seed):
        """Run one seed with the bug injected."""
        with self.switch():
            return self.life.run(seed)


def seeds(*rule_and_life):
    """Register the decorated function as a bug's `put_in`. Its name and its docstring describe the bug."""

    def register(put_in):
        name = put_in.__name__.replace("_", " ")
        BUGS.append(SeededBug(name, put_in.__doc__.removesuffix("."), put_in, *rule_and_life))

    return register
