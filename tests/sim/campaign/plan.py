"""Draw a seed's fault schedule in advance, so that disabling some faults leaves the others unchanged.

Each seed uses only some kinds of faults, at its own rate (swarm testing). With every kind at once, the cluster would
never make enough progress to expose subtle bugs.
"""

from dataclasses import dataclass
from random import Random

from tests.sim.campaign import (
    activation_faults,
    disk_faults,
    guard_replacement,
    host_faults,
    network_faults,
    node_faults,
    offline_replica,
    watermark_reset,
)

FAULTS = {
    "kill": (6, host_faults.kill),
    "kill-all": (1, host_faults.kill_all),
    "kill-in-write": (3, host_faults.kill_in_a_write),
    "stop": (4, host_faults.stop),
    "freeze": (2, host_faults.freeze),
    "leave": (2, host_faults.leave),
    "power": (3, host_faults.cut_power),
    "power-all": (1, host_faults.cut_all_power),
    "term": (1, host_faults.forget_the_term),
    "clock": (1, host_faults.turn_a_clock),
    "drift": (1, host_faults.let_a_clock_drift),
    "one-way": (3, network_faults.cut_one_way),
    "cut": (3, network_faults.cut_a_link),
    "isolate": (3, network_faults.isolate),
    "deaf": (2, network_faults.deafen),
    "halves": (2, network_faults.cut_in_halves),
    "swizzle": (2, network_faults.swizzle),
    "flap": (2, network_faults.flap),
    "slow-link": (3, network_faults.slow_links),
    "lose": (3, network_faults.lose_connections),
    "repeat": (2, network_faults.repeat_messages),
    "reorder": (2, network_faults.reorder_messages),
    "slow-disk": (2, disk_faults.slow_a_disk),
    "write-back": (1, disk_faults.write_back),
    "enospc": (1, disk_faults.fill_a_disk),
    "eio": (1, disk_faults.break_a_disk),
    "rot": (2, disk_faults.rot_a_copy),
    "rot-slot": (1, disk_faults.rot_a_slot),
    "lost-guard": (1, disk_faults.lose_a_guard),
    "lost-home": (1, disk_faults.lose_a_home),
    "image": (2, disk_faults.keep_an_image),
    "roll-back": (2, disk_faults.roll_back),
    "replace": (3, guard_replacement.replace_a_guard),
    "lower": (1, watermark_reset.lower),
    "node-cut": (3, node_faults.cut_a_node_off),
    "node-hasty": (2, node_faults.make_a_node_hasty),
    "node-reconnect": (2, node_faults.reconnect_a_node),
    "fade": (0, network_faults.fade),
    "impatience": (0, node_faults.hang_up_again_and_again),
    "take-over": (0, host_faults.kill_amid_a_request),
}
"""Each fault's relative weight and function, by the name used in `WITHOUT`. Weight 0 means only on request."""

ACTIVATIONS = {
    "activation-home": (1, activation_faults.make_a_home_anew),
    "activation-again": (1, activation_faults.begin_an_activation_anew),
    "activation-kill": (2, host_faults.kill_in_a_write),
    "activation-cut": (2, network_faults.cut_a_link),
    "activation-state": (2, activation_faults.bring_the_key_from_elsewhere),
    "activation-late": (0, activation_faults.sign_elsewhere_for_too_long),
}
"""Faults that occur during activation."""

FIRST = {"absence": (1, offline_replica.stay_away)}
"""Faults that open every five-replica run, because later on too few replicas would be healthy."""

_STRIKES = FAULTS | ACTIVATIONS | FIRST

IN_PAIRS = frozenset({"one-way", "cut", "halves", "flap", "lose", "activation-cut"})
"""Faults that need at least two replicas."""

CONFLICTS = "conflicts"
"""The fault kind in which the validator's nodes send conflicting, repeated or stale requests."""

ALL_KINDS = frozenset({*(kind for kind, (weight, _) in _STRIKES.items() if weight), CONFLICTS})

ACTIVATION_SECONDS = 3.0
"""The length of the activation phase, which precedes all other faults."""
_MANY = 5
_KEPT = 0.55
"""The probability that a seed enables a given kind of fault."""


@dataclass(frozen=True, slots=True)
class ScheduledFault:
    """A scheduled fault, with the seed for its private random number generator."""

    at: float
    kind: str
    seed: str


@dataclass(frozen=True, slots=True)
class Plan:
    """A seed's fault schedule. `strange` is the rate at which each node sends requests that no correct node would."""

    blows: tuple[ScheduledFault, ...]
    strange: tuple[float, ...]
    paces: tuple[float, ...]


def replicas_of(seed):
    """Return the cluster size for a seed: five for every fourth seed, otherwise three."""
    return _MANY if seed % 4 == 3 else 3


def plan_of(seed, seconds, without, replicas, only=()):
    """Draw a full schedule, then remove the kinds in `without` and any that need more replicas.

    If `only` is given, exactly those kinds are used instead of a random subset.
    """
    without = {*without, *(IN_PAIRS if replicas == 1 else ())}
    random = Random(f"plan of {seed}")
    kinds = [kind for kind, (weight, _) in FAULTS.items() if weight and random.random() < _KEPT] or ["kill"]
    activation_faults = ACTIVATIONS
    first = FIRST
    if only:
        kinds, activation_faults, first = (
            [kind for kind in group if kind in only] for group in (FAULTS, ACTIVATIONS, FIRST)
        )

    def draw(kinds, count=1):
        return random.choices(list(kinds), [1 if only else _STRIKES[kind][0] for kind in kinds], k=count)

    pace = random.choice((0.3, 0.7, 1.0, 1.6))
    nodes_of = 1 + random.choice((0, 1, 1, 2))
    strange = tuple(random.choice((0.0, 0.1, 0.3, 0.6)) for _ in range(nodes_of))
    paces = tuple(random.choice((0.12, 0.25, 0.5)) for _ in range(nodes_of))
    blows = []
    if activation_faults and (only or random.random() < 0.4):
        activations_of = draw(activation_faults, random.randint(1, 5))
        blows += [
            ScheduledFault(random.uniform(0.1, ACTIVATION_SECONDS), kind, f"{seed} activation {i}")
            for i, kind in enumerate(activations_of)
        ]
    at = ACTIVATION_SECONDS
    number = 0
    while kinds and (at := at + random.expovariate(pace)) < ACTIVATION_SECONDS + seconds:
        blows.append(ScheduledFault(at, *draw(kinds), f"{seed} {number}"))
        number += 1
    if replicas == _MANY:
        blows += [ScheduledFault(ACTIVATION_SECONDS, kind, f"{seed} {kind}") for kind in first]
    return Plan(
        tuple(sorted((blow for blow in blows if blow.kind not in without), key=lambda blow: blow.at)),
        (0.0,) * nodes_of if CONFLICTS in without or (only and CONFLICTS not in only) else strange,
        paces,
    )


def strike(world, blow):
    """Inject a fault, unless faults are currently suppressed."""
    if world.on and world.now >= world.quiet_until:
        world.struck[blow.kind] += 1
        _, fault = _STRIKES[blow.kind]
        fault(world, Random(blow.seed))
