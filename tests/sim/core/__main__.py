"""`python -m tests.sim.core`: search for a way in which code outside the safety core can cause a double-sign."""

import argparse
import json
import sys
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path

from tests.sim.core.search import hunt, search
from tests.sim.core.seeded_bugs import MISTAKES
from tests.support.provenance import provenance


def say(line):
    """Print a line and flush it."""
    sys.stdout.write(line + "\n")
    sys.stdout.flush()


def main():
    """Return 0 if there was no double-sign or, with `--mistakes`, if every seeded bug caused one."""
    parser = argparse.ArgumentParser(prog="python -m tests.sim.core", description=__doc__)
    parser.add_argument("--minutes", type=float, default=1.0, help="how long to search; with --mistakes, for each")
    parser.add_argument("--jobs", type=int, default=2)
    parser.add_argument("--first", type=int, default=0, metavar="SEED", help="begin with this life")
    parser.add_argument("--mistakes", action="store_true", help="make each deadly mistake in the core, and look for it")
    parser.add_argument("--out", type=Path, metavar="FILE", help="keep the sums")
    given = parser.parse_args()
    return _mistakes(given) if given.mistakes else _lives(given)


def _lives(given):
    began = time.monotonic()
    lives = 0
    seen = Counter()
    wrong = []
    for more, what, why in search(given.minutes * 60, given.jobs, given.first):
        lives = lives + more
        wrong = wrong + why
        seen.update(what)
        for line in why:
            say(line)
    found = {"lives": lives, "minutes": round((time.monotonic() - began) / 60, 1), **seen, "signed_twice": len(wrong)}
    say(", ".join(f"{count} {what.replace('_', ' ')}" for what, count in found.items()))
    _keep(given.out, found)
    return 1 if wrong else 0


def _mistakes(given):
    with ProcessPoolExecutor(given.jobs) as pool:
        found = dict(zip(MISTAKES, pool.map(partial(hunt, seconds=given.minutes * 60), MISTAKES), strict=True))
    for name, seed in found.items():
        say(f"{name}: {'NOT FOUND' if seed is None else f'seed {seed}'}")
    _keep(given.out, {"mistakes": len(found), "found": sum(seed is not None for seed in found.values())})
    return 1 if None in found.values() else 0


def _keep(path, found):
    if path is not None:
        path.write_text(json.dumps({**provenance("core.json"), **found}, indent=1) + "\n")


sys.exit(main())
