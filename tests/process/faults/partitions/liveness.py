"""Measure how long a sole validator goes without signatures during each kind of fault.

Usage: `python -m tests.process.faults.partitions.liveness`. One node with realistic timeouts uses three replicas on
separate hosts. `--show` also prints the replicas' logs and status. The results are in docs/design/proof/README.md.
"""

import argparse
import asyncio
import json
import sys
import time
from contextlib import aclosing, asynccontextmanager
from dataclasses import asdict, dataclass, field
from itertools import groupby, pairwise
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from judge.chain import ChainPlan, run_chain
from tests.support.network.fault_controls import FaultControls
from tests.support.network.liveness_cases import CASES, Case
from tests.support.network.namespaces import again_inside, is_inside
from tests.support.network.stage import READY_SECONDS, Stage, open_stage
from tests.support.provenance import provenance

_BLOCK_SECONDS = 0.06
"""Minimum duration of a height with three signatures, and therefore the resolution of the measurement."""
_RUN_UP_SECONDS = (0.5, 1.0)
_AT_ONCE_SECONDS = (0.0, 0.1)
"""Delay before a fault in all other cases. It is short because leadership follows the node within 0.5 s."""
_PATIENCE_SECONDS = 60.0
_SETTLED_SECONDS = 0.5
"""How long to keep measuring after the repair, to capture any downtime that the repair itself causes."""
_POLL_SECONDS = 0.02
_WORTH_READING = {"warning", "error", "critical"}


@dataclass(frozen=True, slots=True)
class Downtime:
    """The longest signing gaps during one fault and after its repair, in seconds."""

    silence: float
    afterwards: float


@dataclass(slots=True)
class Drill:
    """A cluster, a node that requests signatures continuously, and the time of each reply."""

    stage: Stage
    dials: dict[str, FaultControls]
    moments: list[float] = field(default_factory=list)
    height: int = 0
    _asking: asyncio.Task[None] | None = None

    def begin(self):
        """Start the chain at the next height."""
        self._asking = asyncio.create_task(self._ask_on_and_on(ChainPlan(self.height + 1, None, _BLOCK_SECONDS)))

    async def end(self):
        """Stop the chain. Raise `ChainHaltedError` if it had already halted, since a real one would not recover."""
        asking = self._asking
        self._asking = None
        if asking is None:
            return
        if asking.done():
            asking.result()
        asking.cancel()
        await asyncio.gather(asking, return_exceptions=True)

    async def _ask_on_and_on(self, plan):
        async with aclosing(run_chain(self.stage.node, plan)) as chain:
            async for step in chain:
                self.moments.append(step.answered_at)
                self.height = step.hrs.height

    async def arrange(self, *, leader, at_node):
        """Reconnect the node until the topology fits the case, and return the replica to inject the fault into."""
        for _ in range(100):
            leading = await asyncio.to_thread(self.stage.cluster.leader)
            serving = await asyncio.to_thread(self.stage.cluster.connected_to, self.stage.node.address)
            if leading and serving:
                if leader and (leading == serving) is at_node:
                    return leading
                if not leader and leading != serving:
                    return serving if at_node else self.stage.cluster.others(leading, serving)[0]
                await self.stage.node.endpoint.hang_up()
            await asyncio.sleep(0.1)
        raise SystemExit(f"did not come about\n{self.stage.cluster.logs()}")

    async def strike(self, case, shown):
        """Inject a fault, repair it after the case's duration, and return the measured gaps."""
        victim = await self.arrange(leader=case.leader, at_node=case.at_node)
        run_up = _RUN_UP_SECONDS if case.leader and case.at_node else _AT_ONCE_SECONDS
        await asyncio.sleep(self.stage.rng.uniform(*run_up))
        logs = {member: len(_log(self.stage, member)) for member in self.stage.cluster.members}
        begun = time.monotonic()
        await case.harm(self, victim)
        await asyncio.sleep(max(0.0, begun + case.seconds - time.monotonic()))
        if shown is not None:
            shown += await asyncio.to_thread(self._said, victim, logs)
        undone = time.monotonic()
        await case.undo(self, victim)
        await self._until(lambda: self.moments[-1] > undone)
        await asyncio.sleep(_SETTLED_SECONDS)
        blow = Downtime(self._longest(begun, undone), self._longest(undone, time.monotonic()))
        if not case.final:
            await asyncio.to_thread(self.stage.cluster.wait_ready, READY_SECONDS)
        return blow

    def _longest(self, begun, ended):
        """Return the longest signing gap that overlaps the interval, counted from `begun` at the earliest."""
        moments = [*self.moments, time.monotonic()]
        spans = [(max(begun, one), other) for one, other in pairwise(moments) if other > begun and one < ended]
        return max((other - one for one, other in spans), default=0.0)

    async def _until(self, holds):
        async with asyncio.timeout(_PATIENCE_SECONDS):
            while not holds():  # noqa: ASYNC110 - polls the chain's task
                await asyncio.sleep(_POLL_SECONDS)

    def _said(self, victim, logs):
        """Return each replica's notable log lines after the offsets in `logs`, and its current status."""
        said = []
        for member in self.stage.cluster.members:
            name = f"{member}{' (struck)' if member == victim else ''}"
            lines = _log(self.stage, member)[logs[member] :]
            for line in lines:
                event = json.loads(line)
                if event["level"] in _WORTH_READING or "lease" in event["event"]:
                    said.append(f"{name}: {line}")
            status = self.stage.cluster.replica(member).status()
            if status is None:
                said.append(f"{name}: no status")
            else:
                links = [f"{peer.id} {peer.connected} {peer.detail}" for peer in status.peers]
                waits = status.waiting_for
                said.append(f"{name}: can sign: {status.can_sign}, leader {status.leader}, waits: {waits}; {links}")
        return said


