"""Benchmark a three-replica cluster with 1, 10 and 100 chains, at the same total vote rate.

Idle gaps slow down any signer, so the single chain is driven at the combined rate of all the others. See README.md.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import subprocess
import sys
import tempfile
import time
from contextlib import AsyncExitStack
from pathlib import Path
from statistics import median

from rich import box
from rich.table import Table

from benchmarks.signers import wide_console
from judge.chain import block_id
from judge.latency import Distribution
from judge.node import SimulatedNode
from judge.oracle import Oracle
from judge.signer_process import CMKMS, run_cmkms
from judge.values import MessageType, Time, Vote
from tests.support.ports import free_port

REPLICAS = 3
READY_SECONDS = 180.0
SETTLE_SECONDS = 4.0
"""Time for a replica to load its HTTP server, which it does after its first signature."""
_TICKS = os.sysconf("SC_CLK_TCK")


class Cluster:
    """Three replicas that use one key for every chain in `nodes`, which maps chain IDs to node addresses."""

    def __init__(self, folder: Path, nodes: dict[str, str]) -> None:
        first, *_ = nodes
        peers = [f"--replica=kms-{number}=127.0.0.1:{free_port()}" for number in range(REPLICAS)]
        addr = f"--validator-addr={nodes[first]}"
        run_cmkms("cluster", "init", "--out", str(folder), "--chain-id", first, addr, "--generate-key", *peers)
        self.homes = [folder / f"kms-{number}" for number in range(REPLICAS)]
        for home in self.homes:
            text = (home / "config.toml").read_text()
            for chain_id, address in nodes.items():
                if chain_id != first:
                    text += f'\n[[chain]]\nid = "{chain_id}"\nvalidator_addr = "{address}"\n'
            (home / "config.toml").write_text(text)
        self._new = [word for chain_id in nodes for word in ("--never-signed", chain_id)]
        self.running: list[subprocess.Popen[bytes]] = []

    def start(self) -> None:
        """Start all the replicas at once."""
        for home in self.homes:
            log = (home / "log").open("ab")
            words = (*CMKMS, "start", "--home", str(home), "--http-addr", f"127.0.0.1:{free_port()}", *self._new)
            self.running.append(subprocess.Popen(words, stdout=log, stderr=log, stdin=subprocess.DEVNULL))

    def stop(self) -> None:
        """Kill all the replicas."""
        for process in self.running:
            process.kill()
            process.wait()

    def is_activated(self, chains: int) -> bool:
        """Return whether every replica has activated this many chains."""
        return all(len([*home.glob("priv/born/*.json")]) == chains for home in self.homes)

    def cpu_seconds(self) -> float:
        """Return the total CPU time that the replicas have used."""
        used = 0.0
        for process in self.running:
            fields = Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()
            used += (int(fields[11]) + int(fields[12])) / _TICKS
        return used

    def megabytes(self) -> float:
        """Return the median resident memory of the replicas."""
        sizes = []
        for process in self.running:
            found = Path(f"/proc/{process.pid}/status").read_text()
            sizes.append(int(found.partition("VmRSS:")[2].split()[0]) / 1024)
        return median(sizes)


def _vote(kind: MessageType, height: int) -> Vote:
    return Vote(kind, height, 0, block_id(height, 0), Time.now(), bytes(20))


async def _vote_on(node: SimulatedNode, votes: int, pause: float, delay: float, taken: list[float]) -> None:
    await asyncio.sleep(delay)
    for number in range(votes):
        begun = time.monotonic()
        await node.sign_vote(_vote(MessageType.PRECOMMIT if number % 2 else MessageType.PREVOTE, 2 + number // 2))
        taken.append(time.monotonic() - begun)
        await asyncio.sleep(max(0.0, pause - (time.monotonic() - begun)))


async def measure(chains: int, a_second: float, seconds: float) -> dict[str, float]:
    """Measure `chains` chains that together request `a_second` votes per second."""
    oracle = Oracle(None, extensions=False)
    with tempfile.TemporaryDirectory(prefix="cmkms-chains-") as folder:
        async with AsyncExitStack() as stack:
            nodes = {
                f"chain-{number}": SimulatedNode("tcp://127.0.0.1:0", f"chain-{number}", witness=oracle)
                for number in range(chains)
            }
            for node in nodes.values():
                await stack.enter_async_context(node)
            addresses = {chain_id: node.address for chain_id, node in nodes.items()}
            cluster = await asyncio.to_thread(Cluster, Path(folder), addresses)
            stack.callback(cluster.stop)
            begun = time.monotonic()
            cluster.start()
            first = (
                asyncio.wait_for(node.sign_vote(_vote(MessageType.PREVOTE, 1)), READY_SECONDS)
                for node in nodes.values()
            )
            await asyncio.gather(*first)
            ready, pause, taken = time.monotonic() - begun, chains / a_second, list[float]()
            await asyncio.sleep(SETTLE_SECONDS)
            used, begun = cluster.cpu_seconds(), time.monotonic()
            votes = max(2, round(seconds / pause))
            delays = (pause * number / chains for number in range(chains))
            jobs = (
                _vote_on(node, votes, pause, delay, taken) for node, delay in zip(nodes.values(), delays, strict=True)
            )
            await asyncio.gather(*jobs)
            spent, took = cluster.cpu_seconds() - used, time.monotonic() - begun
            if oracle.double_signs or oracle.refused:
                raise SystemExit(f"{oracle.double_signs} double-signs, {oracle.refused} refused")
            seen = Distribution.of([one * 1000 for one in taken])
            return {
                "chains": chains,
                "votes": len(taken) / took,
                "p50": seen.p50,
                "p99": seen.p99,
                "cpu": spent / REPLICAS / len(taken) * 1000,
                "memory": cluster.megabytes(),
                "ready": ready,
            }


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
        cluster = Cluster(Path(folder) / "homes", addresses)
        cluster.start()
        try:
            async with asyncio.timeout(READY_SECONDS):
                while not cluster.is_activated(chains):  # noqa: ASYNC110 - other processes write these files
                    await asyncio.sleep(0.2)
            await asyncio.sleep(SETTLE_SECONDS)
            used = cluster.cpu_seconds()
            await asyncio.sleep(seconds)
            share = (cluster.cpu_seconds() - used) / REPLICAS / seconds
            starts = (_seconds_until_dialled(one, 0.037 * number) for number, one in enumerate(addresses.values()))
            waits = await asyncio.gather(*starts)
        finally:
            cluster.stop()
    return (
        f"{chains} chains, {scheme}: {share:.1%} of a core per replica; time to connect to a starting node: "
        f"{median(waits) * 1000:.0f} ms median, {max(waits) * 1000:.0f} ms maximum"
    )


def main() -> None:
    """Run the benchmark and print a table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--chains", type=int, nargs="*", default=[1, 10, 100])
    parser.add_argument("--votes", type=float, default=98.0, help="total votes per second across all chains")
    parser.add_argument("--seconds", type=float, default=20.0)
    parser.add_argument("--json", type=Path)
    parser.add_argument("--unreachable", choices=("tcp", "unix"), help="measure with every node down instead")
    given = parser.parse_args()
    if given.unreachable:
        for chains in given.chains:
            print(asyncio.run(measure_unreachable(chains, given.unreachable, given.seconds)))
        return
    rows = [asyncio.run(measure(chains, given.votes, given.seconds)) for chains in given.chains]
    out = Table(title="One cluster, many chains", title_justify="left", box=box.SIMPLE_HEAD, padding=(0, 0, 0, 1))
    for heading in ("chains", "votes/s", "p50 ms", "p99 ms", "CPU ms/vote", "MB", "start to signing, s"):
        out.add_column(heading, justify="right", no_wrap=True)
    for row in rows:
        out.add_row(str(row["chains"]), *(f"{value:.2f}" for name, value in row.items() if name != "chains"))
    wide_console().print(out)
    if given.json is not None:
        given.json.write_text(json.dumps(rows, indent=2) + "\n")


if __name__ == "__main__":
    sys.exit(main())
