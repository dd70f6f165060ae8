"""`python -m tests.sim.mutations`: search for seeded bugs, trace one, or write docs/design/proof/mutations.json."""

import os
import sys
from argparse import ArgumentParser
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from multiprocessing import get_context

from tests.sim.mutations.bug import BUGS
from tests.sim.mutations.hunt import hunt_by_name
from tests.sim.mutations.table import figures, summary
from tests.support.provenance import record_result

RESULT = "mutations.json"


def main(arguments=None):
    """Return 1 if any bug went undetected, otherwise 0."""
    parser = ArgumentParser(prog="python -m tests.sim.mutations", description=__doc__)
    parser.add_argument("name", nargs="*", help="part of the name of each bug to search for (default: all)")
    parser.add_argument("--table", action="store_true", help=f"write {RESULT}")
    parser.add_argument("--hunts", type=int, default=5, help="independent searches per bug")
    parser.add_argument("--jobs", type=int, default=os.cpu_count(), help="number of parallel jobs")
    parser.add_argument("--seed", type=int, help="run only this seed and print its trace")
    given = parser.parse_args(arguments)
    bugs = [bug for bug in BUGS if not given.name or any(part in bug.name for part in given.name)]
    if given.seed is not None:
        return _tell(bugs, given.seed)
    names = [bug.name for bug in bugs]
    with ProcessPoolExecutor(given.jobs, mp_context=get_context("spawn")) as pool:
        found = []
        for bug, catches in zip(bugs, pool.map(partial(hunt_by_name, times=given.hunts), names), strict=True):
            found.append((bug, catches))
            _say(f"{bug.name}: {', after seeds: '.join(summary(catches))}")
    if given.table:
        record_result(RESULT, figures(found))
    return int(any(None in catches for _, catches in found))


def _tell(bugs, seed):
    for bug in bugs:
        outcome = bug.run(seed)
        _say(f"== {bug.name}, seed {seed}")
        for line in (*outcome.story, *(outcome.violations or ["no violation was detected"])):
            _say(line)
    return 0


def _say(line):
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main())
