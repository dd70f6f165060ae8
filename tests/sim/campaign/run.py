"""Run and check one seed. Errors in the code under test are reported as violations, never raised."""

import random as chance
import traceback
from collections import Counter
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from cmkms.signing.forwarder import SERVED_SECONDS
from judge.values import HRS
from tests.sim.campaign.activation_faults import attend
from tests.sim.campaign.disk_faults import QUICK_SYNC
from tests.sim.campaign.liveness import BUDGET_SECONDS, LivenessChecker
from tests.sim.campaign.offline_replica import LONGEST_SECONDS
from tests.sim.campaign.plan import ACTIVATION_SECONDS, plan_of, strike
from tests.sim.campaign.world import World
from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.nodes import READ_SECONDS
from tests.support.votes import prevote

PASSING_SECONDS = LONGEST_SECONDS
"""How long to wait for faults to clear after the last one starts, which is the maximum duration of any fault."""

HEALED_SECONDS = READ_SECONDS + BUDGET_SECONDS + 0.5
"""Deadline for serving every node after healing, and again for signing a new height.

It covers the timeout of a stalled connection, the time for a majority to respond, and one reconnect.
"""

REST_SECONDS = SERVED_SECONDS + 0.5
"""Deadline for all pending work to drain after the nodes stop.

A replica may spend this long on a forwarded request whose node has already disconnected.
"""


