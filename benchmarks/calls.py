"""How many functions cmkms calls for a signature, and while nobody asks: the same on a busy machine as on a quiet one.

Three replicas run in this process, under virtual time, on simulated disks and links. What encrypts is not among it.
"""

from __future__ import annotations

import cProfile
import pstats
import tempfile
from collections.abc import Callable
from pathlib import Path

from msgspec.structs import replace

import cmkms
from benchmarks.sign_latency import requests
from cmkms.privval.messages import decode_request
from tests.sim.cluster.cluster import Cluster
from tests.support.votes import CHAIN

SOURCE = str(Path(cmkms.__file__).parent)
WARM_UP_HEIGHTS = 20
HEIGHTS = 50
IDLE_SECONDS = 10


def calls(work: Callable[[], object]) -> int:
    """Return how many calls the code of cmkms makes meanwhile. What the simulation asks it is not among them."""
    profile = cProfile.Profile()
    profile.runcall(work)
    count = 0
    for (file, _, _), (*_, callers) in pstats.Stats(profile).stats.items():  # type: ignore[attr-defined]
        if file.startswith(SOURCE) or file == "~":  # "~": a built-in function
            count += sum(times[1] for (caller, _, _), times in callers.items() if caller.startswith(SOURCE))
    return count


def main() -> None:
    """Print a line for a whole key, and one for a key in shares."""
    for name, threshold in (("whole key", 0), ("key shares", 2)):
        with tempfile.TemporaryDirectory(prefix="cmkms-bench-") as folder:
            cluster = Cluster(Path(folder), threshold=threshold).up()
            cluster.sentries[0].connect(cluster.holder)
            asked = [replace(decode_request(one), chain_id=CHAIN) for one in requests(1, WARM_UP_HEIGHTS + HEIGHTS)]
            warm_up = 3 * WARM_UP_HEIGHTS
            for request in asked[:warm_up]:
                cluster.ask(request)
            signing = calls(lambda: [cluster.ask(request) for request in asked[warm_up:]])  # noqa: B023 - called here
            idle = calls(lambda: cluster.run(IDLE_SECONDS))  # noqa: B023 - called here
        print(f"{name}: {signing / (3 * HEIGHTS):.0f} a signature, {idle / IDLE_SECONDS:.0f} a second without requests")


if __name__ == "__main__":
    main()
