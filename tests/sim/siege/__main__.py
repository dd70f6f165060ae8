"""`python -m tests.sim.siege`: simulate a malicious replica, for a range of seeds or a number of minutes."""

import argparse
import json
import sys
import time
import traceback
from collections import Counter
from itertools import count
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

from tests.sim.siege import replicas, shares
from tests.support.provenance import provenance

KINDS = (shares, replicas)
"""The simulations that seeds alternate between: minutes of resharing only, and seconds of a full cluster."""


def live(seed):
    """Run one seed and return its counts."""
    with TemporaryDirectory(prefix="cmkms-siege-") as folder:
        return KINDS[seed % len(KINDS)].live(Random(seed), Path(folder))


def main(arguments=None):
    """Return 1 if any invariant was violated, otherwise 0."""
    parser = argparse.ArgumentParser(prog="python -m tests.sim.siege", description=__doc__)
    parser.add_argument("--seeds", default="1-20", help="FROM-TO, or FROM alone with --minutes")
    parser.add_argument("--minutes", type=float, help="go on from the first seed for so long")
    parser.add_argument("--out", type=Path, help="write the sums there, as JSON")
    given = parser.parse_args(arguments)
    first, _, last = given.seeds.partition("-")
    seeds = range(int(first), int(last or first) + 1) if given.minutes is None else count(int(first))
    begun = time.monotonic()
    sums = Counter()
    failed = {}
    reported = {}
    for lives, seed in enumerate(seeds, 1):
        if given.minutes is not None and time.monotonic() > begun + 60 * given.minutes:
            break
        try:
            sums.update(live(seed))
        except Exception as error:  # noqa: BLE001 - any exception means that the run has failed
            failed[seed] = f"{type(error).__name__}: {error}"[:500]
            _say(f"seed {seed}: {''.join(traceback.format_exception(error)[-4:])}")
        reported = {
            **provenance("siege.json"), "lives": lives, "first_seed": int(first),
            "minutes": round((time.monotonic() - begun) / 60, 1), "failed": failed,
            "seen": {name: round(number) for name, number in sorted(sums.items())},
        }  # fmt: skip
        if given.out is not None:
            given.out.write_text(json.dumps(reported, indent=2) + "\n", encoding="utf-8")
    _say(json.dumps(reported, indent=2))
    return int(bool(failed))


def _say(line):
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main())
