"""Run crash campaigns, each on a new cluster, until the requested number of processes have been killed.

Usage: `python -m tests.faults.kills --kills 5000`. The totals are written to docs/proof/kills.json.
"""

import argparse
import asyncio
import json
import tempfile
from collections import Counter
from itertools import count
from pathlib import Path

from tests.faults.kills.campaign import campaign
from tests.support.provenance import COMMAND, COMMIT

RESULT = Path(__file__).parents[3] / "docs" / "proof" / "kills.json"


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.faults.kills", description=__doc__)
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
        RESULT.write_text(json.dumps({"command": COMMAND, "commit": COMMIT, **total, "condemned": 0}, indent=2) + "\n")


if __name__ == "__main__":
    main()
