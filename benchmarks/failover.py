"""Benchmark failover: how long signing pauses when a replica is killed or stopped gracefully under load.

A simulated sole validator sends back-to-back requests to three replicas, using a real node's timeouts and retries, and
the oracle checks every response. README.md explains the figures.
"""

import argparse
import asyncio
import json
import random
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Coroutine
from contextlib import aclosing
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path

from rich import box
from rich.console import Console
from rich.table import Table

from benchmarks.signers import CHAIN_ID, wide_console
from judge.chain import ChainPlan, run_chain
from judge.latency import Distribution
from judge.node import SimulatedNode
from judge.oracle import Oracle
from judge.signer_cluster import CmkmsCluster
from tests.support.provenance import provenance

READY_SECONDS = 60.0
STAND_STILL_SECONDS = 60.0
POLL_SECONDS = 0.02

RUN_UP_SECONDS = (0.3, 0.6)
"""Range of the random delay before each fault, so that faults hit every phase of signing."""
AT_ONCE_SECONDS = (0.0, 0.1)
"""The same range when the node is not at the leader, kept short because leadership follows it within 0.5 s."""

AFTER_SECONDS = 0.3
"""How long to keep watching for a pause after a stopped replica has exited."""


@dataclass(frozen=True, slots=True)
class Goal:
    """The project's target, in seconds."""

    median: float
    max: float

    def __str__(self) -> str:
        return f"{self.median * 1e3:.0f}/{self.max * 1e3:.0f}"


TAKEOVER = Goal(0.15, 0.5)
HANDOVER = Goal(0.05, 0.05)


@dataclass(frozen=True, slots=True)
class Case:
    """A fault to inject: the signal, whether it targets the leader, and whether the node is connected to the target.

    If the node loses its own connection, the pause includes one or two of its 0.1 s retries.
    """

    name: str
    politely: bool
    at_leader: bool
    at_node: bool
    goal: Goal | None = None


CASES = (
    Case("kill -9, leader, node elsewhere", politely=False, at_leader=True, at_node=False, goal=TAKEOVER),
    Case("kill -9, leader with the node", politely=False, at_leader=True, at_node=True, goal=TAKEOVER),
    Case("kill -9, follower with the node", politely=False, at_leader=False, at_node=True),
    Case("SIGTERM, leader, node elsewhere", politely=True, at_leader=True, at_node=False, goal=HANDOVER),
    Case("SIGTERM, leader with the node", politely=True, at_leader=True, at_node=True),
    Case("SIGTERM, follower with the node", politely=True, at_leader=False, at_node=True),
)


@dataclass(frozen=True, slots=True)
class Blow:
    """The result of one fault: the pause in seconds, whether the node retried, and the replica's time to exit."""

    silence: float
    asked_again: bool
    ending: float


@dataclass(frozen=True, slots=True)
class Answered:
    """One signature as seen by the node: request and response times (CLOCK_MONOTONIC) and number of attempts."""

    asked_at: float
    answered_at: float
    attempts: int


