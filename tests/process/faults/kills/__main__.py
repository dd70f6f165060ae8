"""Run crash campaigns, each on a new cluster, until the requested number of processes have been killed.

Usage: `python -m tests.process.faults.kills --kills 5000`. A violation raises an exception. Only a run without one
writes its totals to docs/design/proof/kills.json.
"""

import argparse
import asyncio
import tempfile
from collections import Counter
from itertools import count
from pathlib import Path

from tests.process.faults.kills.campaign import campaign
from tests.support.provenance import record_result


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.process.faults.kills", description=__doc__)
    parser.add_argument("--kills", type=int, default=5000)
    parser.add_argument("--seed", type=int, default=1, help="of the first campaign")
    given = parser.parse_args()
    total = Counter()
    for seed in count(given.seed):
        if total["kills"] >= given.kills:
            break
        with tempfile.TemporaryDirectory(prefix="cmkms-kills-") as directory:
            total += asyncio.run(campaign(Path(directory), seed, 100, 600))
        total["births"] += 1
        print(dict(total), flush=True)  # noqa: T201
    record_result("kills.json", total)


if __name__ == "__main__":
    main()
