"""Benchmark a three-replica cluster with up to 250 chains: activation, signing, failover and a membership change.

Idle gaps slow down any signer, so the total vote rate is the same for any number of chains. See README.md.
"""

import argparse
import asyncio
import json
import sys
import tempfile
import time
from collections.abc import Iterable
from contextlib import AsyncExitStack, closing
from dataclasses import asdict, astuple, dataclass
from itertools import count
from pathlib import Path
from statistics import median

from rich import box
from rich.table import Table

from benchmarks.chain_cluster import MEMBERS, ChainCluster
from benchmarks.signers import wide_console
from judge.chain import block_id
from judge.latency import Distribution
from judge.node import SimulatedNode
from judge.oracle import Oracle
from judge.signer_process import free_port
from judge.values import MessageType, Time, Vote
from tests.support.process_usage import cpu_seconds, resident_megabytes

READY_SECONDS = 180.0
SETTLE_SECONDS = 4.0
"""Time for a replica to load its HTTP server, and for leadership to move to the replica that serves the nodes."""
MAX_STAGGER_SECONDS = 0.05
"""The longest pause between the first votes of two nodes, which keeps a run with few chains short."""
VOTES_DURING_CHANGE = 20.0
"""The total vote rate during the membership change. The full rate would leave too little of two shared cores for it."""
HEADINGS = (
    "chains",
    "activate s",
    "votes/s",
    "p50 ms",
    "p99 ms",
    "CPU ms/vote",
    "MB",
    "failover s",
    "replace s",
    "wait s",
)


@dataclass(frozen=True, slots=True)
class Result:
    """The measurements for one number of chains. CPU time and memory are per replica.

    Attributes:
        activation: Seconds that `cmkms cluster activate` takes.
        failover: Seconds from `kill -9` of the leader until every chain has signed a vote that was requested after it.
        replacement: Seconds that `cmkms cluster add` takes to replace the killed replica.
        longest_wait: The longest that any vote waits during the replacement, in seconds.
    """

    chains: int
    activation: float
    votes: float
    p50: float
    p99: float
    cpu: float
    memory: float
    failover: float
    replacement: float
    longest_wait: float


class Voter:
    """A simulated node that requests consecutive prevotes and precommits."""

    def __init__(self, node: SimulatedNode) -> None:
        self._node = node
        self._steps = count(2)

    async def vote(self) -> float:
        """Request the next vote, and return the seconds until it was signed."""
        height, is_precommit = divmod(next(self._steps), 2)
        kind = MessageType.PRECOMMIT if is_precommit else MessageType.PREVOTE
        answer = await self._node.sign_vote(Vote(kind, height, 0, block_id(height, 0), Time.now(), bytes(20)))
        return answer.waited


async def vote_at_once(voters: Iterable[Voter]) -> None:
    async with asyncio.timeout(READY_SECONDS):
        await asyncio.gather(*(voter.vote() for voter in voters))


async def vote_until(done: asyncio.Future[object], voters: list[Voter], per_second: float) -> list[float]:
    """Have the voters take turns until `done` completes, and return how long each vote waited."""
    waits: list[float] = []
    interval = len(voters) / per_second

    async def keep_voting(voter: Voter, delay: float) -> None:
        while not (await asyncio.wait([done], timeout=delay))[0]:
            waits.append(waited := await voter.vote())
            delay = max(0.0, interval - waited)

    await asyncio.gather(done, *(keep_voting(voter, turn / per_second) for turn, voter in enumerate(voters)))
    return waits


async def measure(chains: int, per_second: float, seconds: float) -> Result:
    """Measure `chains` chains that together request `per_second` votes per second."""
    oracle = Oracle(None, extensions=False)
    async with AsyncExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="cmkms-chains-")))
        nodes = [SimulatedNode("tcp://127.0.0.1:0", f"chain-{number}", witness=oracle) for number in range(chains)]
        for node in nodes:
            await stack.enter_async_context(node)
        cluster = stack.enter_context(closing(ChainCluster(directory, {node.chain_id: node.address for node in nodes})))
        cluster.start(*MEMBERS)
        await asyncio.gather(*(node.pub_key() for node in nodes))
        await asyncio.to_thread(cluster.wait_until_connected)

        voters = [Voter(node) for node in nodes]
        activation = await _activate(cluster, voters, nodes[0].timings.read_write)
        await _vote_for(SETTLE_SECONDS, voters, per_second)

        cpu_before = cpu_seconds(*cluster.pids)
        waits = await _vote_for(seconds, voters, per_second)
        cpu_per_replica = (cpu_seconds(*cluster.pids) - cpu_before) / len(MEMBERS)
        memory = median(map(resident_megabytes, cluster.pids))

        leader = await asyncio.to_thread(cluster.leader)
        failover = await _fail_over(cluster, leader, voters)
        replacement, longest_wait = await _replace(cluster, leader, voters)
    if oracle.violations or oracle.refused:
        raise SystemExit(f"{len(oracle.violations)} violations, {oracle.refused} requests refused")
    latency = Distribution.of(wait * 1000 for wait in waits)
    return Result(
        chains=chains,
        activation=activation,
        votes=len(waits) / seconds,
        p50=latency.p50,
        p99=latency.p99,
        cpu=cpu_per_replica / len(waits) * 1000,
        memory=memory,
        failover=failover,
        replacement=replacement,
        longest_wait=longest_wait,
    )


async def _activate(cluster: ChainCluster, voters: list[Voter], node_timeout: float) -> float:
    """Activate the cluster while every node waits for its first vote, and return the seconds that the command took."""
    # Stagger the votes, because independent nodes do not all time out and reconnect at the same instant.
    stagger = min(node_timeout / len(voters), MAX_STAGGER_SECONDS)
    first_votes = []
    for voter in voters:
        first_votes.append(asyncio.create_task(voter.vote()))
        await asyncio.sleep(stagger)
    seconds, *_ = await asyncio.gather(asyncio.to_thread(cluster.activate), *first_votes)
    return seconds


async def _vote_for(seconds: float, voters: list[Voter], per_second: float) -> list[float]:
    timer = asyncio.create_task(asyncio.sleep(seconds))
    return await vote_until(timer, voters, per_second)


async def _fail_over(cluster: ChainCluster, leader: str, voters: list[Voter]) -> float:
    """Kill the leader, and return the seconds until every chain has signed again."""
    killed_at = time.monotonic()
    cluster.kill(leader)
    await vote_at_once(voters)
    return time.monotonic() - killed_at


async def _replace(cluster: ChainCluster, member: str, voters: list[Voter]) -> tuple[float, float]:
    """Replace a replica while the nodes vote, and return the seconds that took and the longest wait for a vote."""
    replacing = asyncio.create_task(asyncio.to_thread(cluster.replace, member))
    waits = await vote_until(replacing, voters, VOTES_DURING_CHANGE)
    await vote_at_once(voters)
    return replacing.result(), max(waits)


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
    for chains, *values in map(astuple, results):
        out.add_row(str(chains), *(f"{value:.2f}" for value in values))
    wide_console().print(out)
    if given.json is not None:
        given.json.write_text(json.dumps([*map(asdict, results)], indent=2) + "\n")


if __name__ == "__main__":
    sys.exit(main())
