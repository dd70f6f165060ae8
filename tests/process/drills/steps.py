"""The registry of procedures and events, with the preconditions that the manual sets for each."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import NamedTuple

from tests.process.drills.layout import Layout
from tests.process.drills.outcomes import NotApplicableError


class Need(NamedTuple):
    holds: Callable[[Layout], object]
    otherwise: str


CLUSTER = Need(lambda layout: layout.replicas > 1, "a standalone replica has no peers")
SPARE = Need(lambda layout: layout.fault_tolerance > 0, "no replica may fail")
SHARES = Need(lambda layout: layout.in_shares, "the key is not in shares")
WHOLE_KEY = Need(lambda layout: not layout.in_shares, "the key is in shares")
REVEALED = Need(lambda layout: not layout.in_signing_store, "a signing store does not reveal the key")
IN_KMS = Need(lambda layout: layout.in_aws_kms, "the key is not in AWS KMS")
SEEDED_KEY = Need(lambda layout: not layout.combined, "only cmkms reads a key that was rebuilt from shares")


@dataclass(frozen=True)
class Step:
    """A procedure from the manual, or an event that happens to the cluster."""

    name: str
    perform: Callable
    is_event: bool = False
    commands: tuple = ()
    """The state-changing commands that it always runs. A concurrent event hits the first one."""
    needs: tuple = ()
    then: Callable[[Layout], Layout] = lambda layout: layout
    is_rare: bool = False
    reconfigures: bool = False
    """Whether it reconfigures the hosts, so that their snapshots must be retaken."""
    may_discard: bool = False
    """Whether it gives the same replicas a new roster. The manual allows this to discard a pending key."""
    upgrades_from: str = ""
    """The commit that the cluster runs until this step."""

    def layout_after(self, layout):
        """Return the layout after this step, or raise `NotApplicableError` if the manual rules it out."""
        for need in self.needs:
            if not need.holds(layout):
                raise NotApplicableError(f"{self.name}: {need.otherwise}")
        return replace(self.then(layout), steps_taken=layout.steps_taken + 1)


STEPS = {}


def step(*commands, registry=STEPS, **details):
    """Register a coroutine function as the step of the same name."""

    def register(perform):
        name = perform.__name__.rstrip("_").replace("_", "-")
        registry[name] = Step(name, perform, commands=commands, **details)
        return perform

    return register


def sets(**changes):
    return lambda layout: replace(layout, **changes)


def discarding(layout):
    """Return the layout after its pending key, if any, was discarded."""
    return replace(layout, pending=None, discarded=layout.pending or layout.discarded)