@dataclass(slots=True)
class Drill:
    """A cluster, a node that sends it back-to-back requests, and the responses so far."""

    cluster: CmkmsCluster
    node: SimulatedNode
    rng: random.Random
    answers: list[Answered] = field(default_factory=list[Answered])

    async def ask_on_and_on(self) -> None:
        """Run the chain until canceled."""
        async with aclosing(run_chain(self.node, ChainPlan(heights=None))) as chain:
            async for step in chain:
                self.answers.append(Answered(step.answered_at - step.latency, step.answered_at, step.attempts))

    async def strike(self, case: Case) -> Blow:
        """Set up the case, inject the fault and measure the pause, then restore the cluster."""
        victim = await self._arrange(case)
        del self.answers[:-1]
        await asyncio.sleep(self.rng.uniform(*(RUN_UP_SECONDS if case.at_leader and case.at_node else AT_ONCE_SECONDS)))
        begun = time.monotonic()
        if case.politely:
            ending = await asyncio.to_thread(self.cluster.terminate, victim)
            gone = time.monotonic()
            await self._until(lambda: self.answers[-1].answered_at > gone + AFTER_SECONDS, "the chain resumes")
            blow = self._longest_silence(begun, ending)
        else:
            await asyncio.to_thread(self.cluster.kill, victim)
            gone = time.monotonic()
            await self._until(lambda: self.answers[-1].asked_at > gone, "the chain resumes")
            first = next(answer for answer in self.answers if answer.asked_at > gone)
            between = [answer for answer in self.answers if begun < answer.answered_at <= first.answered_at]
            again = any(answer.attempts > 1 for answer in between)
            blow = Blow(first.answered_at - begun, again, gone - begun)
        self.cluster.start(victim)
        await asyncio.to_thread(self.cluster.wait_ready, READY_SECONDS)
        return blow

    def _longest_silence(self, begun: float, ending: float) -> Blow:
        """Measure the longest gap between responses since the signal. Without a fault, it is about 1 ms."""
        before = [answer for answer in self.answers if answer.answered_at <= begun][-1:]
        since = [answer for answer in self.answers if answer.answered_at > begun]
        silence = max(later.answered_at - earlier.answered_at for earlier, later in pairwise(before + since))
        return Blow(silence, any(answer.attempts > 1 for answer in since), ending)

    async def _arrange(self, case: Case) -> str:
        """Reconnect the node until it reaches the replica that the case requires, and return the target."""
        for _ in range(20 * len(self.cluster.members)):
            leader = await asyncio.to_thread(self.cluster.leader)
            serving = await asyncio.to_thread(self.cluster.connected_to, self.node.address)
            if leader and serving and (leader == serving) is (case.at_leader and case.at_node):
                return leader if case.at_leader else serving
            if leader and serving:
                await self.node.endpoint.hang_up()
            await asyncio.sleep(0.1)
        raise SystemExit(f"{case.name}: could not set up this case\n{self.cluster.logs()}")

    async def _until(self, holds: Callable[[], bool], what: str) -> None:
        deadline = time.monotonic() + STAND_STILL_SECONDS
        while not holds():
            if time.monotonic() > deadline:
                raise SystemExit(
                    f"timed out after {STAND_STILL_SECONDS:g} s waiting until {what}\n{self.cluster.logs()}"
                )
            await asyncio.sleep(POLL_SECONDS)


async def run(wanted: argparse.Namespace, console: Console) -> dict[Case, list[Blow]]:
    """Run the cases in rotation and return their results, raising SystemExit if the oracle finds a violation."""
    cases = [case for case in CASES if not wanted.case or any(part in case.name for part in wanted.case)]
    blows: dict[Case, list[Blow]] = {case: [] for case in cases}
    oracle = Oracle([CHAIN_ID])
    with tempfile.TemporaryDirectory(prefix="cmkms-bench-") as folder:
        address = "tcp://127.0.0.1:0" if wanted.transport == "tcp" else f"unix://{folder}/node.sock"
        async with SimulatedNode(address, CHAIN_ID, witness=oracle) as node:
            with CmkmsCluster(Path(folder), CHAIN_ID, [node.address], replicas=wanted.replicas) as cluster:
                node.knows(await asyncio.to_thread(cluster.initialize))
                cluster.start_all()
                await asyncio.to_thread(cluster.wait_ready, READY_SECONDS)
                drill = Drill(cluster, node, random.Random(wanted.seed))
                asking = asyncio.create_task(drill.ask_on_and_on())
                try:
                    for number in range(wanted.blows):
                        for case in cases:
                            blows[case].append(await _while_asking(asking, drill.strike(case)))
                        console.print(f"{number + 1} of {wanted.blows} rounds", style="dim", highlight=False)
                finally:
                    asking.cancel()
                    await asyncio.gather(asking, return_exceptions=True)
    if oracle.violations:
        raise SystemExit(f"{len(oracle.violations)} violations: {oracle.violations[0]}")
    console.print(f"{oracle.signed} signatures checked, {oracle.double_signs} double-signs", highlight=False)
    return blows


