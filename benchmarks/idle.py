"""Benchmark the CPU and memory use of three idle replicas that have served their pages, and whose node only pings."""

import argparse
import asyncio
from itertools import product

from benchmarks.chain_cluster import MEMBERS, PAGES, SETTLE_SECONDS, activate, connected_cluster
from tests.support.process_usage import cpu_seconds, resident_megabytes


async def measure(seconds: float) -> str:
    """Return the results as a sentence."""
    async with connected_cluster(1) as (cluster, voters):
        await activate(cluster, voters)
        await asyncio.sleep(SETTLE_SECONDS)
        for member, path in product(MEMBERS, PAGES):
            await asyncio.to_thread(cluster.get, member, path)
        before = [cpu_seconds(pid) for pid in cluster.pids]
        await asyncio.sleep(seconds)
        memory = max(map(resident_megabytes, cluster.pids))
        used = [cpu_seconds(pid) - past for pid, past in zip(cluster.pids, before, strict=True)]
    leader, *others = sorted(used, reverse=True)
    shares = ", ".join(f"{one / seconds:.2%}" for one in others)
    return f"leader {leader / seconds:.2%}, others {shares} of a core; up to {memory:.0f} MB each"


def main() -> None:
    """Run the benchmark and print the results, leader first."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=33.0)
    print(asyncio.run(measure(parser.parse_args().seconds)))


if __name__ == "__main__":
    main()
