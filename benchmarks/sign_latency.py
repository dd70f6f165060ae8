"""Benchmark signing latency side by side: cmkms with and without the relay, a standalone replica and other signers.

Like a node, the benchmark sends one request at a time: a proposal, a prevote and a precommit for each height. The
oracle verifies every signature outside the timed section. All signers run throughout and take short turns, so that a
change in the machine's speed affects them equally. README.md explains the figures.
"""

import argparse
import json
import random
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from operator import attrgetter
from pathlib import Path

from rich import box
from rich.console import Console
from rich.table import Table

from benchmarks.signers import (
    CHAIN_ID,
    CHECKOUT,
    REFERENCE,
    Contender,
    DirectCluster,
    PrivValServer,
    RelayedCluster,
    Release,
    Standalone,
    Tmkms,
    UnsettledError,
    releases_to_compare,
    wide_console,
)
from demo.pinned import PRIV_VAL_SERVER, NotBuiltError, build, cached
from judge.blocking import BlockingNode
from judge.chain import block_id
from judge.latency import Distribution
from judge.observation import Observation
from judge.oracle import judge
from judge.values import MessageType, Proposal, Time, Vote
from judge.wire import PingRequest, SignProposalRequest, SignVoteRequest, decode_request, encode_request
from tests.support.process_usage import cpu_seconds, resident_megabytes
from tests.support.provenance import provenance

EXTENSION = bytes(32)
WARM_UP_HEIGHTS = 60
PING_SECONDS = 1.0
ATTEMPTS = 3
"""How often to attempt a run. A leader change during a run invalidates it, so it is repeated."""

Step = dict[BlockingNode, bytes]
"""Each node's request for one height, round and step."""


@dataclass(slots=True)
class Measurement:
    """One signer on one transport, its nodes, and the totals of its turns."""

    contender: Contender
    transport: str
    nodes: list[BlockingNode]
    pub_key: bytes
    observations: list[Observation] = field(default_factory=list[Observation])
    """Every exchange of every node."""
    waits: list[float] = field(default_factory=list[float])
    """For each signature, the seconds from the first node's request until the last node has its reply."""
    seconds: float = 0.0
    cpu_seconds: float = 0.0
    memory: float = 0.0
    """The size of the signer's largest process, in MB."""

    @property
    def latency(self) -> Distribution:
        """The latency distribution in milliseconds."""
        return Distribution.of(seconds * 1e3 for seconds in self.waits)

    @property
    def per_second(self) -> float:
        return len(self.waits) / self.seconds

    @property
    def cpu(self) -> float:
        """The CPU time of all processes, in milliseconds per signature."""
        return self.cpu_seconds * 1e3 / len(self.waits)

    def take_turn(self, first_height: int, heights: int, per_second: float) -> None:
        """Time the signatures of consecutive heights, back to back if `per_second` is zero."""
        steps = _requests_by_step(self.nodes, first_height, heights)
        pids = self.contender.pids
        cpu_before = cpu_seconds(*pids)
        started_at = time.monotonic()
        for number, step in enumerate(steps):
            if per_second:
                time.sleep(max(0.0, started_at + number / per_second - time.monotonic()))
            self.waits.append(self.time_step(step))
        self.seconds += time.monotonic() - started_at
        self.cpu_seconds += cpu_seconds(*pids) - cpu_before
        self.memory = max(map(resident_megabytes, pids))

    def time_step(self, step: Step) -> float:
        """Request one signature, keep the exchanges for `verify`, and return the seconds until every node has it."""
        exchanges = _request_together(step, self.pub_key)
        self.observations += exchanges
        return exchanges[-1].answered_at - exchanges[0].asked_at

    def verify(self) -> None:
        """Exit unless every request got a valid signature."""
        verdict = judge(self.observations, [CHAIN_ID], extensions=self.contender.signs_extensions)
        requested = len(self.observations)
        if verdict.violations or verdict.signed != requested:
            first = str(verdict.violations[0]) if verdict.violations else "not every request was signed"
            raise SystemExit(f"{verdict.signed} of {requested} signed, {len(verdict.violations)} violations: {first}")


def requests(first_height: int, heights: int) -> Iterator[bytes]:
    """Yield the requests of a validator that proposes every block."""
    for height in range(first_height, first_height + heights):
        block = block_id(height, 0)
        now = Time.now()
        yield encode_request(SignProposalRequest(CHAIN_ID, Proposal(height, 0, block_id=block, time=now)))
        for kind in (MessageType.PREVOTE, MessageType.PRECOMMIT):
            extension = EXTENSION if kind is MessageType.PRECOMMIT else b""
            vote = Vote(kind, height, 0, block, now, bytes(20), extension=extension)
            yield encode_request(SignVoteRequest(CHAIN_ID, vote))


