"""A breadth-first search over all orders of events from several starting states, followed by long random walks."""

import gc
from collections import Counter
from random import Random
from typing import NamedTuple

from tests.sim.roster.guards import each_step_taken_once
from tests.sim.verification import hosts
from tests.sim.verification.chain import OWN_NODE, SECOND_SENTRY, SENTRY
from tests.sim.verification.cluster import NAMES, World
from tests.sim.verification.events import GROUP_EVENTS, PROBES, WEIGHTS, initial, pending_votes, votes
from tests.sim.verification.hosts import ViolationError
from tests.sim.verification.properties import Tried

WALK_LENGTH = 25
_OPENING = ("the node asks {} for 1/0/2", "the node asks {} for 1/0/3", "a block", "the node asks {} for 2/0/2")
_NEXT_BLOCK = ("the node asks {} for 2/0/3", "a block")
_RESTORE = "restore the disk of {} to watermark 1/0/3"
_MOVE = (*_NEXT_BLOCK, "move {} to", "an operator confirms height 3", "the node asks {} for 3/0/2", "the chain halts")
_RECLAIM = ("a detects a takeover among {}", "another signer signs 2/0/3", "a reclaims the key among {}")
STARTS = {
    "signing": (),
    "interrupted": ("another signer signs 2/0/3", "the node reconnects"),
    "restored": (_RESTORE,),
    "committed twice": (_RESTORE, "the other validators commit"),
    "moved": (*_MOVE, "the hosts pause for 2 s"),
    "flapping": (_NEXT_BLOCK[0], "reboot {}", "the endpoints show a new block", "the node reconnects"),
    "activated without blocks": ("activate from a sentry without blocks",),
    "clock behind": ("the clocks fall", _RESTORE),
    "confirmed": (*_NEXT_BLOCK, "reboot {}", "an operator confirms height 3"),
    "reclaimed": _RECLAIM,
    "reclaimed too early": (
        *_RECLAIM,
        "the endpoints show a new block",
        "another signer signs 3/0/2",
        "the node reconnects",
    ),
    "reset": ("{} reset the chain", "the node asks {} for 1/0/2", "the node asks {} for 1/0/3", "a block", "reboot {}"),
}
"""The events that lead to each starting state, from a cluster that has signed block 1 and prevoted for block 2."""
_CLUSTER_STARTS = {
    "c missed a reset": (*STARTS["interrupted"], "the node asks abc for 2/0/3", "ab reset the chain", "ab renew"),
    "only c was exported": (
        "restart abc",
        "c exports the key among c",
        "another signer signs 2/0/3",
    ),
    "another signer went on": ("another signer signs 2/0/3", "another signer signs 2/1/2"),
    "c missed a vote": ("the node asks ab for 2/0/3",),
    "only b has a vote": ("the node asks ab for 2/0/3", "restore the disk of a to watermark 2/0/2"),
}
_GROWN = ("a adds b and c", "the endpoints show a new block", "the node asks abc for 3/0/2")
_GROWTH_STARTS = {
    "about to grow": (),
    "grown": _GROWN,
    "grown after a restore": (_RESTORE, _GROWN[0]),
    "grown after a reclaim": (*_RECLAIM, _GROWN[0]),
    "standalone again": (*_GROWN, "restore the disk of a to watermark 2/0/2, membership 1"),
}
_WITH_MAIN_VIEWS = tuple(family for family in WEIGHTS if family not in {votes, pending_votes})


class Effort(NamedTuple):
    depth: int
    walks: int


class Setup(NamedTuple):
    """A deployment, and how it is searched."""

    replicas: int
    rpc: tuple
    relayed: tuple = ()
    """The endpoints that report through the relay, without being in `rpc`."""
    needs_key: bool = False
    families: tuple = tuple(WEIGHTS)
    """The events of the exhaustive search. Walks use all events."""
    walks: int = 600
    """The number of walks in CI."""
    may_grow: bool = False
    """Whether a standalone replica may add two others."""
    has_filters: bool = True
    """If False, the guards apply only the proof rule, and nothing is promised on a best-effort basis."""
    is_only_validator: bool = False

    @property
    def cluster_starts(self):
        """The starting states that set the hosts apart."""
        if self.may_grow:
            return _GROWTH_STARTS
        return _CLUSTER_STARTS if self.replicas > 1 else {}

    @property
    def ci(self):
        return Effort(1, self.walks)

    @property
    def proof(self):
        return Effort(2, 3 * self.walks)


