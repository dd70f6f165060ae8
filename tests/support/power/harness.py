"""Harness that cuts the power to replicas while they sign, and probes them once it is restored.

It runs a cluster of real processes, each on its own drive, and a simulated node that sends requests continuously. The
oracle checks the replies, and the harness inspects the guard files.

The replicas run with `sign_without_proof`. The proof rule could hold the conflicting request whatever the drives had
lost, and would then wait for a block that nothing shows. Without it, only what is on disk prevents a double-sign.
"""

import asyncio
import random
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field, replace
from enum import Enum

from judge.chain import block_id
from judge.endpoint import NodeTimings
from judge.errors import NodeSideError, RemoteSignerError
from judge.guard_files import read_watermark
from judge.node import SimulatedNode
from judge.values import HRS, MessageType, Proposal, Time, Vote
from tests.support.fork_server import FaultyCluster
from tests.support.power.drive import Drive
from tests.support.power.observer import SignatureObserver, another_block, sign
from tests.support.replica_processes import sign_without_proof

CHAIN = "testnet-1"
TIMINGS = NodeTimings(accept=1.0, read_write=2.0, ping=10.0, retry_pause=0.02)
"""Shorter than a real node's timeouts, because a campaign has 1,000 cuts. This does not affect the replies."""

PATIENCE = 120.0
"""Seconds allowed for the cluster to resume signing on a busy machine."""
_LONGEST_LOAD = 0.25
_BEFORE_THE_KILL = 0.02
"""Maximum time that a replica keeps running after its drive has lost power, in seconds."""
_STEPS = (MessageType.PROPOSAL, MessageType.PREVOTE, MessageType.PRECOMMIT)


class ProcessState(Enum):
    """The state of the processes at the moment the power fails."""

    RUNNING = "running"
    FROZEN = "frozen"
    KILLED = "killed just before"


class RequestOutcome(Enum):
    """The result of a request."""

    SIGNED = "signed"
    REFUSED = "refused"
    HELD = "held"


@dataclass(slots=True)
class Tally:
    """A campaign's counters. `in_flight_lost` counts pending requests that left no trace on any drive."""

    cuts: int = 0
    signatures: int = 0
    refused: int = 0
    held: int = 0
    in_flight: int = 0
    in_flight_lost: int = 0
    unsynced_lost: int = 0
    fuses_blown: int = 0
    violations: list[str] = field(default_factory=list)


