"""Benchmark the CPU and memory use of three idle replicas, whose node sends nothing but pings."""

import argparse
import tempfile
import time
from pathlib import Path

from benchmarks.signers import DirectCluster
from judge.blocking import BlockingNode
from judge.wire import PingRequest, encode_request
from tests.support.process_usage import cpu_seconds, resident_megabytes

PING_SECONDS = 3.3
"""The ping interval of an idle node."""


def main() -> None:
    """Run the benchmark and print the results, leader first."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=33.0)
    wanted = parser.parse_args()
    cluster = DirectCluster(at_leader=True)
    with tempfile.TemporaryDirectory(prefix="cmkms-bench-") as folder, BlockingNode("tcp://127.0.0.1:0") as node:
        cluster.start(Path(folder), node.address)
        try:
            cluster.serve(node)
            time.sleep(PING_SECONDS)
            before = [cpu_seconds(pid) for pid in cluster.pids]
            begun = time.monotonic()
            while time.monotonic() < begun + wanted.seconds:
                node.request(encode_request(PingRequest()))
                time.sleep(PING_SECONDS)
            took = time.monotonic() - begun
            memory = max(map(resident_megabytes, cluster.pids))
            used = [cpu_seconds(pid) - past for pid, past in zip(cluster.pids, before, strict=True)]
        finally:
            cluster.stop()
    leader, *others = sorted(used, reverse=True)
    shares = ", ".join(f"{one / took:.2%}" for one in others)
    print(f"leader {leader / took:.2%}, others {shares} of a core; up to {memory:.0f} MB each")


if __name__ == "__main__":
    main()
