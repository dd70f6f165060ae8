"""Benchmark failover: how long signing pauses when a replica is killed or stopped gracefully under load.

A simulated sole validator sends back-to-back requests to three replicas, using a real node's timeouts and retries, and
the oracle checks every response. All clusters run throughout and take turns, so that a change in the machine's speed
affects them equally. README.md explains the figures.
"""

import argparse
import asyncio
import json
import random
import signal
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import AsyncExitStack, aclosing
from dataclasses import dataclass, field
from itertools import pairwise, product
from pathlib import Path

from rich import box
from rich.console import Console
from rich.table import Table

from benchmarks.signers import (
    CHAIN_ID,
    CHECKOUT,
    DirectCluster,
    RelayedCluster,
    Release,
    releases_to_compare,
    wide_console,
)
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
"""How long to keep watching for a pause after a replica has exited."""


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

    If the node loses its own connection, the pause includes one or two of its 0.1 s retries. A relay keeps it open.
    """

    name: str
    politely: bool
    at_leader: bool
    at_node: bool
    goal: Goal | None = None
    has_relay: bool = False


CASES = (
    Case("kill -9, leader, relay", politely=False, at_leader=True, at_node=True, goal=TAKEOVER, has_relay=True),
    Case("kill -9, leader, node elsewhere", politely=False, at_leader=True, at_node=False, goal=TAKEOVER),
    Case("kill -9, leader with the node", politely=False, at_leader=True, at_node=True, goal=TAKEOVER),
    Case("kill -9, follower with the node", politely=False, at_leader=False, at_node=True),
    Case("SIGTERM, leader, relay", politely=True, at_leader=True, at_node=True, goal=HANDOVER, has_relay=True),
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
    """One signature as seen by the node: when it arrived (CLOCK_MONOTONIC), and the number of attempts."""

    answered_at: float
    attempts: int


@dataclass(slots=True)
class Drill:
    """A cluster, a node that sends it back-to-back requests during its turn, and the responses so far."""

    cluster: CmkmsCluster
    node: SimulatedNode
    oracle: Oracle
    rng: random.Random
    answers: list[Answered] = field(default_factory=list[Answered])
    has_turn: asyncio.Event = field(default_factory=asyncio.Event)

    async def ask_on_and_on(self) -> None:
        """Run the chain until canceled."""
        async with aclosing(run_chain(self.node, ChainPlan(heights=None))) as chain:
            async for step in chain:
                self.answers.append(Answered(step.answered_at, step.attempts))
                await self.has_turn.wait()

    async def strike(self, case: Case) -> Blow:
        """Set up the case, inject the fault and measure the pause, then restore the cluster."""
        self.answers.clear()
        self.has_turn.set()
        await self._until(lambda: len(self.answers) > 1, "the chain runs")
        victim = await self._arrange(case)
        await asyncio.sleep(self.rng.uniform(*(RUN_UP_SECONDS if case.at_leader and case.at_node else AT_ONCE_SECONDS)))
        begun = time.monotonic()
        await asyncio.to_thread(self.cluster.terminate if case.politely else self.cluster.kill, victim)
        gone = time.monotonic()
        await self._until(lambda: self.answers[-1].answered_at > gone + AFTER_SECONDS, "the chain resumes")
        blow = self._longest_silence(begun, gone - begun)
        self.cluster.start(victim)
        await asyncio.to_thread(self.cluster.wait_ready, READY_SECONDS)
        self.has_turn.clear()
        return blow

    def _longest_silence(self, begun: float, ending: float) -> Blow:
        """Measure the longest gap between responses since the signal. Without a fault, it is one signature's time."""
        before = [answer for answer in self.answers if answer.answered_at <= begun][-1:]
        since = [answer for answer in self.answers if answer.answered_at > begun]
        silence = max(later.answered_at - earlier.answered_at for earlier, later in pairwise(before + since))
        return Blow(silence, any(answer.attempts > 1 for answer in since), ending)

    async def _arrange(self, case: Case) -> str:
        """Reconnect the node until it reaches the replica that the case requires, and return the target."""
        for _ in range(20 * len(self.cluster.members)):
            leader = await asyncio.to_thread(self.cluster.leader)
            if leader and case.has_relay:
                return leader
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


Results = dict[tuple[Case, Release], list[Blow]]


