"""Benchmark Celestia's raw-bytes signatures alongside the votes on the same connection.

Celestia nodes warn if the median of 50 requests exceeds 10 ms. Like a real proposer, the benchmark requests a signature
over a compact block before each proposal.
"""

import argparse
import os
import sys
import tempfile
from pathlib import Path

from rich import box
from rich.table import Table

from benchmarks.sign_latency import WARM_UP_HEIGHTS, requests
from benchmarks.signers import CHAIN_ID, Contender, DirectCluster, Standalone, wide_console
from judge.blocking import BlockingNode
from judge.latency import Distribution
from judge.protobuf import length_field

COMPACT_BLOCK_BYTES = 35_000
"""The size of the compact form of a full 32 MiB block."""
VOTES = 3
"""Votes and proposals per height."""
SIGNED = bytes.fromhex("52420a40")
"""The prefix of a response that contains a 64-byte signature."""


def compact_block() -> bytes:
    """Return a request to sign a random compact block."""
    fields = (CHAIN_ID.encode(), os.urandom(COMPACT_BLOCK_BYTES), b"compactBlock")
    return length_field(9, b"".join(length_field(number, content) for number, content in enumerate(fields, 1)))


def measure(contender: Contender, heights: int) -> tuple[Distribution, Distribution]:
    """Return the latency distributions of raw bytes and of votes, in milliseconds."""
    with (
        tempfile.TemporaryDirectory(prefix="cmkms-bench-") as folder,
        BlockingNode(f"unix://{folder}/node.sock") as node,
    ):
        contender.start(Path(folder), node.address)
        try:
            contender.serve(node)
            raw = list[float]()
            votes = list[float]()
            for number, vote in enumerate(requests(1, WARM_UP_HEIGHTS + heights)):
                if number % VOTES == 0:
                    reply, begun, ended = node.request(compact_block())
                    if not reply.startswith(SIGNED):
                        raise SystemExit(f"{contender.name} did not sign the raw bytes: {reply!r}")
                    raw.append((ended - begun) * 1e3)
                _, begun, ended = node.request(vote)
                votes.append((ended - begun) * 1e3)
            return Distribution.of(raw[WARM_UP_HEIGHTS:]), Distribution.of(votes[VOTES * WARM_UP_HEIGHTS :])
        finally:
            contender.stop()


def main(argv: list[str]) -> int:
    """Run the benchmark and return the exit code."""
    parser = argparse.ArgumentParser(description="Measure the latency of Celestia's raw-bytes signatures.")
    parser.add_argument(
        "--heights", type=int, default=300, help=("heights, each with one raw-bytes request and three votes")
    )
    wanted = parser.parse_args(argv)
    table = Table(header_style="bold", box=box.SIMPLE_HEAD)
    for heading in ("signer", "raw p50", "raw p99", "votes p50", "votes p99"):
        table.add_column(heading, justify="left" if heading == "signer" else "right")
    for contender in (Standalone(), DirectCluster(at_leader=True), DirectCluster(at_leader=True, shares=True)):
        raw, votes = measure(contender, wanted.heights)
        table.add_row(contender.name, *(f"{value:.2f}" for value in (raw.p50, raw.p99, votes.p50, votes.p99)))
    wide_console().print(table)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
