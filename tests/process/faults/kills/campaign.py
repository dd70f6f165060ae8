"""Crash campaign: kill three replicas repeatedly while two nodes of one validator send conflicting requests.

A replica is killed either at a random disk operation, counted from its start, or at a random moment. Some are first
paused for several seconds. After each storm of kills, all replicas are restarted; the chain must then advance, and a
majority of the guard files must cover every issued signature. The judge checks every reply.

A kill just before a guard's write leaves its liveness marker ahead of its file, and so gives it a doubt. No endpoint
shows this chain's blocks, so the replicas run with `sign_without_proof`, and only the quorum rule protects the key.
"""

import asyncio
import json
import random
import signal
import time
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field

from judge.node import SimulatedNode, witnesses
from judge.oracle import Oracle
from judge.signer_process import SignerProcessError
from tests.process.faults.kills.load import TIMINGS, Load, SignatureTracker
from tests.support.fork_server import FaultyCluster
from tests.support.membership_changes import all_armed, change, lose
from tests.support.replica_processes import CHAIN, sign_without_proof

PATIENCE = 180.0
"""Seconds allowed for the chain to advance once all replicas are back, with headroom for a busy machine."""
LOOK_SECONDS = 10.0
STORM_SECONDS = (3.0, 15.0)
LONGEST_LIFE = 4.0
"""Maximum lifetime of a process that is killed at a random moment, in seconds."""
ASLEEP = 0.2
"""Probability that a process is paused with SIGSTOP and resumed with stale state before it is killed."""
MOST_OPERATIONS = 3.3
"""Base-10 exponent of the maximum disk operations before a crash (about 2,000; the median is 45)."""


class ViolationError(AssertionError):
    """The cluster violated a safety or liveness property."""


@dataclass
class Stage:
    cluster: FaultyCluster
    nodes: list[SimulatedNode]
    released: SignatureTracker
    oracle: Oracle
    seen: list = field(default_factory=list)
    tally: Counter = field(default_factory=Counter)

    async def keeps_watermarks(self, load, steps=5):
        if not await load.signatures(steps, PATIENCE):
            raise ViolationError(f"nothing new is signed above {self.released.highest}\n{self.cluster.logs()}")

    def check(self):
        """Raise `ViolationError` if the replies, guard files or logs show a violation, or a guard is disabled."""
        reasons = [*map(str, self.oracle.violations), *self.cluster.check_guards(list(self.seen))]
        for member in self.cluster.members:
            replica = self.cluster.replica(member)
            if replica.guard_file.with_name("fuse.json").exists():
                reasons.append(f"{member}: its fuse is blown")
            lines = replica.log_file.read_text(errors="replace").splitlines()[:-1]
            said = [line for line in lines if not line.startswith("{") or json.loads(line)["level"] == "critical"]
            reasons += [f"{member}: {line}" for line in said]
        if reasons:
            raise ViolationError("\n".join(reasons[:20]))


@asynccontextmanager
async def stage(directory, *, forgets_after=0):
    """Set up two nodes and three replicas that share a key, without starting the replicas."""
    oracle = Oracle([CHAIN])
    seen = []
    released = SignatureTracker(witnesses(oracle, seen.append))
    async with AsyncExitStack() as stack:
        nodes = [
            await stack.enter_async_context(
                SimulatedNode("tcp://127.0.0.1:0", CHAIN, name=name, timings=TIMINGS, witness=released)
            )
            for name in ("first", "second")
        ]
        cluster = stack.enter_context(FaultyCluster(directory, CHAIN, [node.address for node in nodes]))
        pub_key = await asyncio.to_thread(cluster.initialize)
        sign_without_proof(cluster)
        for member in cluster.members:
            cluster.replica(member).forgets_after = forgets_after
        for node in nodes:
            node.knows(pub_key)
        yield Stage(cluster, nodes, released, oracle, seen)


@asynccontextmanager
async def signing(on, rng):
    """Start all replicas and send requests from both nodes, then check for violations on exit."""
    await ready(on)
    load = Load(on.nodes, rng, on.released)
    load.start(10)
    try:
        yield load
    finally:
        await load.stop()
        on.tally.update(signatures=on.released.count, refused=load.outcomes["refused"])
    on.check()


