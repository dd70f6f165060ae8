"""Compare the CPU time of the read-only commands with that of an earlier commit."""

import argparse
import asyncio
import compileall
import os
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path

from benchmarks.chain_cluster import MEMBERS, activate, connected_cluster
from demo.secrets import Operators
from judge.signer_process import CMKMS
from tests.support.releases import PREVIOUS, command_of

WITHOUT_HOME = ("--help", "version", "explain relay")
AT_REPLICA = (
    *("status", "doctor", "history", "chain list", "cluster history", "cluster wait", "config check", "config show"),
    *("guard show", "guard verify", "identity show", "key check", "key show", "shares show", "state show"),
)
AT_KEY_SERVERS = ("kms-client get-pubkey", "kms-server status", "kms-server wait")
RUN_APPLICATION = ("--app-id=shop", "--image-digest=sha256:shop-image", "true")


def cpu_seconds(command: Sequence[str]) -> float:
    """Run a command, and return its CPU time. Only the doctor may fail, because it objects to a busy machine."""
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        _, status, usage = os.wait4(process.pid, 0)
    if status and "doctor" not in command:
        raise SystemExit(f"{' '.join(command)} failed")
    return usage.ru_utime + usage.ru_stime


def command_lines(home: Path, config: Path) -> Iterator[tuple[str, Sequence[str]]]:
    """Yield each command with its arguments."""
    yield from ((command, ()) for command in WITHOUT_HOME)
    yield from ((command, [f"--home={home}"]) for command in AT_REPLICA)
    yield from ((command, [f"--config={config}"]) for command in AT_KEY_SERVERS)
    yield "kms-client run", [f"--config={config}", *RUN_APPLICATION]


def compare(earlier: Sequence[str], home: Path, config: Path, runs: int) -> None:
    """Alternate between the two programs, and print the fastest run of each."""
    print(f"{'ms of CPU':24}{'now':>6}{'earlier':>9}{'ratio':>7}")
    for command, arguments in command_lines(home, config):
        words = (*command.split(), *arguments)
        pairs = [(cpu_seconds((*CMKMS, *words)), cpu_seconds((*earlier, *words))) for _ in range(runs)]
        now, before = map(min, zip(*pairs, strict=True))
        print(f"{command:24}{now * 1000:6.0f}{before * 1000:9.0f}{now / before:7.2f}", flush=True)


async def measure(earlier: Sequence[str], runs: int) -> None:
    """Run the commands against three replicas and three key servers of this checkout."""
    with closing(Operators(Path(tempfile.mkdtemp(prefix="cmkms-commands-")))) as operators:
        operators.write_config(1, 2, 3)
        for server in (1, 2, 3):
            operators.start(server)
        operators.wait("a master key", lambda _: True)
        operators.publish(b"PASSWORD=secret")
        async with connected_cluster(1) as (cluster, voters):
            await activate(cluster, voters)
            await asyncio.to_thread(compare, earlier, cluster.home(MEMBERS[0]), operators.config, runs)


def main() -> None:
    """Run the benchmark, and print each result as it arrives."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--against", metavar="COMMIT", default=PREVIOUS, help="default: %(default)s")
    parser.add_argument("--runs", type=int, default=9, help="runs of each command (default: %(default)s)")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="cmkms-bench-") as source:
        earlier = command_of(options.against, source)
        compileall.compile_dir(source, quiet=1)
        asyncio.run(measure(earlier, options.runs))


if __name__ == "__main__":
    main()