def _log(stage, member):
    file = stage.cluster.replica(member).log_file
    return file.read_text(errors="replace").splitlines() if file.exists() else []


@asynccontextmanager
async def open_drill(directory, seed, disk_bytes=0):
    """Start a cluster with controllable disks and clocks, and run a chain on it. See `Case` for `disk_bytes`."""
    dials = {f"node-{number}": FaultControls(directory / f"dials-{number}") for number in range(3)}
    programs = {
        member: (sys.executable, "-m", "tests.support.network.fault_controls", f"{directory}/dials-{number}")
        for number, member in enumerate(dials)
    }
    async with open_stage(directory, seed, programs, disk_bytes) as stage:
        drill = Drill(stage, dials)
        drill.begin()
        yield drill
        await drill.end()


@dataclass(slots=True)
class CaseResults:
    """The results of one case and, optionally, what the replicas reported during its first fault."""

    case: Case
    shown: list[str] | None
    blows: list[Downtime] = field(default_factory=list)

    async def by(self, drill, times):
        """Repeat the fault until there are `times` results, or inject it once if it destroys the cluster."""
        while len(self.blows) < times:
            self.blows.append(await drill.strike(self.case, None if self.blows else self.shown))
            if self.case.final:
                return

    def __str__(self):
        silences = [blow.silence for blow in self.blows]
        after = [blow.afterwards for blow in self.blows]
        line = (
            f"{self.case.name:34} n {len(self.blows)}  silence {median(silences):6.2f} / {max(silences):6.2f} s"
            f"  afterwards {median(after):6.2f} / {max(after):6.2f} s"
        )
        return "\n    ".join((line, *(self.shown or ())))


async def measure(cases, times, seed, done):
    """Measure cases with the same disk size on one cluster, recreating it after each destructive fault."""
    while True:
        with TemporaryDirectory(prefix="cmkms-hosts-") as directory:
            async with open_drill(Path(directory), seed, cases[0].case.disk_bytes) as drill:
                for case in cases:
                    await case.by(drill, times)
                    if len(case.blows) == times:
                        done(case)
        if len(cases[-1].blows) == times:
            return
        seed += 1


def main(argv):
    """Run the measurements, print them and return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m tests.process.faults.partitions.liveness", description=__doc__)
    parser.add_argument("--case", action="append", choices=[case.name for case in CASES], help="only this; repeat")
    parser.add_argument("--times", type=int, default=5, help="how often each case is struck (5)")
    parser.add_argument("--seed", type=int, default=0, help="draws the moments of the blows (0)")
    parser.add_argument("--show", action="store_true", help="what the replicas say at the first blow")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write every blow to this file as well")
    wanted = parser.parse_args(argv)
    if not is_inside():
        return again_inside("tests.process.faults.partitions.liveness", argv)
    results = {}

    def done(result):
        print(result, flush=True)  # noqa: T201 - command-line output
        results[result.case.name] = [asdict(blow) for blow in result.blows]
        if wanted.json:
            report = {**provenance("liveness.json"), "cases": results}
            wanted.json.write_text(json.dumps(report, indent=2) + "\n")

    measured = [
        CaseResults(case, [] if wanted.show else None) for case in CASES if not wanted.case or case.name in wanted.case
    ]
    for _, group in groupby(
        measured, lambda result: result.case.name if result.case.final or result.case.disk_bytes else ""
    ):
        asyncio.run(measure(list(group), wanted.times, wanted.seed, done))
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