async def campaign(directory, seed, kills, seconds, **broken):
    """Activate a cluster and run storms until `kills` or `seconds` is reached.

    Raises:
        ViolationError: If the cluster violates a safety or liveness property.
    """
    rng = random.Random(seed)
    until = time.monotonic() + seconds
    async with stage(directory, **broken) as on:
        await storm(on, rng, rng.uniform(*STORM_SECONDS), unborn=True)
        async with signing(on, rng) as load:
            while on.tally["kills"] < kills and time.monotonic() < until:
                await on.keeps_watermarks(load)
                if rng.random() < 0.3:
                    await lose_a_guard(on, rng)
                else:
                    await storm(on, rng, rng.uniform(*STORM_SECONDS))
                await ready(on)
                await on.keeps_watermarks(load)
                await asyncio.to_thread(on.check)
                on.tally["storms"] += 1
    return on.tally


async def storm(on, rng, seconds, *, unborn=False):
    """Kill and restart one to three random replicas repeatedly for `seconds`."""

    async def live(member):
        replica = on.cluster.replica(member)
        while True:
            if not replica.alive:
                replica.dies_at = int(10 ** rng.uniform(0, MOST_OPERATIONS)) if rng.random() < 0.7 else 0
                replica.start(never_signed=unborn)
            deadline = time.monotonic() + rng.uniform(0.0, LONGEST_LIFE) * (5 if replica.dies_at else 1)
            while replica.alive and time.monotonic() < deadline:  # noqa: ASYNC110 - a process has no event to await
                await asyncio.sleep(0.005)
            if replica.alive and rng.random() < ASLEEP:
                with suppress(ProcessLookupError):
                    replica.pause()
                    await asyncio.sleep(rng.uniform(0.0, LONGEST_LIFE))
                    replica.resume()
                    on.tally["sleeps"] += 1
            by_itself = replica.exit_code
            if by_itself not in {None, 0, -signal.SIGKILL}:
                raise ViolationError(f"{member} ended with {by_itself}\n{replica.log_tail()}")
            replica.kill()
            on.tally.update({"kills": 1, "at an operation on a disk" if by_itself else "at any moment": 1})
            await asyncio.sleep(rng.uniform(0.0, 0.5))

    try:
        async with asyncio.timeout(seconds), asyncio.TaskGroup() as group:
            for member in rng.sample(on.cluster.members, rng.randint(1, 3)):
                group.create_task(live(member))
    except TimeoutError:
        pass
    except ExceptionGroup as several:
        raise several.exceptions[0] from None


def wake(on):
    """Resume or restart every replica, with no crash scheduled."""
    for member in on.cluster.members:
        replica = on.cluster.replica(member)
        replica.resume()
        if replica.dies_at:
            replica.kill()
        replica.dies_at = 0
    on.cluster.start_all()


async def ready(on):
    """Restart all replicas and wait until they can sign. Raise `ViolationError` on a timeout or a violation."""
    wake(on)
    until = time.monotonic() + PATIENCE
    while True:
        try:
            return await asyncio.to_thread(on.cluster.wait_ready, LOOK_SECONDS)
        except SignerProcessError as error:
            await asyncio.to_thread(on.check)
            if time.monotonic() > until:
                raise ViolationError(str(error)) from None


async def lose_a_guard(on, rng):
    """Destroy one replica's guard, then retry its replacement during storms until it succeeds."""
    victim = rng.choice(on.cluster.members)
    on.cluster.kill(victim)
    lose(on.cluster, victim)
    on.cluster.start(victim)
    until = time.monotonic() + PATIENCE
    while not await asyncio.to_thread(all_armed, on.cluster):
        if time.monotonic() > until:
            raise ViolationError(f"the guard of {victim} does not become a member\n{on.cluster.logs()}")
        asked = rng.choice(on.cluster.others(victim))
        storming = asyncio.create_task(storm(on, rng, rng.uniform(0.0, 2.0)))
        with suppress(SignerProcessError):
            await asyncio.to_thread(change, on.cluster, asked, "--timeout", "4")
        await storming  # Wait even if the command failed: a storm that outlived `wake` could leave a replica paused.
        wake(on)
    on.tally["changes"] += 1
