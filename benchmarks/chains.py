"""Benchmark a three-replica cluster with up to 250 chains: signing, CPU time, memory and failover.

Idle gaps slow down any signer, so the total vote rate is the same for any number of chains. See README.md.
"""

import argparse
import asyncio
import json
import sys
import tempfile
import time
from contextlib import closing
from dataclasses import asdict, astuple, dataclass
from itertools import product
from pathlib import Path
from statistics import median

from rich import box
from rich.table import Table

from benchmarks.chain_cluster import MEMBERS, PAGES, SETTLE_SECONDS, ChainCluster, activate, connected_cluster
from benchmarks.signers import wide_console
from benchmarks.voters import READY_SECONDS, Voter, vote_at_once, vote_during
from judge.latency import Distribution
from judge.signer_process import free_port
from tests.support.process_usage import cpu_seconds, resident_megabytes

HEADINGS = ("chains", "votes/s", "p50 ms", "p99 ms", "CPU ms/vote", "MB", "failover s")


@dataclass(frozen=True, slots=True)
class Result:
    """The measurements for one number of chains. CPU time and memory are per replica."""

    chains: int
    votes: float
    p50: float
    p99: float
    cpu: float
    memory: float
    failover: float
    """Seconds from `kill -9` of the leader until every chain has signed a vote that was requested after it."""


async def measure(chains: int, per_second: float, seconds: float) -> Result:
    """Measure `chains` chains that together request `per_second` votes per second."""
    async with connected_cluster(chains) as (cluster, voters):
        await activate(cluster, voters)
        await vote_during(asyncio.sleep(SETTLE_SECONDS), voters, per_second)

        cpu_before = cpu_seconds(*cluster.pids)
        _, waits = await vote_during(asyncio.sleep(seconds), voters, per_second)
        cpu_per_replica = (cpu_seconds(*cluster.pids) - cpu_before) / len(MEMBERS)
        for member, path in product(MEMBERS, PAGES):
            await asyncio.to_thread(cluster.get, member, path)
        memory = median(map(resident_megabytes, cluster.pids))

        leader = await asyncio.to_thread(cluster.leader)
        failover = await _fail_over(cluster, leader, voters)
    latency = Distribution.of(wait * 1000 for wait in waits)
    return Result(
        chains=chains,
        votes=len(waits) / seconds,
        p50=latency.p50,
        p99=latency.p99,
        cpu=cpu_per_replica / len(waits) * 1000,
        memory=memory,
        failover=failover,
    )


async def _fail_over(cluster: ChainCluster, leader: str, voters: list[Voter]) -> float:
    """Kill the leader, and return the seconds until every chain has signed again."""
    killed_at = time.monotonic()
    cluster.kill(leader)
    await vote_at_once(voters)
    return time.monotonic() - killed_at


async def _seconds_until_dialled(address: str, delay: float) -> float:
    """Start listening after `delay`, like a starting node, and time the first connection."""
    await asyncio.sleep(delay)
    dialled = asyncio.Event()

    def accept(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        dialled.set()
        writer.close()

    scheme, _, place = address.partition("://")
    host, _, port = place.rpartition(":")
    listen = asyncio.start_unix_server(accept, place) if scheme == "unix" else asyncio.start_server(accept, host, port)
    async with await listen:
        begun = time.monotonic()
        await asyncio.wait_for(dialled.wait(), READY_SECONDS)
        return time.monotonic() - begun


async def measure_unreachable(chains: int, scheme: str, seconds: float) -> str:
    """Measure a cluster whose nodes are all down, and then how quickly it connects to each node that starts."""
    with tempfile.TemporaryDirectory(prefix="cmkms-chains-") as folder:
        addresses = {
            f"chain-{number}": f"unix://{folder}/{number}" if scheme == "unix" else f"tcp://127.0.0.1:{free_port()}"
            for number in range(chains)
        }
        with closing(ChainCluster(Path(folder) / "homes", addresses)) as cluster:
            cluster.start(*MEMBERS)
            cluster.wait_until_connected()
            activation = cluster.activate()
            await asyncio.sleep(SETTLE_SECONDS)
            before = cpu_seconds(*cluster.pids)
            await asyncio.sleep(seconds)
            share = (cpu_seconds(*cluster.pids) - before) / len(MEMBERS) / seconds
            starts = (_seconds_until_dialled(one, 0.037 * number) for number, one in enumerate(addresses.values()))
            waits = await asyncio.gather(*starts)
    return (
        f"{chains} chains, {scheme}: activated in {activation:.1f} s; {share:.1%} of a core per replica; time to "
        f"connect to a starting node: {median(waits) * 1000:.0f} ms median, {max(waits) * 1000:.0f} ms maximum"
    )


def main() -> None:
    """Run the benchmark and print a table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--chains", type=int, nargs="*", default=[1, 10, 100, 250])
    parser.add_argument("--votes", type=float, default=98.0, help="total votes per second across all chains")
    parser.add_argument("--seconds", type=float, default=20.0)
    parser.add_argument("--json", type=Path)
    parser.add_argument("--unreachable", choices=("tcp", "unix"), help="measure with every node down instead")
    given = parser.parse_args()
    if given.unreachable:
        for chains in given.chains:
            print(asyncio.run(measure_unreachable(chains, given.unreachable, given.seconds)))
        return
    results = [asyncio.run(measure(chains, given.votes, given.seconds)) for chains in given.chains]
    out = Table(title="One cluster, many chains", title_justify="left", box=box.SIMPLE_HEAD, padding=(0, 0, 0, 1))
    for heading in HEADINGS:
        out.add_column(heading, justify="right", no_wrap=True)
    _, *first_values = astuple(results[0])
    for chains, *values in map(astuple, results):
        pairs = zip(values, first_values, strict=True)
        out.add_row(str(chains), *(f"{value:.2f} ({value / first:.1f})" for value, first in pairs))
    out.caption = "In parentheses: relative to the first row."
    wide_console().print(out)
    if given.json is not None:
        given.json.write_text(json.dumps([*map(asdict, results)], indent=2) + "\n")


if __name__ == "__main__":
    sys.exit(main())
