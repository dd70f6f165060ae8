"""Benchmark how much a replica, a relay and a key server grow under broken connections and floods of bad clients.

The cluster signs throughout. Memory excludes file-backed pages, and is first read once every page has been served, so
that code which is loaded after startup does not count as growth. All traffic stays on loopback.
"""

import argparse
import signal
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Generator, Mapping
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import product
from pathlib import Path
from typing import NamedTuple

from rich import box
from rich.table import Table

from benchmarks.chain_cluster import PAGES
from benchmarks.sign_latency import requests
from benchmarks.signers import CHAIN_ID, READY_SECONDS, Release, releases_to_compare, wide_console
from cmkms.common.memory import RELEASE_SECONDS
from cmkms.config.home import Home
from judge.blocking import BlockingNode
from judge.oracle import judge
from judge.signer_cluster import CmkmsCluster
from judge.signer_process import environment, free_port
from judge.wire import PingRequest, encode_request
from tests.support import floods
from tests.support.logged_process import Child
from tests.support.plain_http import HTTP
from tests.support.process_usage import anonymous_megabytes
from tests.support.relay_process import Relay
from tests.support.timeouts import wait_until

HEIGHT_SECONDS = 0.05
RESET_SECONDS = 0.3
"""The interval between two resets of one connection, which is enough to redial and to sign."""
SETTLE_SECONDS = RELEASE_SECONDS + 5
"""How long a process gets to notice that its clients have left, and to release their memory."""
SAMPLE_SECONDS = 0.1
SIGNED_SHARE = 0.95
"""The share of the requests that must be signed for a run to count."""


class Growth(NamedTuple):
    """The size of a process before a load, at its peak and once it has settled again, in MB."""

    before: float
    peak: float
    after: float

    def __str__(self) -> str:
        return f"{self.before:.1f} / {self.peak:.1f} / {self.after:.1f}"


def growth(pids: Mapping[str, int], load: Callable[[], None]) -> dict[str, Growth]:
    """Apply a load, and return the growth of each named process."""
    sizes = {name: [anonymous_megabytes(pid)] for name, pid in pids.items()}
    with ThreadPoolExecutor(1) as pool:
        jobs = [pool.submit(load), pool.submit(time.sleep, SETTLE_SECONDS)]
        while wait(jobs, SAMPLE_SECONDS).not_done:
            for name, pid in pids.items():
                sizes[name].append(anonymous_megabytes(pid))
    jobs[0].result()
    return {name: Growth(series[0], max(series), series[-1]) for name, series in sizes.items()}


def flood(ports: Mapping[str, Mapping[str, floods.Client]], clients: int) -> None:
    """Send this many clients of each kind to each address."""
    for address, kinds in ports.items():
        for client in kinds.values():
            floods.flood(address, client, clients)


def reset_peers(cluster: CmkmsCluster, resets: int) -> None:
    """Reset the connections between all replicas in turn, as a flapping network or a load balancer does."""
    first, second, third = cluster.members
    pairs = [(first, second), (first, third), (second, third)]
    for number in range(resets):
        cluster.proxies.reset(*pairs[number % len(pairs)])
        time.sleep(RESET_SECONDS / len(pairs))