_TURNS = {
    "this replica is the leader": "leases taken",
    "GUARD ROLLED BACK": "guards seen to go backwards",
    "the chain begins anew": "chains that began anew under lowered guards",
    "stays away": "replicas that stayed away amid a change",
    "its new guard answers": "guards replaced by a change of roster",
    "superseded by a new connection": "old connections still open at a new one",
    "silent: nothing received": "connections ended by silence",
    "repaired a damaged copy": "guards mended from the other copy",
    "activating this key, ": "activations",
}


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of running one seed."""

    seed: int
    violations: list[str] = field(default_factory=list)
    """The invariants that were violated, if any."""
    signed: int = 0
    """The number of HRS values signed."""
    story: list[str] = field(default_factory=list)
    requests: int = 0
    answers: int = 0
    refused: int = 0
    simulated: float = 0.0
    """The simulated time in seconds."""
    faults: dict[str, int] = field(default_factory=dict)
    seen: dict[str, int] = field(default_factory=dict)
    """Counts of the events that a campaign should cover."""
    strain: float = 0.0
    """The slowest response from a stable majority, as a fraction of its deadline."""
    digest: str = ""
    """A hash of the trace, which is the same for identical runs."""


def run_seed(
    seed,
    folder,
    *,
    replicas=3,
    seconds=30.0,
    without=(),
    only=(),
    threshold=0,
    lines=80,
):
    """Run one seed in an empty directory.

    The faults in `without` are skipped, and the last `lines` lines of the trace are kept.
    """
    state = chance.getstate()
    chance.seed(seed)  # pysyncobj uses the global generator for a timeout that has no effect
    plan = plan_of(seed, seconds, without, replicas, only)
    cluster = Cluster(folder, replicas, seed=seed, sentries=len(plan.strange), threshold=threshold)
    world = World(cluster)
    watch = LivenessChecker(world)
    try:
        _live(cluster, world, watch, seed, seconds, plan)
    except Exception as error:  # noqa: BLE001 - any exception means that the seed has failed
        if not cluster.judge.violations:
            cluster.judge.violations.append(_told(error))
            cluster.story.tell("judge", f"ENDED BY {_told(error)}")
    finally:
        chance.setstate(state)
    judge = cluster.judge
    return Outcome(
        seed,
        judge.violations,
        judge.places,
        cluster.story.last(lines),
        judge.requests,
        judge.answers,
        len(judge.rejected),
        cluster.events.now,
        dict(sorted(world.struck.items())),
        _seen(cluster),
        watch.slowest,
        cluster.story.digest,
    )


def _live(cluster, world, watch, seed, seconds, plan):
    cluster.links.rough = cluster.judge.watches_guards = True
    for name, host in cluster.hosts.items():
        host.sync_seconds = QUICK_SYNC
        cluster.events.later(cluster.random.uniform(0.0, 2.0), partial(world.start_again, name))
    for sentry, strange, pace in zip(cluster.sentries, plan.strange, plan.paces, strict=True):
        sentry.strange = strange
        sentry.pace = pace
        sentry.begin()
    for blow in plan.blows:
        cluster.events.later(blow.at, partial(strike, world, blow))
    watch.begin()
    world.supervise()
    cluster.events.later(ACTIVATION_SECONDS, partial(attend, world, chance.Random(f"operator of {seed}")))
    cluster.run(plan_ends(seconds))
    world.on = False
    cluster.run(PASSING_SECONDS, until=lambda: world.passed)
    _heal(cluster, world)
    _end(cluster)


def plan_ends(seconds):
    """Return the time by which the last fault has started."""
    return ACTIVATION_SECONDS + seconds


def _heal(cluster, world):
    """Heal everything except permanent losses, and check that every node is served."""
    world.tell("all", "is healed")
    cluster.heal()
    for sentry in cluster.sentries:
        sentry.busy = False
    if not cluster.run(HEALED_SECONDS, until=lambda: not any(sentry.waits for sentry in cluster.sentries)):
        armed = [name for name in world.names if world.armed(name)]
        for sentry in cluster.sentries:
            _has_not_been_served(cluster, sentry, armed)
    for number in range(len(cluster.sentries)):
        height = max([cluster.chain.place.height, *(hrs.height for hrs in cluster.judge.signed)]) + 2
        asked = cluster.sentries[number].ask(prevote(height))
        if not cluster.run(HEALED_SECONDS, until=lambda asked=asked: asked.answer is not None) or not asked.signed:
            cluster.judge.condemn(f"healed for {HEALED_SECONDS:.1f} s, and {HRS(height, 0, 2)} is not signed")


def _has_not_been_served(cluster, sentry, armed):
    """Report a node that is still waiting, unless the surviving guards cannot decide its request."""
    given_up = sentry.give_up()
    if given_up is not None and cluster.judge.decidable(sentry.asked[-1].sign_bytes, armed):
        cluster.judge.condemn(f"healed for {HEALED_SECONDS:.1f} s, and {sentry.name} still waits")


def _end(cluster):
    """Check that no work is pending and that every issued signature is covered on disk."""
    if not cluster.run(REST_SECONDS, until=lambda: not any(any(_left(process)) for process in cluster.running)):
        left = {process.host.name: _left(process) for process in cluster.running}
        cluster.judge.condemn(f"somebody keeps what nobody waits for: {left}")
    cluster.cut_power(*cluster.hosts)
    cluster.judge.last_look({name: host.stored for name, host in cluster.hosts.items()})


def _left(process):
    """Count pending node requests, peer requests, forwarded requests, quorum rounds and guard requests."""
    key = process.open_key
    ballots = (
        (0, 0)
        if key.transport.quorum is None
        else (len(key.transport.quorum._votes), len(key.transport.quorum._votes_by_request_id))
    )
    return (key.signer.node_request_count, key.signer.peer_request_count, key.signer.pending_vote_count, *ballots)


def _seen(cluster):
    """Count the events that a campaign should cover: each kind of refusal, and rare replica states."""
    refusals = Counter(f"refused: {rejected.because.name}" for rejected in cluster.judge.rejected)
    turns = Counter(name for _, _, line in cluster.story.lines for sign, name in _TURNS.items() if sign in line)
    return dict(sorted((refusals + turns).items()))


def _told(error):
    frames = traceback.extract_tb(error.__traceback__)[-3:]
    where = " < ".join(f"{Path(frame.filename).name}:{frame.lineno} {frame.name}" for frame in reversed(frames))
    return f"{type(error).__name__}: {error} ({where})"