async def run(wanted: argparse.Namespace, releases: list[Release], console: Console) -> Results:
    """Run the cases in rotation and return their results, raising SystemExit if the oracle finds a violation."""
    cases = [case for case in CASES if not wanted.case or any(part in case.name for part in wanted.case)]
    results: Results = {(case, release): [] for case in cases for release in releases}
    async with AsyncExitStack() as stack:
        drills = {}
        for has_relay, release in product({case.has_relay for case in cases}, releases):
            drills[has_relay, release] = await _start_drill(stack, wanted, release, has_relay=has_relay)
        # If a chain halts, the group cancels the fault in progress.
        async with asyncio.TaskGroup() as group:
            chains = [group.create_task(drill.ask_on_and_on()) for drill in drills.values()]
            for number in range(wanted.blows):
                for (case, release), blows in results.items():
                    blows.append(await drills[case.has_relay, release].strike(case))
                console.print(f"{number + 1} of {wanted.blows} rounds", style="dim", highlight=False)
            for chain in chains:
                chain.cancel()
    oracles = [drill.oracle for drill in drills.values()]
    if violations := [*oracle.violations for oracle in oracles]:
        raise SystemExit(f"{len(violations)} violations: {violations[0]}")
    console.print(f"{sum(oracle.signed for oracle in oracles)} signatures checked, no violation", highlight=False)
    return results


async def _start_drill(
    stack: AsyncExitStack, wanted: argparse.Namespace, release: Release, *, has_relay: bool
) -> Drill:
    """Start a node and three replicas, which run until `stack` is closed."""
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="cmkms-bench-")))
    address = "tcp://127.0.0.1:0" if wanted.transport == "tcp" else f"unix://{directory}/node.sock"
    oracle = Oracle([CHAIN_ID])
    node = await stack.enter_async_context(SimulatedNode(address, CHAIN_ID, witness=oracle))
    signer = (
        RelayedCluster(two_nodes=False, release=release)
        if has_relay
        else DirectCluster(at_leader=True, release=release)
    )
    node.knows(await asyncio.to_thread(signer.start, directory, node.address))
    stack.callback(signer.stop)
    await asyncio.to_thread(signer.cluster.wait_ready, READY_SECONDS)
    return Drill(signer.cluster, node, oracle, random.Random(wanted.seed))


def table(results: Results) -> Table:
    """Return a table with one row per case and release, in milliseconds."""
    out = Table(header_style="bold", box=box.SIMPLE_HEAD, padding=(0, 0, 0, 1))
    out.add_column("fault", no_wrap=True)
    for heading in ("n", "median", "p90", "max", "again", "exit", "goal", "/old"):
        out.add_column(heading, justify="right", no_wrap=True)
    silences = {row: Distribution.of(blow.silence for blow in blows) for row, blows in results.items()}
    earlier = {case: silence for (case, release), silence in silences.items() if release != CHECKOUT}
    for (case, release), blows in results.items():
        silence = silences[case, release]
        out.add_row(
            f"{case.name} {release.commit}",
            str(silence.count),
            f"{silence.p50 * 1e3:.0f}",
            f"{silence.p90 * 1e3:.0f}",
            f"{silence.max * 1e3:.0f}",
            str(sum(blow.asked_again for blow in blows)),
            f"{max(blow.ending for blow in blows) * 1e3:.0f}",
            _verdict(case.goal, silence),
            f"{silence.p50 / earlier[case].p50:.2f}" if earlier and release == CHECKOUT else "",
        )
    return out


def _verdict(goal: Goal | None, silence: Distribution) -> str:
    if goal is None:
        return ""
    return f"{goal} {'met' if silence.p50 <= goal.median and silence.max <= goal.max else 'missed'}"


def as_json(results: Results) -> str:
    """Serialize every result of this checkout as JSON."""
    rows = [
        {
            "case": case.name,
            "silence_ms": blow.silence * 1e3,
            "asked_again": blow.asked_again,
            "ending_ms": blow.ending * 1e3,
        }
        for (case, release), blows in results.items()
        if release == CHECKOUT
        for blow in blows
    ]
    return json.dumps(provenance("failover.json") | {"faults": rows}, indent=2) + "\n"


def arguments(argv: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="Measure how long signing pauses when a replica fails.")
    parser.add_argument("--blows", type=int, default=20, help="faults per case (default: 20)")
    parser.add_argument(
        "--transport", choices=["tcp", "unix"], default="tcp", help=("transport to the node (default: tcp)")
    )
    parser.add_argument(
        "--case", action="append", metavar="TEXT", help=("run only cases whose name contains TEXT; repeatable")
    )
    parser.add_argument("--seed", type=int, default=1, help="random seed for the fault timing (default: 1)")
    parser.add_argument("--against", metavar="COMMIT", help="also measure the clusters of this earlier commit")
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
    with releases_to_compare(wanted.against) as releases:
        results = asyncio.run(run(wanted, releases, console))
    console.print(table(results))
    for note in (
        "Pause at the validator in ms: the longest gap between two signatures after the signal.",
        "again: how often the node had to retry. exit: the replica's longest time to exit, in ms.",
        "goal: median/max. /old: the median relative to the commit in --against.",
    ):
        console.print(note, style="dim", highlight=False)
    if wanted.json:
        wanted.json.write_text(as_json(results))
    return 0


if __name__ == "__main__":
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)  # so that processes and files are cleaned up
    sys.exit(main(sys.argv[1:]))