async def _while_asking(asking: asyncio.Task[None], striking: Coroutine[None, None, Blow]) -> Blow:
    """Await a fault's result, aborting the benchmark if the chain halts first."""
    blow = asyncio.create_task(striking)
    await asyncio.wait([blow, asking], return_when=asyncio.FIRST_COMPLETED)
    if asking.done():
        blow.cancel()
        await asyncio.gather(blow, return_exceptions=True)
        asking.result()
    return await blow


def table(blows: dict[Case, list[Blow]]) -> Table:
    """Return a table with one row per case, in milliseconds."""
    out = Table(header_style="bold", box=box.SIMPLE_HEAD, padding=(0, 0, 0, 1))
    out.add_column("fault", no_wrap=True)
    for heading in ("n", "median", "p90", "max", "again", "exit", "goal"):
        out.add_column(heading, justify="right", no_wrap=True)
    for case, made in blows.items():
        silence = Distribution.of(blow.silence for blow in made)
        out.add_row(
            case.name,
            str(silence.count),
            f"{silence.p50 * 1e3:.0f}",
            f"{silence.p90 * 1e3:.0f}",
            f"{silence.max * 1e3:.0f}",
            str(sum(blow.asked_again for blow in made)),
            f"{max(blow.ending for blow in made) * 1e3:.0f}",
            _verdict(case.goal, silence),
        )
    return out


def _verdict(goal: Goal | None, silence: Distribution) -> str:
    if goal is None:
        return ""
    return f"{goal} {'met' if silence.p50 <= goal.median and silence.max <= goal.max else 'missed'}"


def as_json(blows: dict[Case, list[Blow]]) -> str:
    """Serialize every result as JSON."""
    rows = [
        {
            "case": case.name,
            "silence_ms": blow.silence * 1e3,
            "asked_again": blow.asked_again,
            "ending_ms": blow.ending * 1e3,
        }
        for case, made in blows.items()
        for blow in made
    ]
    return json.dumps(provenance("failover.json") | {"faults": rows}, indent=2) + "\n"


def arguments(argv: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="Measure how long signing pauses when a replica fails.")
    parser.add_argument("--blows", type=int, default=20, help="faults per case (default: 20)")
    parser.add_argument("--replicas", type=int, default=3, help="cluster size (default: 3)")
    parser.add_argument(
        "--transport", choices=["tcp", "unix"], default="tcp", help=("transport to the node (default: tcp)")
    )
    parser.add_argument(
        "--case", action="append", metavar="TEXT", help=("run only cases whose name contains TEXT; repeatable")
    )
    parser.add_argument("--seed", type=int, default=1, help="random seed for the fault timing (default: 1)")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write every result to this file")
    wanted = parser.parse_args(argv)
    for part in wanted.case or ():
        if not any(part in case.name for case in CASES):
            parser.error(f"--case {part!r} matches none of: {'; '.join(case.name for case in CASES)}")
    return wanted


def main(argv: list[str]) -> int:
    """Run the benchmark and return the exit code."""
    wanted = arguments(argv)
    console = wide_console()
    blows = asyncio.run(run(wanted, console))
    console.print(table(blows))
    for note in (
        "Pause at the validator in ms: from kill -9 to the next signature, or the longest gap after SIGTERM.",
        "again: how often the node had to retry. exit: the replica's longest time to exit, in ms.",
        "goal: median/max.",
    ):
        console.print(note, style="dim", highlight=False)
    if wanted.json:
        wanted.json.write_text(as_json(blows))
    return 0


if __name__ == "__main__":
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)  # so that processes and files are cleaned up
    sys.exit(main(sys.argv[1:]))
