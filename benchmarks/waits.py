"""Benchmark what users wait for apart from signatures, and how long a vote waits meanwhile. See README.md."""

import argparse
import asyncio
import json
import random
import subprocess
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Iterator
from functools import partial
from itertools import product
from pathlib import Path
from statistics import median
from typing import NamedTuple

from benchmarks.chain_cluster import (
    MEMBERS,
    PAGES,
    SETTLE_SECONDS,
    ChainCluster,
    activate,
    connected_cluster,
)
from benchmarks.signers import Release, releases_to_compare
from benchmarks.voters import Voter, vote_at_once, vote_during
from cmkms.config.home import Home
from cmkms.monitoring.http.app import REST_RATIO
from cmkms.monitoring.times import rfc3339
from demo.secrets import Operators
from judge.signer_process import CMKMS

REPEATS = 3
"""How often a short step runs. Its median is reported."""
IDLE_SECONDS = 0.3
"""The length of a run without a report, which shows how long votes wait anyway."""
PROBES_PER_SECOND = 100.0
"""The vote rate of the chain that detects delays. No stall of more than 10 ms fits between two of its votes."""
BACKGROUND_VOTES = 20.0
"""The total vote rate of the other chains. A higher rate would leave too little of two shared cores."""
HISTORY_ENTRIES = (1000, 100_000)
SECRET_BYTES = (1000, 10_000)


class Wait(NamedTuple):
    """How long a step took, and the longest that a vote waited meanwhile, if there were any votes. Both in seconds."""

    step: str
    seconds: float
    longest_vote: float | None = None


async def cluster_waits(chains: int, release: Release) -> AsyncIterator[Wait]:
    """Take a cluster with `chains` chains from its activation to the replacement and removal of a replica."""
    async with connected_cluster(chains, release) as (cluster, voters):
        yield Wait("cluster activate", await activate(cluster, voters))
        await vote_during(asyncio.sleep(SETTLE_SECONDS), voters, BACKGROUND_VOTES)

        # Every vote passes through the leader, so that is where a report could delay one.
        leader = await asyncio.to_thread(cluster.leader)
        probe, *others = voters
        reported = asyncio.Event()
        background = asyncio.create_task(vote_during(reported.wait(), others, BACKGROUND_VOTES))
        async for report in _reports(cluster, leader, probe):
            yield report
        reported.set()
        await background

        cluster.close()
        yield await _start(cluster, voters)
        await vote_during(asyncio.sleep(SETTLE_SECONDS), voters, BACKGROUND_VOTES)

        changes = {
            "cluster add": lambda: cluster.add(cluster.start_replacement(leader)),
            "cluster renew-guard": partial(cluster.renew_guards, leader),
            "cluster remove": partial(cluster.remove, leader),
        }
        for step, change in changes.items():
            cluster.kill(leader)
            await vote_at_once(voters)
            seconds, votes = await vote_during(asyncio.to_thread(change), voters, BACKGROUND_VOTES)
            await vote_at_once(voters)
            yield Wait(step, seconds, max(votes))


async def history_waits(entries: int) -> AsyncIterator[Wait]:
    """Start a cluster whose replicas each have a history of `entries` entries, and read one of them."""
    async with connected_cluster(1) as (cluster, voters):
        await activate(cluster, voters)
        cluster.close()
        history = "".join(_history_lines(entries))
        for member in MEMBERS:
            Home(cluster.home(member)).history_file.write_text(history)
        yield Wait("history", await asyncio.to_thread(_median_of, partial(cluster.run, MEMBERS[0], "history")))

        started = await _start(cluster, voters)
        _, votes = await vote_during(asyncio.sleep(SETTLE_SECONDS), voters, PROBES_PER_SECOND)
        yield started._replace(longest_vote=max(votes))