@contextmanager
def signing_cluster(release: Release) -> Generator[tuple[CmkmsCluster, Relay]]:
    """Run three replicas behind a relay, whose node keeps requesting votes."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="cmkms-bench-")))
        node = stack.enter_context(BlockingNode("tcp://127.0.0.1:0"))
        relay = Relay(directory / "relay", node.address, node_rpc="none", program=release.command)
        cluster = stack.enter_context(CmkmsCluster(directory, CHAIN_ID, [relay.address], peer_proxies=True))
        pub_key = cluster.initialize()
        relay.initialize(cluster.homes)
        for member in cluster.members:
            cluster.replica(member).program = release.command
        relay.start()
        stack.callback(relay.kill_9)
        cluster.start_all()
        node.accept(READY_SECONDS)
        ping = partial(node.request, encode_request(PingRequest()))
        wait_until(lambda: ping() and cluster.ready(), READY_SECONDS, "the cluster can sign", cluster.logs)
        stopping = threading.Event()
        voting = stack.enter_context(ThreadPoolExecutor(1)).submit(_vote, node, pub_key, stopping)
        stack.callback(stopping.set)
        relay.wait_ready(READY_SECONDS)
        for member, page in product(cluster.members, PAGES):
            HTTP.get(f"http://{cluster.replica(member).http_addr}{page}")
        yield cluster, relay
        stopping.set()
        voting.result()


def _vote(node: BlockingNode, pub_key: bytes, stopping: threading.Event) -> None:
    """Request votes until `stopping` is set, and then exit unless the cluster has signed nearly all of them."""
    observations = []
    height = 0
    while not stopping.wait(HEIGHT_SECONDS):
        height += 1
        try:
            observations += [node.observe(message, pub_key) for message in requests(height, 1)]
        except TimeoutError:  # Like a real node, drop the connection and go on.
            node.accept(READY_SECONDS)
    verdict = judge(observations, [CHAIN_ID])
    if verdict.violations or verdict.signed < SIGNED_SHARE * 3 * height:
        raise SystemExit(f"{verdict.signed} of {3 * height} signed, {len(verdict.violations)} violations")


@contextmanager
def key_server(release: Release) -> Generator[tuple[int, str]]:
    """Run a key server on the development chain, and yield its process ID and address."""
    with tempfile.TemporaryDirectory(prefix="cmkms-bench-") as name:
        directory = Path(name)
        port = free_port()
        address = f"127.0.0.1:{port}"
        config = directory / "kms.toml"
        config.write_text(f'[[operator]]\nid = 1\nurl = "http://{address}"\n')
        arguments = ["kms-server", "--chain-id=31337", "--node-id=1", f"--config={config}", f"--home={directory}/home"]
        server = Child([*release.command, *arguments], directory / "log", environment())
        server.start()
        try:
            wait_until(lambda: "kms-server is up" in server.tail(), READY_SECONDS, "the key server", server.tail)
            HTTP.get(f"http://{address}/metrics")
            yield server.pid, address
        finally:
            server.kill_9()


def measure(release: Release, options: argparse.Namespace) -> dict[str, Growth]:
    """Return the growth under each load."""
    with signing_cluster(release) as (cluster, relay), key_server(release) as (server_pid, server_address):
        time.sleep(SETTLE_SECONDS)
        pids = {f"{member}, peers reset": cluster.replica(member).pid for member in cluster.members}
        results = growth(pids, partial(reset_peers, cluster, options.resets))

        leader = cluster.replica(cluster.wait_leader(READY_SECONDS))
        pids = {"leader, flooded": leader.pid, "relay, flooded": relay.pid, "key server, flooded": server_pid}
        ports = {
            leader.raft_addr: floods.TLS_PORT,
            leader.http_addr: floods.HTTP_PORT,
            str(Home(leader.home).control_socket): floods.CONTROL_SOCKET,
            relay.listen_addr: floods.ANY_PORT,
            relay.http_addr: floods.HTTP_PORT,
            server_address: floods.HTTP_PORT,
        }
        return results | growth(pids, partial(flood, ports, options.clients))


def main(argv: list[str]) -> int:
    """Run the benchmark and return the exit code."""
    parser = argparse.ArgumentParser(description="Measure memory growth under reset connections and floods.")
    parser.add_argument("--resets", type=int, default=900, help="peer connections to reset (default: 900)")
    parser.add_argument("--clients", type=int, default=1000, help="clients of each kind per port (default: 1000)")
    parser.add_argument("--against", metavar="COMMIT", help="also measure this earlier commit")
    options = parser.parse_args(argv)
    with releases_to_compare(options.against) as releases:
        results = {release.commit or "this checkout": measure(release, options) for release in releases}
    title = "anonymous memory in MB: before / peak / after"
    table = Table("process", *results, title=title, title_justify="left", box=box.SIMPLE_HEAD)
    for load in results["this checkout"]:
        table.add_row(load, *(str(sizes[load]) for sizes in results.values()))
    wide_console().print(table)
    return 0


if __name__ == "__main__":
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)  # so that processes and files are cleaned up
    sys.exit(main(sys.argv[1:]))
