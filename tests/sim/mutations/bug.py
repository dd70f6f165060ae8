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
    """A deliberate bug. `put_in` injects it, `rule` is the rule that it violates, and `life` must detect it."""

    put_in: Callable
    rule: str
    life: Simulation = CAMPAIGN

    @property
    def name(self):
        return self.put_in.__name__.replace("_", " ")

    @property
    def sentence(self):
        """The bug's one-sentence description, taken from the docstring of `put_in`."""
        return self.put_in.__doc__.removesuffix(".")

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
    """Register the decorated function, which injects a bug through the `MonkeyPatch` that it receives."""
    return lambda put_in: BUGS.append(SeededBug(put_in, *rule_and_life))
