"""Benchmark signing latency side by side: a cmkms cluster, a standalone replica and CometBFT's own signer.

Like a node, the benchmark sends one request at a time: a proposal, a prevote and a precommit for each height. The
oracle verifies every signature outside the timed section. README.md explains the figures.
"""

from __future__ import annotations

import argparse
import json
import shutil
import signal
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from rich import box
from rich.console import Console
from rich.progress import track
from rich.table import Table

from benchmarks.signers import (
    CHAIN_ID,
    CHECKOUT,
    REFERENCE,
    Alone,
    Contender,
    PrivValServer,
    Release,
    Three,
    Tmkms,
    UnsettledError,
    wide_console,
)
from demo.pinned import PRIV_VAL_SERVER, NotBuiltError, build, cached
from judge.blocking import BlockingNode
from judge.chain import block_id
from judge.latency import Distribution
from judge.observation import Observation
from judge.oracle import judge
from judge.values import MessageType, Proposal, Time, Vote
from judge.wire import SignProposalRequest, SignVoteRequest, encode_request
from tests.support.process_usage import cpu_seconds, resident_megabytes
from tests.support.releases import command_of

EXTENSION = bytes(32)
WARM_UP_HEIGHTS = 60
ATTEMPTS = 3
"""How often to attempt a run. A leader change during a run invalidates it, so it is repeated."""


@dataclass(frozen=True, slots=True)
class Run:
    """One measurement of one signer on one transport.

    Attributes:
        latency: The latency distribution in milliseconds.
        memory: The resident memory of the largest process, in MB.
        cpu: The CPU time of all processes, in milliseconds per signature.
    """

    latency: Distribution
    per_second: float
    memory: float
    cpu: float


@dataclass(slots=True)
class Line:
    """All runs of one signer on one transport."""

    contender: Contender
    transport: str
    runs: list[Run] = field(default_factory=list[Run])

    def p50(self) -> float:
        """Return the median of the runs' median latencies."""
        return statistics.median(run.latency.p50 for run in self.runs)


def requests(first_height: int, heights: int) -> Iterator[bytes]:
    """Yield the requests of a validator that proposes every block."""
    for height in range(first_height, first_height + heights):
        block, now = block_id(height, 0), Time.now()
        yield encode_request(SignProposalRequest(CHAIN_ID, Proposal(height, 0, block_id=block, time=now)))
        for kind in (MessageType.PREVOTE, MessageType.PRECOMMIT):
            extension = EXTENSION if kind is MessageType.PRECOMMIT else b""
            vote = Vote(kind, height, 0, block, now, bytes(20), extension=extension)
            yield encode_request(SignVoteRequest(CHAIN_ID, vote))


def measure(contender: Contender, transport: str, heights: int, per_second: float) -> Run:
    """Measure one run, retrying if the cluster does not stay in the required state."""
    for attempt in range(1, ATTEMPTS + 1):
        try:
            return _measure(contender, transport, heights, per_second)
        except UnsettledError:
            if attempt == ATTEMPTS:
                raise
    raise AssertionError("unreachable")


def _measure(contender: Contender, transport: str, heights: int, per_second: float) -> Run:
    """Start a signer in a new home, warm it up, measure it and stop it."""
    with tempfile.TemporaryDirectory(prefix="cmkms-bench-") as folder:
        directory = Path(folder)
        address = "tcp://127.0.0.1:0" if transport == "tcp" else f"unix://{directory}/node.sock"
        with BlockingNode(address) as node:
            pub_key = contender.start(directory, node.address)
            try:
                contender.serve(node)
                for message in list(requests(1, WARM_UP_HEIGHTS)):
                    node.ask(message)
                run = _timed(node, contender, pub_key, list(requests(WARM_UP_HEIGHTS + 1, heights)), per_second)
                contender.confirm()
                return run
            finally:
                contender.stop()


def _timed(node: BlockingNode, contender: Contender, pub_key: bytes, asked: list[bytes], per_second: float) -> Run:
    pids = contender.pids
    cpu_before, begun = cpu_seconds(*pids), time.monotonic()
    observations: list[Observation] = []
    for number, message in enumerate(asked):
        if per_second:
            time.sleep(max(0.0, begun + number / per_second - time.monotonic()))
        observations.append(node.observe(message, pub_key))
    took, cpu = time.monotonic() - begun, cpu_seconds(*pids) - cpu_before
    memory = max(map(resident_megabytes, pids))
    verdict = judge(observations, [CHAIN_ID], extensions=contender.extends)
    if verdict.violations or verdict.signed != len(asked):
        first = str(verdict.violations[0]) if verdict.violations else "not every request was signed"
        raise SystemExit(f"{verdict.signed} of {len(asked)} signed, {len(verdict.violations)} violations: {first}")
    latency = Distribution.of((seen.answered_at - seen.asked_at) * 1e3 for seen in observations)
    return Run(latency, len(asked) / took, memory, cpu * 1e3 / len(asked))


