"""`python -m tests.sim.core`: search for a way in which code outside the safety core can cause a double-sign."""

import argparse
import json
import sys
import time
from collections import Counter
from pathlib import Path

from tests.sim.core.search import search
from tests.support.provenance import provenance


def say(line):
    """Print a line and flush it."""
    sys.stdout.write(line + "\n")
    sys.stdout.flush()


def main():
    """Return 0 if there was no double-sign."""
    parser = argparse.ArgumentParser(prog="python -m tests.sim.core", description=__doc__)
    parser.add_argument("--minutes", type=float, default=1.0, help="how long to search")
    parser.add_argument("--jobs", type=int, default=2)
    parser.add_argument("--first", type=int, default=0, metavar="SEED", help="begin with this life")
    parser.add_argument("--out", type=Path, metavar="FILE", help="keep the sums")
    given = parser.parse_args()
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
    if given.out is not None:
        given.out.write_text(json.dumps({**provenance("core.json"), **found}, indent=1) + "\n")
    return 1 if wrong else 0


sys.exit(main())