def _requests_by_step(nodes: list[BlockingNode], first_height: int, heights: int) -> list[Step]:
    """Return what the nodes request at each step. As with real nodes, their votes differ in the timestamp.

    Only the first node proposes, because cmkms would refuse a second node's proposal.
    """
    first, *others = nodes
    steps = [{first: message} for message in requests(first_height, heights)]
    for node in others:
        for step, message in zip(steps, requests(first_height, heights), strict=True):
            if isinstance(decode_request(message), SignVoteRequest):
                step[node] = message
    return steps


def _request_together(step: Step, pub_key: bytes) -> list[Observation]:
    """Send every node's request before reading any reply, and return the exchanges in the order they were sent."""
    sent_at = {node: node.send(message) for node, message in step.items()}
    return [node.observe_reply(message, sent_at[node], pub_key) for node, message in step.items()]


def measure(contenders: list[Contender], transport: str, options: argparse.Namespace) -> list[Measurement]:
    """Measure the signers on one transport, retrying if a cluster does not stay in the required state."""
    for _ in range(ATTEMPTS - 1):
        with suppress(UnsettledError):
            return _measure(contenders, transport, options)
    return _measure(contenders, transport, options)


def _measure(contenders: list[Contender], transport: str, options: argparse.Namespace) -> list[Measurement]:
    measurements: list[Measurement] = []
    with ExitStack() as stack:
        for contender in contenders:
            with ThreadPoolExecutor(1) as pool:
                starting = pool.submit(start, contender, transport, stack)
                while wait([starting], PING_SECONDS).not_done:
                    _ping(measurements)
            measurements.append(starting.result())
        for number in range(options.rounds):
            for measurement in random.sample(measurements, k=len(measurements)):  # No position has an advantage.
                first_height = WARM_UP_HEIGHTS + 1 + number * options.heights
                measurement.take_turn(first_height, options.heights, options.paced)
                _ping(measurements)
        for contender in contenders:
            contender.confirm()
    for measurement in measurements:
        measurement.verify()
    return measurements


def start(contender: Contender, transport: str, stack: ExitStack) -> Measurement:
    """Start a signer in a new home and warm it up. It runs until `stack` is closed."""
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="cmkms-bench-")))
    address = "tcp://127.0.0.1:0" if transport == "tcp" else f"unix://{directory}/node.sock"
    node = stack.enter_context(BlockingNode(address))
    pub_key = contender.start(directory, node.address)
    stack.callback(contender.stop)
    contender.serve(node)
    nodes = [node, contender.second_node] if contender.second_node else [node]
    for step in _requests_by_step(nodes, 1, WARM_UP_HEIGHTS):
        _request_together(step, pub_key)
    return Measurement(contender, transport, nodes, pub_key)


def _ping(measurements: list[Measurement]) -> None:
    """Keep the waiting signers from closing their connections."""
    for measurement in measurements:
        for node in measurement.nodes:
            node.request(encode_request(PingRequest()))


def table(measurements: list[Measurement], title: str, earlier_commit: str) -> Table:
    """Return a table with a row per signer and transport, including its p50 relative to baselines."""
    out = Table(title=title, title_justify="left", header_style="bold", box=box.SIMPLE_HEAD, padding=(0, 0, 0, 1))
    out.add_column("signer", no_wrap=True)
    for heading in ("p50", "p90", "p99", "max", "sig/s", "CPU", "RSS", "/go", "/x1", "/x3", "/old", "CPU/old"):
        out.add_column(heading, justify="right", no_wrap=True)
    for measurement in measurements:
        latency = measurement.latency
        earlier_name = f"{measurement.contender.name} {earlier_commit}"
        out.add_row(
            f"{measurement.contender.name} {measurement.transport}",
            *(f"{value:.3f}" for value in (latency.p50, latency.p90, latency.p99)),
            f"{latency.max:.1f}",
            f"{measurement.per_second:.0f}",
            f"{measurement.cpu:.2f}",
            f"{measurement.memory:.0f}",
            _ratio(measurement, measurements, REFERENCE),
            _ratio(measurement, measurements, Standalone.name),
            _ratio(measurement, measurements, _baseline_name(measurement.contender)),
            _ratio(measurement, measurements, earlier_name),
            _ratio(measurement, measurements, earlier_name, "cpu"),
        )
    return out


