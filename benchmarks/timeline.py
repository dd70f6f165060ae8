"""Show where the time of a signature goes, on three real replicas with a whole key.

The replicas run with a timestamp at the start or end of a few functions. All processes share one clock, so these mark
the stages between the node's request and its response. Each timestamp costs about a microsecond.
"""

import argparse
import atexit
import json
import pkgutil
import runpy
import statistics
import sys
import tempfile
import time
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

from benchmarks.sign_latency import WARM_UP_HEIGHTS, requests
from benchmarks.signers import DirectCluster, Release
from judge.blocking import BlockingNode


class Stage(NamedTuple):
    """A stage on the leader, which ends when `function` is next called or, with `on_return`, when it next returns."""

    name: str
    function: str
    on_return: bool = False


STAGES = (
    Stage("The request reaches the leader", "cmkms.nodes.connection:NodeConnection.data_received"),
    Stage("Decrypting and decoding it", "cmkms.signing.signer:Signer.submit"),
    Stage("Asking the first follower", "cmkms.cluster.peers.session:Session.write", on_return=True),
    Stage("The leader's guard decides", "cmkms.core.guard.disk_operations:OpenFile.sync"),
    Stage("The leader's `fdatasync`", "cmkms.core.guard.disk_operations:OpenFile.sync", on_return=True),
    Stage("Asking the second follower, and waiting for a quorum", "cmkms.core.key:GuardedKey.sign_vote"),
    Stage("Checking the quorum and signing", "cmkms.nodes.signer_endpoint:SignerEndpoint._send_answer"),
    Stage("Encoding and encrypting the response", "cmkms.nodes.connection:NodeConnection._write"),
)
LAST_STAGE = "The response reaches the node"
LOGGING = "cmkms.daemon.chain_nodes:_RequestRecorder._record_prompt_signature"
AS_REPLICA = "--as-replica"

Stamps = dict[str, list[float]]
"""When each function was called and when it returned, in order, by `_label`."""


def _label(function: str, *, on_return: bool) -> str:
    return f"{function} {'returns' if on_return else 'is called'}"


def run_replica(directory: Path) -> None:
    """Run the cmkms command in `sys.argv`, and write its timestamps to a file in `directory` when it exits."""
    stamps: Stamps = defaultdict(list)

    def stamped(name: str, function: Callable[..., Any]) -> Callable[..., Any]:
        calls, returns = (stamps[_label(name, on_return=on_return)] for on_return in (False, True))

        def wrapper(*arguments: object) -> Any:
            calls.append(time.monotonic())
            result = function(*arguments)
            returns.append(time.monotonic())
            return result

        return wrapper

    for name in {LOGGING, *(stage.function for stage in STAGES)}:
        owner, _, method = name.rpartition(".")
        setattr(pkgutil.resolve_name(owner), method, stamped(name, pkgutil.resolve_name(name)))
    atexit.register(lambda: Path(tempfile.mkstemp(".json", dir=directory)[1]).write_text(json.dumps(stamps)))
    runpy.run_module("cmkms", run_name="__main__")


def durations(stamps: Stamps, asked_at: float, answered_at: float) -> Iterator[tuple[str, float]]:
    """Yield how long each stage of one signature took."""
    before = asked_at
    for stage in STAGES:
        times = stamps[_label(stage.function, on_return=stage.on_return)]
        ended = times[bisect_left(times, before)]
        yield stage.name, ended - before
        before = ended
    yield LAST_STAGE, answered_at - before
    yield "Total", answered_at - asked_at


def measure(directory: Path, heights: int, pause: float) -> dict[str, list[float]]:
    """Return the durations of each stage, for `heights` heights with `pause` seconds after each signature."""
    command = sys.executable, "-m", "benchmarks.timeline", AS_REPLICA, str(directory)
    cluster = DirectCluster(at_leader=True, release=Release("", command))
    with BlockingNode("tcp://127.0.0.1:0") as node:
        cluster.start(directory, node.address)
        try:
            cluster.serve(node)
            exchanges = []
            for message in [*requests(1, WARM_UP_HEIGHTS + heights)]:
                exchanges.append(node.request(message)[1:])
                if pause:
                    time.sleep(pause)
            cluster.confirm()
            cluster.shut_down()
        finally:
            cluster.stop()
    called, returned = (_label(LOGGING, on_return=on_return) for on_return in (False, True))
    leader = max((json.loads(file.read_text()) for file in directory.glob("*.json")), key=lambda one: len(one[called]))
    stages = defaultdict[str, list[float]](list)
    for exchange in exchanges[3 * WARM_UP_HEIGHTS :]:
        for name, seconds in durations(leader, *exchange):
            stages[name].append(seconds)
    logging = [end - start for start, end in zip(leader[called], leader[returned], strict=True)]
    return stages | {"Logging and metrics, after the response": logging}


def main() -> None:
    """Print the median duration of each stage, and its share of the whole signature's."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--heights", type=int, default=1000, help="heights, three signatures each (default: 1,000)")
    parser.add_argument("--pause", type=float, default=0.0, help="seconds between signatures (default: none)")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="cmkms-bench-") as folder:
        stages = measure(Path(folder), options.heights, options.pause)
    medians = {name: statistics.median(seconds) for name, seconds in stages.items()}
    for name, seconds in medians.items():
        print(f"{seconds * 1000:5.2f} ms {seconds / medians['Total']:5.0%}  {name}")


if __name__ == "__main__":
    if sys.argv[1:2] == [AS_REPLICA]:
        del sys.argv[1]
        run_replica(Path(sys.argv.pop(1)))
    else:
        main()
