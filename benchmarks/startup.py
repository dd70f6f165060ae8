"""Benchmark startup: the time until a replica is listening, and until a node gets its first signature.

Most of that time goes to importing libraries, which is measured separately. README.md explains the figures.
"""

import argparse
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from rich import box
from rich.table import Table

from benchmarks.bytecode import compile_package
from benchmarks.sign_latency import requests
from benchmarks.signers import CHAIN_ID, wide_console
from judge.blocking import BlockingNode
from judge.latency import Distribution
from judge.oracle import judge
from judge.signer_process import CmkmsProcess

LIBRARIES = "fastapi, uvloop, pydantic, cryptography.x509, typer, nacl.bindings, pysyncobj"
READY_SECONDS = 60.0


def start_once(replica: CmkmsProcess, node: BlockingNode, height: int) -> tuple[float, float]:
    """Start a replica, have it sign one proposal, and stop it.

    Returns the seconds until /healthz responded and until the signature arrived. Raises SystemExit if the oracle
    rejects the signature.
    """
    pub_key = replica.pub_key()
    begun = time.monotonic()
    replica.start()
    node.accept(READY_SECONDS)
    seen = node.observe(next(requests(height, 1)), pub_key)
    replica.wait_healthy(READY_SECONDS)  # A replica signs before it serves HTTP.
    healthy = time.monotonic() - begun
    verdict = judge([seen], [CHAIN_ID])
    if verdict.violations or verdict.signed != 1:
        raise SystemExit(f"height {height} was not signed correctly: {[str(one) for one in verdict.violations]}")
    replica.terminate()
    return healthy, seen.answered_at - begun


def import_once() -> float:
    """Return the seconds that a new interpreter takes to import a replica's libraries."""
    begun = time.monotonic()
    subprocess.run([sys.executable, "-c", f"import {LIBRARIES}"], check=True)
    return time.monotonic() - begun


def measure(starts: int) -> dict[str, list[float]]:
    """Alternate between starts and imports, after one untimed start that creates the guard and warms the caches."""
    seconds: dict[str, list[float]] = {"healthy": [], "first signature": [], "library imports": []}
    with tempfile.TemporaryDirectory(prefix="cmkms-bench-") as folder, BlockingNode("tcp://127.0.0.1:0") as node:
        replica = CmkmsProcess(Path(folder), CHAIN_ID, [node.address])
        replica.initialize()
        start_once(replica, node, 1)
        for height in range(2, starts + 2):
            for name, taken in zip(seconds, (*start_once(replica, node, height), import_once()), strict=True):
                seconds[name].append(taken)
    return seconds


def table(seconds: dict[str, list[float]]) -> Table:
    """Return a table with a row per milestone, and its median relative to the import time."""
    out = Table(title="Time since start, s", title_justify="left", box=box.SIMPLE_HEAD, padding=(0, 0, 0, 1))
    for heading in ("until", "n", "p50", "p90", "max", "/import"):
        out.add_column(heading, justify="left" if heading == "until" else "right", no_wrap=True)
    beside = Distribution.of(seconds["library imports"]).p50
    for name, taken in seconds.items():
        seen = Distribution.of(taken)
        out.add_row(
            *(name, str(seen.count)),
            *(f"{value:.2f}" for value in (seen.p50, seen.p90, seen.max, seen.p50 / beside)),
        )
    return out


def main() -> None:
    """Run the benchmark and print a table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--starts", type=int, default=20, help="number of starts (default: 20)")
    starts = parser.parse_args().starts
    compile_package()
    wide_console().print(table(measure(starts)))


if __name__ == "__main__":
    main()