def _baseline_name(contender: Contender) -> str:
    """Return the name of the three-replica baseline, which runs the same release as `contender`."""
    release = contender.release if isinstance(contender, DirectCluster | RelayedCluster) else CHECKOUT
    return DirectCluster(at_leader=True, release=release).name


def _ratio(measurement: Measurement, measurements: list[Measurement], name: str, figure: str = "latency.p50") -> str:
    """Return the ratio of a figure to another signer's on the same transport, if both were measured."""
    figure_of = attrgetter(figure)
    for other in measurements:
        if other is not measurement and other.contender.name == name and other.transport == measurement.transport:
            return f"{figure_of(measurement) / figure_of(other):.2f}"
    return ""


def reference_signer(path: Path | None, console: Console) -> list[Contender]:
    """Find the reference signer: the given path, a cached build, one on PATH, or a new build if Go is available."""
    found = path or cached(PRIV_VAL_SERVER) or shutil.which(REFERENCE)
    if found is None:
        try:
            console.print(f"building {PRIV_VAL_SERVER} ...")
            found = build(PRIV_VAL_SERVER)
        except NotBuiltError as error:
            console.print(f"measuring without the reference signer: {error}", style="yellow", highlight=False)
            return []
    return [PrivValServer(Path(found))]


def as_json(measurements: list[Measurement]) -> str:
    """Serialize the results as JSON."""
    runs = [
        {
            "signer": measurement.contender.name,
            "transport": measurement.transport,
            **{name: getattr(measurement.latency, name) for name in ("count", "p50", "p90", "p99", "max")},
            "per_second": measurement.per_second,
            "cpu_ms_per_signature": measurement.cpu,
            "resident_mb": measurement.memory,
        }
        for measurement in measurements
    ]
    return json.dumps(provenance("latency.json") | {"signers": runs}, indent=2) + "\n"


def parse_arguments(argv: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="Compare the signing latency of cmkms and other signers.")
    parser.add_argument("--heights", type=int, default=20, help="heights per turn, three signatures each (default: 20)")
    parser.add_argument("--rounds", type=int, default=50, help="turns per signer, in random order (default: 50)")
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
    parser.add_argument("--against", metavar="COMMIT", help="also measure the clusters of this earlier commit")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the results to this file")
    return parser.parse_args(argv)


def main(argv: list[str]) -> int:
    """Run the benchmark and return the exit code."""
    options = parse_arguments(argv)
    with releases_to_compare(options.against) as releases:
        compare(options, releases)
    return 0


def compare(options: argparse.Namespace, releases: list[Release]) -> None:
    """Measure the signers in turn and print the results."""
    console = wide_console()
    reference = [] if options.without_go else reference_signer(options.with_go, console)
    contenders: list[Contender] = []
    for two_nodes in (False, True):
        contenders += [RelayedCluster(two_nodes=two_nodes, release=release) for release in releases]
    for shares in (False, True):
        contenders += [DirectCluster(at_leader=True, shares=shares, release=release) for release in releases]
    contenders += [DirectCluster(at_leader=False), Standalone(), *reference]
    if options.tmkms:
        contenders.append(Tmkms(options.tmkms))
    measurements: list[Measurement] = []
    with console.status("measuring", refresh_per_second=1):
        for transport in options.transport or ["tcp", "unix"]:
            measurements += measure(contenders, transport, options)
    pace = f"{options.paced:g} per second" if options.paced else "back to back"
    title = f"{options.rounds} rounds of {options.heights * 3} signatures, {pace}"
    console.print(table(measurements, title, options.against or ""))
    for note in (
        "x3: three cmkms replicas, with the node connected to the leader or to a follower. x1: one replica.",
        "x3 shares: like x3 at leader, but with 2-of-3 key shares.",
        "x3 relay: three replicas behind a relay. x3 two relays: two nodes, timed until both have the signature.",
        "Latency and total CPU in ms per signature, RSS in MB.",
        f"/go, /x1, /x3: p50 relative to {REFERENCE}, one replica and x3 at leader of the same release.",
        "/old, CPU/old: p50 and CPU time relative to the same setup on the commit in --against.",
    ):
        console.print(note, style="dim", highlight=False)
    if options.json:
        options.json.write_text(as_json(measurements))


if __name__ == "__main__":
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)  # so that processes and files are cleaned up
    sys.exit(main(sys.argv[1:]))