def table(lines: list[Line], title: str) -> Table:
    """Return a table with a row per signer and transport: medians across rounds, and p50 relative to baselines."""
    out = Table(title=title, title_justify="left", header_style="bold", box=box.SIMPLE_HEAD, padding=(0, 0, 0, 1))
    out.add_column("signer", no_wrap=True)
    for heading in ("p50", "p90", "p99", "max", "sig/s", "CPU", "RSS", "/go", "/x1", "/x3"):
        out.add_column(heading, justify="right", no_wrap=True)
    for line in lines:
        out.add_row(
            f"{line.contender.name} {line.transport}",
            f"{line.p50():.3f}",
            f"{statistics.median(run.latency.p90 for run in line.runs):.3f}",
            f"{statistics.median(run.latency.p99 for run in line.runs):.3f}",
            f"{max(run.latency.max for run in line.runs):.1f}",
            f"{statistics.median(run.per_second for run in line.runs):.0f}",
            f"{statistics.median(run.cpu for run in line.runs):.2f}",
            f"{max(run.memory for run in line.runs):.0f}",
            _ratio(line, lines, REFERENCE),
            _ratio(line, lines, Alone.name),
            _ratio(line, lines, _whole_key(line.contender)),
        )
    return out


def _whole_key(contender: Contender) -> str:
    """Return the name of the three-replica baseline, which runs the same release as `contender`."""
    return Three(at_the_holder=True, release=contender.release if isinstance(contender, Three) else CHECKOUT).name


def _ratio(line: Line, lines: list[Line], name: str) -> str:
    """Return the ratio of this p50 to another signer's on the same transport, if both were measured."""
    others = (one for one in lines if one.contender.name == name and one.transport == line.transport)
    other = next(others, None)
    return "" if other is None or other is line else f"{line.p50() / other.p50():.2f}"


def reference_signer(named: Path | None, console: Console, *, wanted: bool) -> list[Contender]:
    """Find the reference signer: the given path, a cached build, one on PATH, or a new build if Go is available."""
    found = named or cached(PRIV_VAL_SERVER) or shutil.which(REFERENCE)
    if not wanted:
        return []
    if found is None:
        try:
            console.print(f"building {PRIV_VAL_SERVER} ...")
            found = build(PRIV_VAL_SERVER)
        except NotBuiltError as error:
            console.print(f"measuring without the reference signer: {error}", style="yellow", highlight=False)
            return []
    return [PrivValServer(Path(found))]


def as_json(lines: list[Line]) -> str:
    """Serialize every run as JSON."""
    runs = [
        {
            "signer": line.contender.name,
            "transport": line.transport,
            **{name: getattr(run.latency, name) for name in ("count", "p50", "p90", "p99", "max")},
            "per_second": run.per_second,
            "cpu_ms_per_signature": run.cpu,
            "resident_mb": run.memory,
        }
        for line in lines
        for run in line.runs
    ]
    return json.dumps(runs, indent=2) + "\n"


def arguments(argv: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="Compare the signing latency of cmkms and other signers.")
    parser.add_argument(
        "--heights", type=int, default=500, help=("heights per round, three signatures each (default: 500)")
    )
    parser.add_argument("--rounds", type=int, default=3, help="rounds, run in alternating order (default: 3)")
    parser.add_argument(
        "--paced", type=float, default=0.0, metavar="PER_SECOND", help="signatures per second (default: unlimited)"
    )
    parser.add_argument(
        "--transport", choices=["tcp", "unix"], action="append", help=("measure only this transport; repeatable")
    )
    parser.add_argument(
        "--with-go", type=Path, metavar="FILE", help=f"use this {REFERENCE} instead of building the pinned version"
    )
    parser.add_argument("--without-go", action="store_true", help=f"skip {REFERENCE}")
    parser.add_argument("--tmkms", type=Path, metavar="FILE", help="also measure this tmkms executable")
    parser.add_argument("--against", metavar="COMMIT", help="also measure three replicas of this earlier commit")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write every run to this file")
    return parser.parse_args(argv)


def main(argv: list[str]) -> int:
    """Run the benchmark and return the exit code."""
    wanted = arguments(argv)
    with tempfile.TemporaryDirectory(prefix="cmkms-bench-") as source:
        earlier = [Release(wanted.against, command_of(wanted.against, source))] if wanted.against else []
        compare(wanted, [CHECKOUT, *earlier])
    return 0


def compare(wanted: argparse.Namespace, releases: list[Release]) -> None:
    """Measure the signers in turn and print the results."""
    console = wide_console()
    reference = reference_signer(wanted.with_go, console, wanted=not wanted.without_go)
    clusters = [Three(at_the_holder=True, shares=shares, release=one) for shares in (False, True) for one in releases]
    others = [*reference, *([Tmkms(wanted.tmkms)] if wanted.tmkms else [])]
    contenders: list[Contender] = [*clusters, Three(at_the_holder=False), Alone(), *others]
    lines = [Line(one, transport) for transport in wanted.transport or ["tcp", "unix"] for one in contenders]
    turns = [line for number in range(wanted.rounds) for line in (lines if number % 2 == 0 else reversed(lines))]
    for line in track(turns, "measuring", console=console, transient=True):
        line.runs.append(measure(line.contender, line.transport, wanted.heights, wanted.paced))
    pace = f"{wanted.paced:g} per second" if wanted.paced else "back to back"
    console.print(table(lines, f"{wanted.rounds} rounds of {wanted.heights * 3} signatures, {pace}"))
    for note in (
        "x3: three cmkms replicas, with the node connected to the leader or to a follower. x1: one replica.",
        "x3 shares: like x3 at leader, but with 2-of-3 key shares.",
        "Latency and total CPU in ms per signature, RSS in MB. Medians across rounds, except for max and RSS.",
        f"/go, /x1, /x3: p50 relative to {REFERENCE}, one replica and x3 at leader of the same release.",
    ):
        console.print(note, style="dim", highlight=False)
    if wanted.json:
        wanted.json.write_text(as_json(lines))


if __name__ == "__main__":
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)  # so that processes and files are cleaned up
    sys.exit(main(sys.argv[1:]))