SETUPS = {
    "no-rpc": Setup(1, (), walks=400),
    "own-node": Setup(1, (OWN_NODE,), walks=400),
    "sentry": Setup(1, (OWN_NODE, SENTRY), walks=900),
    "relay-two-sentries": Setup(1, (SENTRY, SECOND_SENTRY), (OWN_NODE,), families=_WITH_MAIN_VIEWS),
    "needed-key": Setup(1, (SENTRY, SECOND_SENTRY), needs_key=True, families=_WITH_MAIN_VIEWS),
    "needed-own-node": Setup(1, (OWN_NODE,), needs_key=True, walks=300),
    "only-validator": Setup(1, (OWN_NODE,), needs_key=True, is_only_validator=True, walks=300),
    "cluster": Setup(3, (SENTRY,), (OWN_NODE,), families=GROUP_EVENTS, walks=400),
    "growing": Setup(1, (SENTRY,), (OWN_NODE,), families=GROUP_EVENTS, walks=300, may_grow=True),
}
SETUPS |= {f"{name}-unfiltered": setup._replace(has_filters=False) for name, setup in SETUPS.items()}


class Path(NamedTuple):
    world: World
    past: tuple = ()
    events: tuple = ()

    def options(self, families=WEIGHTS):
        return (event for family in families for event in family(self.world, self.past))


class Search:
    """`witnesses` has the shortest known trace to a double-sign that only one exception covers."""

    def __init__(self, setup):
        self.setup = setup
        self.counts = Counter()
        self.witnesses = {}
        self.violation = self.counterexample = None
        self._events = ()

    def run(self, effort):
        """Search until the first violation."""
        gc.disable()  # States have no cycles, and the collector would keep traversing the memoized steps.
        try:
            with each_step_taken_once():
                starts = [self.follow(events) for events in STARTS.values()]
                apart = [self.follow(events) for events in self.setup.cluster_starts.values()]
                self._exhaust(apart or starts, effort.depth)
                starts += apart
                for seed in range(effort.walks):
                    self._walk(starts[seed % len(starts)], Random(f"{self.setup[:4]} {seed}"))
        except ViolationError as error:
            self.violation = error.args[0]
            self.counterexample = describe(": ".join(error.args), self._events)
        finally:
            hosts.forget()
            gc.enable()
        return self

    def follow(self, prefixes):
        """After the opening, apply the first event that starts with each prefix. `{}` stands for all hosts."""
        path = Path(initial(self.setup))
        everyone = NAMES[: self.setup.replicas]
        for prefix in (*_OPENING, *prefixes):
            path = self._take(path, *next(one for one in path.options() if one[0].startswith(prefix.format(everyone))))
        return path

    def _exhaust(self, level, depth):
        seen = {path.world for path in level}
        for remaining in range(depth, -1, -1):
            self.counts["states"] += len(level)
            paths = level
            level = []
            for path in paths:
                self._events = path.events
                for event in list(path.options(self.setup.families if remaining else PROBES)):
                    after = self._take(path, *event)
                    if remaining and after.world not in seen:
                        seen.add(after.world)
                        level.append(after)

    def _walk(self, path, random):
        """Each walk has its own weights, so that some go on for long without an interruption or without a vote."""
        weights = [
            weight * random.random() ** 2 * (len(path.world.hosts) if family in GROUP_EVENTS else 1)
            for family, weight in WEIGHTS.items()
        ]
        for family in random.choices(list(WEIGHTS), weights, k=WALK_LENGTH):
            self._events = path.events
            if options := list(path.options([family])):
                self.counts["walk_events"] += 1
                path = self._take(path, *random.choice(options))

    def _take(self, path, text, apply):
        """Return the path after an event. An excused double-sign is counted and then taken back."""
        events = self._events = (*path.events, text)
        world = apply()
        if isinstance(world, Tried):
            world, excuses, is_signed = world
            self.counts.update(trials=1, excusable=int(bool(excuses)), double_signed=int(is_signed))
            if is_signed and len(excuses) == 1:
                self.witnesses[excuses[0]] = min(self.witnesses.get(excuses[0], events), events, key=len)
            if is_signed:
                return path
        return Path(world, (*path.past, path.world), events)


def describe(title, trace):
    return "\n".join([title, *(f"  {number}. {event}" for number, event in enumerate(trace, 1))])
