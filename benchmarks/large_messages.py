"""Benchmark the signatures over large messages, beside those of ordinary votes on the same connection.

Each height has a Celestia compact block, a prevote, and a precommit with the largest extension that CometBFT allows.
Celestia nodes warn if the median of 50 compact blocks exceeds 10 ms.
"""

import argparse
import os
import sys
from contextlib import ExitStack
from statistics import median

from rich import box
from rich.table import Table

from benchmarks.sign_latency import WARM_UP_HEIGHTS, start
from benchmarks.signers import CHAIN_ID, Contender, DirectCluster, RelayedCluster, Standalone, wide_console
from judge.chain import block_id
from judge.protobuf import length_field
from judge.values import MessageType, Time, Vote
from judge.wire import SignVoteRequest, encode_request

COMPACT_BLOCK_BYTES = 35_000
"""The size of the compact form of a full 32 MiB block."""
EXTENSION_BYTES = 2**20
SIGNED_RAW_BYTES = bytes.fromhex("52420a40")
"""The prefix of a response that contains a 64-byte signature."""
HEADINGS = ("prevote", "35 kB of raw bytes", "1 MiB extension")


def compact_block() -> bytes:
    """Return a request to sign a random compact block."""
    fields = (CHAIN_ID.encode(), os.urandom(COMPACT_BLOCK_BYTES), b"compactBlock")
    return length_field(9, b"".join(length_field(number, content) for number, content in enumerate(fields, 1)))


def vote(kind: MessageType, height: int, extension: bytes = b"") -> bytes:
    """Return a request to sign a vote for a block."""
    message = Vote(kind, height, 0, block_id(height, 0), Time.now(), bytes(20), extension=extension)
    return encode_request(SignVoteRequest(CHAIN_ID, message))


def measure(contender: Contender, heights: int) -> list[float]:
    """Return the median latency in seconds for each of `HEADINGS`."""
    prevotes = []
    raw_bytes = []
    extensions = []
    with ExitStack() as stack:
        measurement = start(contender, "tcp", stack)
        [node] = measurement.nodes
        for height in range(WARM_UP_HEIGHTS + 1, WARM_UP_HEIGHTS + 1 + heights):
            reply, asked_at, answered_at = node.request(compact_block())
            if not reply.startswith(SIGNED_RAW_BYTES):
                raise SystemExit(f"{contender.name} did not sign the raw bytes: {reply!r}")
            raw_bytes.append(answered_at - asked_at)
            prevotes.append(measurement.time_step({node: vote(MessageType.PREVOTE, height)}))
            precommit = vote(MessageType.PRECOMMIT, height, os.urandom(EXTENSION_BYTES))
            extensions.append(measurement.time_step({node: precommit}))
    measurement.verify()
    return [median(seconds) for seconds in (prevotes, raw_bytes, extensions)]


def main(argv: list[str]) -> int:
    """Run the benchmark and return the exit code."""
    parser = argparse.ArgumentParser(description="Measure the latency of signatures over large messages.")
    parser.add_argument("--heights", type=int, default=100, help="heights, three signatures each (default: 100)")
    heights = parser.parse_args(argv).heights
    table = Table(
        "signer", *HEADINGS, title="p50 in ms, and relative to a prevote", title_justify="left", box=box.SIMPLE_HEAD
    )
    for contender in (
        RelayedCluster(two_nodes=False),
        DirectCluster(at_leader=True),
        DirectCluster(at_leader=True, shares=True),
        Standalone(),
    ):
        medians = measure(contender, heights)
        table.add_row(contender.name, *(f"{seconds * 1e3:.1f} ({seconds / medians[0]:.1f})" for seconds in medians))
    wide_console().print(table)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