class PowerCutHarness:
    """A cluster that is subjected to power cuts. `lying` names the replicas whose drives ignore flushes."""

    cluster_type = FaultyCluster

    def __init__(self, folder, replicas, seed, *, lying=(), nothing_survives=False):
        """With `nothing_survives`, a cut loses all unflushed data; otherwise a random part survives."""
        self.tally = Tally()
        self._nothing_survives = nothing_survives
        self.witness = SignatureObserver(CHAIN)
        self.rng = random.Random(seed)
        self._address = f"unix://{folder / 'node'}"
        self.node = self._new_node()
        self.cluster = self.cluster_type(folder, CHAIN, [self.node.address], replicas=replicas)
        self.members = self.cluster.members
        self.drives = {
            member: Drive(folder / f"drive-{member}", folder / member / "home", lies=member in lying)
            for member in self.members
        }
        self._pool = ThreadPoolExecutor(max(2, replicas))
        self._pub_key = b""
        self._asked = HRS(0, 0, 0)

    async def __aenter__(self):
        try:
            self._pub_key = await asyncio.to_thread(self.cluster.initialize)
            sign_without_proof(self.cluster)
            await self.attach()
            self.cluster.start_all()
            await self.sign_next()
            for drive in self.drives.values():
                drive.settle()
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(self, kind, error, trace):
        await self.close()

    async def close(self):
        """Stop the node and the replicas."""
        await self.node.stop()
        self.cluster.close()
        self._pool.shutdown()

    # --------------------------------------------------------------------------------------------------------- the node

    async def attach(self):
        """Replace the node with a new one that has no connections."""
        await self.node.stop()
        self.node = self._new_node()
        self.node.knows(self._pub_key)
        await self.node.start()

    async def sign_on(self):
        """Request consecutive steps as fast as possible until canceled."""
        height = self._asked.height
        while True:
            height += 1
            for kind in _STEPS:
                message = _message(kind, height, self.rng)
                self._asked = message.hrs
                with suppress(NodeSideError):
                    await sign(self.node, message)

    async def sign_next(self):
        """Get a signature at a new height, allowing the first height to be skipped.

        Raises:
            TimeoutError: If neither height is signed in time. The message includes the logs.
        """
        for _ in range(2):
            message = _message(MessageType.PREVOTE, self._asked.height + 1, self.rng)
            self._asked = message.hrs
            if await self.ask(message) is RequestOutcome.SIGNED:
                return
        raise TimeoutError(f"{message.hrs} is not signed within {PATIENCE:g} s\n{self.cluster.logs()}")

    async def ask(self, message, seconds=PATIENCE):
        """Retry a request until it is signed or refused, or `seconds` have passed."""
        try:
            async with asyncio.timeout(seconds):
                while True:
                    try:
                        await sign(self.node, message)
                    except RemoteSignerError:
                        return RequestOutcome.REFUSED
                    except NodeSideError:
                        continue
                    return RequestOutcome.SIGNED
        except TimeoutError:
            return RequestOutcome.HELD

    def _new_node(self):
        return SimulatedNode(self._address, CHAIN, timings=TIMINGS, witness=self.witness)

    # -------------------------------------------------------------------------------------------------------- the power

    async def cut_under_load(self, victims, *, after=0.0):
        """Sign for at least `after` seconds, then cut the power to `victims` and stop the node."""
        load = asyncio.create_task(self.sign_on())
        before = self.witness.highest
        async with asyncio.timeout(PATIENCE):
            while self.witness.highest == before:  # noqa: ASYNC110 - a reply has no event to await
                await asyncio.sleep(0.005)
        await asyncio.sleep(after + self.rng.uniform(0.0, _LONGEST_LOAD))
        await self.cut(victims)
        load.cancel()
        await asyncio.gather(load, return_exceptions=True)
        await self.node.stop()
        self.tally.in_flight += self._asked > self.witness.highest

    async def cut(self, victims):
        """Cut the power to all `victims` simultaneously."""
        how = self.rng.choice(list(ProcessState))
        seeds = [self.rng.random() for _ in victims]
        await self._each(victims, lambda victim: self._cut(victim, seeds[victims.index(victim)], how))
        self.tally.cuts += 1

    async def restore(self, victims):
        """Restore power: remount the drives, check the guard files and start the replicas."""
        await self._each(victims, lambda victim: self.drives[victim].restore())
        self.check_drives()
        for victim in victims:
            self.cluster.start(victim)

    def watermark(self, member):
        """Return the watermark in a replica's guard file, or None if there is no file."""
        path = self.drives[member].home / "data" / CHAIN / "guard"
        return read_watermark(path.read_bytes()) if path.exists() else None

    def knows_all(self, member):
        """Return True if a replica's guard file is at or above every issued signature."""
        mark = self.watermark(member)
        return mark is not None and mark.hrs >= self.witness.highest

    def fuse_is_blown(self, member):
        """Return True if a replica's guard is marked as disabled on disk."""
        return (self.drives[member].home / "data" / CHAIN / "fuse.json").exists()

    def result(self):
        """Return the counters, including the violations that the oracle found."""
        oracle = self.witness.oracle
        return replace(
            self.tally,
            signatures=oracle.signed,
            unsynced_lost=sum(drive.unsynced_lost for drive in self.drives.values()),
            violations=[*self.tally.violations, *map(str, oracle.violations)],
        )

    async def ask_first(self):
        """Send the first request after a cut: a different block at the HRS of the highest issued signature."""
        released = self.witness.released
        if released is None:
            raise RuntimeError("nothing was released yet")
        answered = await self.ask(another_block(released, self.tally.cuts))
        self.count(answered)
        # The original request is either repeated or refused as too old. The judge checks any signature.
        await self.ask(released, 5.0)

    def count(self, answered):
        """Count the outcome of a first request. If it was signed, the judge has already recorded it."""
        self.tally.refused += answered is RequestOutcome.REFUSED
        self.tally.held += answered is RequestOutcome.HELD

    def _cut(self, victim, seed, how):
        rng = random.Random(seed)
        replica = self.cluster.replica(victim)
        match how:
            case ProcessState.FROZEN:
                replica.pause()
            case ProcessState.KILLED:
                replica.kill()
            case ProcessState.RUNNING:
                pass
        # A lying drive loses everything. An honest one may or may not keep its unflushed writes.
        drive = self.drives[victim]
        drive.cut(None if drive.lies or self._nothing_survives else rng)
        if how is ProcessState.RUNNING:
            time.sleep(rng.uniform(0.0, _BEFORE_THE_KILL))
        replica.kill()

    def check_drives(self):
        """Check that a majority of guards cover every issued signature, and count disabled guards."""
        marks = [mark.hrs if (mark := self.watermark(member)) else HRS(0, 0, 0) for member in self.members]
        highest = self.witness.highest
        if sum(mark >= highest for mark in marks) <= len(marks) // 2:
            self.tally.violations.append(f"{highest} was released, the guards' files hold {', '.join(map(str, marks))}")
        if self._asked > highest:
            self.tally.in_flight_lost += all(mark < self._asked for mark in marks)
        self.tally.fuses_blown += sum(map(self.fuse_is_blown, self.members))

    async def _each(self, victims, work):
        """Call `work` for all `victims` in parallel threads."""
        loop = asyncio.get_running_loop()
        await asyncio.gather(*(loop.run_in_executor(self._pool, work, victim) for victim in victims))


def _message(kind, height, rng):
    block = block_id(height, 0)
    moment = Time.now().later(rng.randrange(1_000_000))
    if kind is MessageType.PROPOSAL:
        return Proposal(height, 0, block_id=block, time=moment)
    extension = b"extension" if kind is MessageType.PRECOMMIT else b""
    return Vote(kind, height, 0, block, moment, bytes(20), extension=extension)
