"""Fuzz every decoder in turn on all CPUs, with a new seed for each round.

Usage: `python -m tests.unit.fuzz --minutes N`. Writes the results to docs/design/proof/fuzzing.json and exits with 1
if there were failures.
"""

import argparse
import os
import sys
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from itertools import count

from tests.support.provenance import record_result
from tests.unit.fuzz.decoders import DECODERS
from tests.unit.fuzz.rounds import one_round


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.unit.fuzz", description=__doc__)
    parser.add_argument("--minutes", type=float, required=True)
    parser.add_argument("--seed", type=int, default=1000, help="of the first round")
    parser.add_argument("--jobs", type=int, default=os.cpu_count(), help="decoders at once")
    given = parser.parse_args()
    until = time.monotonic() + 60 * given.minutes
    inputs = Counter()
    failures = 0
    names = [decoder.name for decoder in DECODERS]
    with ProcessPoolExecutor(given.jobs) as pool:
        for seed in count(given.seed):
            if time.monotonic() > until:
                break
            for name, number, found in pool.map(one_round, names, [seed] * len(names)):
                inputs[name] += number
                failures += len(found)
                for why, data in found:
                    print(f"{name}: {why}\n  {data.hex()}", flush=True)  # noqa: T201
    record_result("fuzzing.json", {"inputs": inputs.total(), "failures": failures, "decoders": inputs})
    return int(failures > 0)


if __name__ == "__main__":
    sys.exit(main())