def fetch_secrets(size: int) -> Wait:
    """Time `cmkms kms-client run` with three key servers and `size` bytes of secrets."""
    operators = Operators(Path(tempfile.mkdtemp(prefix="cmkms-waits-")))
    try:
        operators.write_config(1, 2, 3)
        for server in (1, 2, 3):
            operators.start(server)
        operators.wait("a master key", lambda _: True)
        variables = (f"SECRET_{number:04}={random.randbytes(18).hex()}0\n" for number in range(size // 50))
        operators.publish("".join(variables).encode())
        command = ("kms-client", "run", f"--config={operators.config}", "--app-id=shop")
        return Wait("kms-client run", _median_of(partial(_time, *command, "--image-digest=sha256:shop-image", "true")))
    finally:
        operators.close()


async def _reports(cluster: ChainCluster, member: str, probe: Voter) -> AsyncIterator[Wait]:
    runs = {
        "no report": partial(_idle, IDLE_SECONDS),
        "status": partial(cluster.run, member, "status"),
        "doctor": partial(cluster.run, member, "doctor", check=False),  # It rightly objects to an overloaded machine.
    }
    runs |= {f"GET {path}": partial(cluster.get, member, path) for path in PAGES}
    for step, run in runs.items():
        yield await _report(step, run, probe)


async def _report(step: str, run: Callable[[], float], probe: Voter) -> Wait:
    """Run a report repeatedly while one chain votes continuously, and return the medians."""
    durations = []
    longest_votes = []
    for _ in range(REPEATS):
        seconds, votes = await vote_during(asyncio.to_thread(run), [probe], PROBES_PER_SECOND)
        durations.append(seconds)
        longest_votes.append(max(votes, default=0.0))
        if step.startswith("GET"):  # The replica's rate limit should not count as part of the next page.
            await asyncio.sleep(REST_RATIO * min(seconds, 1.0))
    return Wait(step, median(durations), median(longest_votes))


async def _start(cluster: ChainCluster, voters: list[Voter]) -> Wait:
    begun = time.monotonic()
    cluster.start(*MEMBERS)
    await vote_at_once(voters)
    return Wait("start, until every chain signs", time.monotonic() - begun)


def _history_lines(count: int) -> Iterator[str]:
    """Yield entries at random times over the past year. They share a topic, so that a replica has the most to trim."""
    now = time.time()
    for when in sorted(now - random.uniform(0, 365 * 24 * 3600) for _ in range(count)):
        text = f"Missed block {random.randrange(10**7)} on chain-0: the node did not ask for a signature"
        yield json.dumps({"time": rfc3339(when), "kind": "doubt", "text": text}) + "\n"


def _idle(seconds: float) -> float:
    time.sleep(seconds)
    return seconds


def _time(*command: str) -> float:
    begun = time.monotonic()
    subprocess.run((*CMKMS, *command), stdout=subprocess.DEVNULL, check=True)
    return time.monotonic() - begun


def _median_of(run: Callable[[], float]) -> float:
    return median(run() for _ in range(REPEATS))


def _show(size: str, wait: Wait) -> None:
    vote = "" if wait.longest_vote is None else f"{wait.longest_vote * 1000:.0f}"
    print(f"{size:24}{wait.step:32}{wait.seconds:8.3f}{vote:>18}", flush=True)


async def _measure(wanted: argparse.Namespace, releases: list[Release]) -> None:
    print(f"{'size':24}{'step':32}{'seconds':>8}{'longest vote, ms':>18}")
    for chains, release in product(wanted.chains, releases):
        async for wait in cluster_waits(chains, release):
            _show(f"chains: {chains} {release.commit}", wait)
    for entries in wanted.entries:
        async for wait in history_waits(entries):
            _show(f"entries: {entries}", wait)
    for size in wanted.secret_bytes:
        _show(f"bytes: {size}", await asyncio.to_thread(fetch_secrets, size))


def main() -> None:
    """Run the benchmark, and print each result as it arrives."""
    parser = argparse.ArgumentParser(description=__doc__, epilog="An option without values skips its part.")
    parser.add_argument("--chains", type=int, nargs="*", default=[1, 10, 250])
    parser.add_argument("--entries", type=int, nargs="*", default=HISTORY_ENTRIES, help="sizes of the history")
    parser.add_argument("--secret-bytes", type=int, nargs="*", default=SECRET_BYTES, help="sizes of the secrets")
    parser.add_argument("--against", metavar="COMMIT", help="also measure the chains on this earlier commit")
    wanted = parser.parse_args()
    with releases_to_compare(wanted.against) as releases:
        asyncio.run(_measure(wanted, releases))


if __name__ == "__main__":
    main()
