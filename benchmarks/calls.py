"""Count the function calls that cmkms makes per signature and while idle, a measure that is independent of load.

Three replicas run in this process, in virtual time, on simulated disks and links. Encryption is not included.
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
    """Return the number of calls that cmkms makes during `work`, excluding calls from the simulator into cmkms."""
    profile = cProfile.Profile()
    profile.runcall(work)
    count = 0
    for (file, _, _), (*_, callers) in pstats.Stats(profile).stats.items():  # type: ignore[attr-defined]
        if file.startswith(SOURCE) or file == "~":  # "~" marks a built-in function
            count += sum(times[1] for (caller, _, _), times in callers.items() if caller.startswith(SOURCE))
    return count


def main() -> None:
    """Print the counts for a whole key and for key shares."""
    for name, threshold in (("whole key", 0), ("key shares", 2)):
        with tempfile.TemporaryDirectory(prefix="cmkms-bench-") as folder:
            cluster = Cluster(Path(folder), threshold=threshold).up()
            cluster.sentries[0].connect(cluster.leader)
            asked = [replace(decode_request(one), chain_id=CHAIN) for one in requests(1, WARM_UP_HEIGHTS + HEIGHTS)]
            warm_up = 3 * WARM_UP_HEIGHTS
            for request in asked[:warm_up]:
                cluster.ask(request)
            signing = calls(lambda: [cluster.ask(request) for request in asked[warm_up:]])  # noqa: B023 - called immediately
            idle = calls(lambda: cluster.run(IDLE_SECONDS))  # noqa: B023 - called immediately
        print(f"{name}: {signing / (3 * HEIGHTS):.0f} per signature, {idle / IDLE_SECONDS:.0f} per second when idle")


if __name__ == "__main__":
    main()
