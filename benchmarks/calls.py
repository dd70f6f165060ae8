"""Count the function calls that cmkms makes per signature and while idle, a measure that is independent of load.

Three replicas and the relay's dispatcher run in this process, in virtual time, on simulated disks and links. Encryption
is not included. `tests/sim/cluster/test_call_budget.py` puts a budget on these counts.
"""

import cProfile
import pstats
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

import cmkms
from benchmarks.sign_latency import requests
from cmkms.privval.messages import Request, decode_request
from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.relayed_node import SimulatedRelay
from tests.support.votes import CHAIN

SOURCE: Final = str(Path(cmkms.__file__).parent)
WARM_UP_HEIGHTS: Final = 20
HEIGHTS: Final = 50
IDLE_SECONDS: Final = 10


class Setup(NamedTuple):
    """A deployment to measure. `threshold` is the number of key shares that sign, or 0 for a whole key."""

    threshold: int = 0
    has_relay: bool = False


SETUPS: Final = {"whole key": Setup(), "key shares": Setup(threshold=2), "relay": Setup(has_relay=True)}


class Counts(NamedTuple):
    """The calls of all processes together."""

    per_signature: float
    per_idle_second: float


def calls(work: Callable[[], object]) -> int:
    """Return the number of calls that cmkms makes during `work`, excluding calls from the simulator into cmkms."""
    profile = cProfile.Profile()
    profile.runcall(work)
    count = 0
    for (file, _, _), (*_, callers) in pstats.Stats(profile).stats.items():  # type: ignore[attr-defined]
        if file.startswith(SOURCE) or file == "~":  # "~" marks a built-in function
            count += sum(times[1] for (caller, _, _), times in callers.items() if caller.startswith(SOURCE))
    return count


def measure(setup: Setup, directory: Path) -> Counts:
    """Count the calls of a new cluster, whose homes are created in `directory`."""
    cluster = Cluster(directory, threshold=setup.threshold).up()
    ask: Callable[[Request], object]
    if setup.has_relay:
        ask = partial(_ask_relay, SimulatedRelay(cluster))
    else:
        cluster.sentries[0].connect(cluster.leader)
        ask = cluster.ask
    # Start with a vote, from which the relay learns the node's key.
    for request in _requests(1, WARM_UP_HEIGHTS)[1:]:
        ask(request)
    measured = _requests(1 + WARM_UP_HEIGHTS, HEIGHTS)
    signing = calls(lambda: [ask(request) for request in measured])
    idle = calls(lambda: cluster.run(IDLE_SECONDS))
    return Counts(signing / len(measured), idle / IDLE_SECONDS)


def _requests(first_height: int, heights: int) -> list[Request]:
    return [replace(decode_request(encoded), chain_id=CHAIN) for encoded in requests(first_height, heights)]


def _ask_relay(relay: SimulatedRelay, request: Request) -> None:
    responses: list[bytes] = []
    relay.ask(request, responses.append)
    if not relay.cluster.run(10, until=lambda: responses):
        raise TimeoutError("the relay did not respond")


def main() -> None:
    """Print the counts of each setup."""
    for name, setup in SETUPS.items():
        with tempfile.TemporaryDirectory(prefix="cmkms-bench-") as directory:
            counts = measure(setup, Path(directory))
        print(f"{name}: {counts.per_signature:.0f} per signature, {counts.per_idle_second:.0f} per second when idle")


if __name__ == "__main__":
    main()
