"""A breadth-first search over all orders of events, so that every trace that it reports is a shortest one."""

from typing import NamedTuple

from tests.sim.roster.guards import each_step_taken_once
from tests.sim.verification import hosts
from tests.sim.verification.chain import OWN_NODE, SENTRY
from tests.sim.verification.events import initial, successors
from tests.sim.verification.properties import VIOLATIONS, findings


class Setup(NamedTuple):
    """A deployment, and the number of events to which CI and `make proof` search it."""

    replicas: int
    endpoints: tuple
    depth: int
    proof_depth: int
    needs_key: bool = False


STANDALONE = Setup(1, (OWN_NODE, SENTRY), 3, 4)
CLUSTER = Setup(3, (OWN_NODE, SENTRY), 2, 3)
SETUPS = {
    "standalone-without-rpc": STANDALONE._replace(endpoints=()),
    "standalone-own-node": STANDALONE._replace(endpoints=(OWN_NODE,)),
    "standalone-sentry": STANDALONE._replace(endpoints=(SENTRY,)),
    "standalone": STANDALONE,
    "standalone-needed-by-chain": STANDALONE._replace(needs_key=True),
    "cluster": CLUSTER,
}


class Result(NamedTuple):
    """`traces` has the shortest trace to each violation and exception that was reached."""

    states: int
    traces: dict

    @property
    def counterexample(self):
        """The first violation and the events that lead to it, or None."""
        return next((describe(kind, self.traces[kind]) for kind in VIOLATIONS if kind in self.traces), None)


def describe(kind, trace):
    return "\n".join([f"{kind}:", *(f"  {number}. {event}" for number, event in enumerate(trace, 1))])


def search(setup, depth):
    """Check every state that is at most `depth` events from the start, and stop at the first violation."""
    try:
        with each_step_taken_once():
            return _search(initial(setup.replicas, setup.endpoints, needs_key=setup.needs_key), depth)
    finally:
        hosts.forget()


def _search(start, depth):
    checked, expanded, traces = set(), set(), {}
    level = [(start, ())]
    for remaining in range(depth, -1, -1):
        pending = []
        for world, path in level:
            if (state := world.state) not in checked:
                checked.add(state)
                for kind, text in findings(world):
                    if kind not in traces:
                        traces[kind] = [*map(str, path), text]
                    if kind in VIOLATIONS:
                        return Result(len(checked), traces)
            if remaining and world not in expanded:
                expanded.add(world)
                pending.append((world, path))
        level = ((event.after, (*path, event)) for world, path in pending for event in successors(world))
    return Result(len(checked), traces)
