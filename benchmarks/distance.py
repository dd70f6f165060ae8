"""Measure signing with default settings while the links between three real replicas get slower.

Each replica is behind a proxy that delays its peer traffic. The node is next to the leader. With `--against`, this also
compares failover on a local network with another commit. Exits with 1 if a target is missed. See README.md.
"""

import argparse
import asyncio
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager, chdir, closing, suppress
from pathlib import Path
from statistics import median

from judge.chain import block_id
from judge.errors import RemoteSignerError
from judge.node import SimulatedNode
from judge.oracle import Oracle
from judge.signer_cluster import CmkmsCluster, HomeSetup
from judge.signer_process import free_port
from judge.values import MessageType, Time, Vote
from tests.support.releases import unpack
from tests.support.tcp_proxy import TcpProxy

CHAIN = "bench-1"
ROUND_TRIPS_MS = (0, 30, 80, 150, 300, 600)
MAX_OVERHEAD_MS = 15
READY_SECONDS = 60
PAUSE_SECONDS = 0.25
SETTLING_BLOCKS = 12


class Validator:
    """A cluster and its node."""

    def __init__(self, cluster: CmkmsCluster, node: SimulatedNode, proxies: list[TcpProxy]) -> None:
        self.cluster = cluster
        self._node = node
        self._proxies = proxies
        self._height = 0

    def set_round_trip(self, milliseconds: float) -> None:
        for proxy in self._proxies:
            proxy.to_target = proxy.from_target = milliseconds / 2000

    def term(self) -> int:
        return max(status.term for status in self.cluster.statuses().values())

    async def vote(self, blocks: int) -> list[float]:
        """Request both votes for each block, and return how many milliseconds each signed one took."""
        waits = []
        for _ in range(blocks):
            self._height += 1
            for kind in (MessageType.PREVOTE, MessageType.PRECOMMIT):
                vote = Vote(kind, self._height, 0, block_id(self._height, 0), Time.now(), bytes(20))
                with suppress(RemoteSignerError):
                    waits.append(1000 * (await self._node.sign_vote(vote)).waited)
            await asyncio.sleep(PAUSE_SECONDS)
        return waits

    async def crash(self) -> float:
        """Kill the leader, and return the milliseconds until the next signature."""
        self.cluster.kill(leader := self.cluster.wait_leader(READY_SECONDS))
        first, _ = await self.vote(1)
        await self._restart(leader)
        return first

    async def freeze(self) -> float:
        """Freeze the leader, and return the milliseconds until another replica leads."""
        self.cluster.pause(leader := self.cluster.wait_leader(READY_SECONDS))
        others = [self.cluster.replica(member) for member in self.cluster.others(leader)]
        elapsed = _time_until(lambda: any((status := other.status()) and status.is_leader for other in others))
        self.cluster.kill(leader)
        await self._restart(leader)
        return elapsed

    async def _restart(self, member: str) -> None:
        self.cluster.start(member)
        await asyncio.to_thread(self.cluster.wait_ready, READY_SECONDS)
        await self.vote(SETTLING_BLOCKS)


def _time_until(condition: Callable[[], bool]) -> float:
    begun = time.monotonic()
    while not condition():
        if time.monotonic() > begun + READY_SECONDS:
            raise TimeoutError("no leader was elected")
        time.sleep(0.01)
    return 1000 * (time.monotonic() - begun)


@asynccontextmanager
async def signing(*, shares: bool, has_proxies: bool) -> AsyncIterator[Validator]:
    address = f"tcp://127.0.0.1:{free_port()}"
    oracle = Oracle([CHAIN], extensions=False)
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        home_setup = HomeSetup.SHARES if shares else HomeSetup.CLUSTER_INIT
        cluster = stack.enter_context(CmkmsCluster(directory, CHAIN, [address], home_setup=home_setup))
        listening = {replica: replica.raft_addr for replica in map(cluster.replica, cluster.members) if has_proxies}
        proxies = [stack.enter_context(closing(TcpProxy(target))) for target in listening.values()]
        for replica, proxy in zip(listening, proxies, strict=True):
            replica.raft_addr = proxy.address  # The peer lists name the proxies.
        cluster.initialize()
        for replica, target in listening.items():
            config = replica.home / "config.toml"
            config.write_text(f'raft_addr = "{target}"\n{config.read_text()}')
            replica.raft_addr = target
        cluster.start_all()
        cluster.wait_ready(READY_SECONDS)
        async with SimulatedNode(address, CHAIN, witness=oracle) as node:
            await node.boot()
            validator = Validator(cluster, node, proxies)
            await validator.vote(SETTLING_BLOCKS)  # Leadership moves to the node's replica.
            yield validator
    if oracle.violations:
        raise RuntimeError(f"the oracle objects: {oracle.violations[0]}")


async def measure_distances(options: argparse.Namespace) -> bool:
    """Print a row for each round trip, and return True if all of them meet the targets."""
    print("round trip (ms)   signed   p50 (ms)   max (ms)   elections")
    is_met = True
    votes = 2 * options.blocks
    async with signing(shares=options.shares, has_proxies=True) as validator:
        for round_trip in options.round_trips:
            before = validator.term()
            validator.set_round_trip(round_trip)
            waits = await validator.vote(options.blocks)
            signed = f"{len(waits)}/{votes}"
            elections = validator.term() - before
            print(f"{round_trip:15} {signed:>8} {median(waits):10.1f} {max(waits):10.1f} {elections:11}", flush=True)
            is_met &= len(waits) == votes and median(waits) <= round_trip + MAX_OVERHEAD_MS
    return is_met


async def measure_failover(name: str, options: argparse.Namespace) -> None:
    async with signing(shares=options.shares, has_proxies=False) as validator:
        crash = median([await validator.crash() for _ in range(options.faults)])
        freeze = median([await validator.freeze() for _ in range(options.faults)])
    print(f"{name}: {crash:.0f} ms from a crash to a signature, and {freeze:.0f} ms from a freeze to a new leader")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--round-trips", type=int, nargs="*", default=ROUND_TRIPS_MS, metavar="MS")
    parser.add_argument("--blocks", type=int, default=20, help="the number of blocks at each round trip")
    parser.add_argument("--shares", action="store_true", help="split the key into shares")
    parser.add_argument("--against", metavar="COMMIT", help="compare failover with this commit")
    parser.add_argument("--faults", type=int, default=5, help="the number of failovers of each kind")
    options = parser.parse_args()
    is_met = asyncio.run(measure_distances(options))
    if options.against:
        asyncio.run(measure_failover("this checkout", options))
        with tempfile.TemporaryDirectory() as directory:
            unpack(options.against, Path(directory))
            with chdir(directory):  # `python -m cmkms` prefers the package in the working directory.
                asyncio.run(measure_failover(options.against, options))
    sys.exit(0 if is_met else 1)


if __name__ == "__main__":
    main()
