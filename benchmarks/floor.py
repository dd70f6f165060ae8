"""The latency floor of this machine and disk: three bare processes that only write, sync and forward bytes.

This is the I/O pattern of a three-replica signature without TLS, signing or any logic. No signer on the same machine
can be faster, so the difference is the cost of the signer's own work. The skeleton, measured alongside it, runs the
same pattern on the libraries that cmkms uses.
"""

import argparse
import select
import socket
import statistics
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from rich import box
from rich.table import Table

from benchmarks.floor_harness import ACCEPT_BYTES, ANSWER_BYTES, CONNECT_SECONDS, Shape, Slots, measure, without_delay
from benchmarks.signers import wide_console
from benchmarks.skeleton import SKELETON
from judge.latency import Distribution

PARTS: Final = ("p50", "p90", "p99")
MAX_BYTES: Final = 65536


def some_of(sock: socket.socket) -> bytes:
    """Return the available data, or raise ConnectionError if the peer has disconnected."""
    data = sock.recv(MAX_BYTES)
    if not data:
        raise ConnectionResetError("the peer disconnected")
    return data


def follow(listener: socket.socket, _number: int, path: Path, sync: bool) -> None:
    """Act as a follower: write to disk and acknowledge each message."""
    slots = Slots(path, sync=sync)
    leader = without_delay(listener.accept()[0])
    while some_of(leader):
        slots.write()
        leader.sendall(bytes(ANSWER_BYTES))


def lead(listener: socket.socket, others: Sequence[tuple[str, int]], path: Path, sync: bool) -> None:
    """Act as the leader: forward each request, write to disk, and respond after the first acknowledgment."""
    slots = Slots(path, sync=sync)
    peers = [without_delay(socket.create_connection(address, CONNECT_SECONDS)) for address in others]
    answered = [0] * len(peers)
    node = without_delay(listener.accept()[0])
    number = 0
    while request := some_of(node):
        number += 1
        for peer in peers:
            peer.sendall(bytes(ACCEPT_BYTES))
        slots.write()
        while max(answered) < number * ANSWER_BYTES:
            for peer in select.select(peers, [], [])[0]:
                answered[peers.index(peer)] += len(some_of(peer))
        node.sendall(request)


FLOOR: Final = Shape(follow, lead)
SHAPES: Final = {"floor: bare processes": FLOOR, "skeleton: Python, uvloop, TLS 1.3, a signature": SKELETON}


def main(argv: list[str]) -> int:
    """Measure the variants in rotation, print a table and return the exit code."""
    parser = argparse.ArgumentParser(description="Measure the latency floor of this machine and disk.")
    parser.add_argument("--count", type=int, default=3000, help="requests per round (default: 3000)")
    parser.add_argument("--rounds", type=int, default=3, help="number of rounds (default: 3)")
    wanted = parser.parse_args(argv)
    cases = [(name, shape, sync) for name, shape in SHAPES.items() for sync in (True, False)]
    measured: dict[tuple[str, bool], list[Distribution]] = {(name, sync): [] for name, _, sync in cases}
    for _ in range(wanted.rounds):
        for name, shape, sync in cases:
            measured[name, sync].append(measure(shape, wanted.count, sync=sync))
    table = Table(title="Three processes, ms", title_justify="left", box=box.SIMPLE_HEAD, padding=(0, 0, 0, 1))
    for heading in ("", "fdatasync", *PARTS):
        table.add_column(heading, justify="right" if heading in PARTS else "left", no_wrap=True)
    for (name, sync), rounds in measured.items():
        medians = (statistics.median(getattr(one, part) for one in rounds) for part in PARTS)
        table.add_row(name, "yes" if sync else "no", *(f"{value:.3f}" for value in medians))
    wide_console().print(table)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
