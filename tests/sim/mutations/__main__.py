"""Change cmkms in one place at a time, and check that a simulation or a test notices. See README.md."""

import sys
from argparse import ArgumentParser
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from multiprocessing import get_context

from tests.sim.mutations import targets

# Some operator mutants take effect only while their module is first imported, so nothing may import cmkms before.
lazy from tests.sim.mutations.hunt import BUGS, hunt
lazy from tests.support.provenance import record_result

RESULT = "mutations.json"
_OFFSET = 1000
"""Keeps the published searches off the seeds that the tests try."""

_say = partial(print, flush=True)


def main(arguments=None):
    """Return 1 if any change went undetected, otherwise 0."""
    parser = ArgumentParser(prog="python -m tests.sim.mutations", description=__doc__)
    parser.add_argument("name", nargs="*", help="part of the name of each bug or module to check (default: all)")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--operators", action="store_true", help="mutate the targets, named as MODULE[:SCOPE,...]")
    mode.add_argument("--table", action="store_true", help=f"search for the bugs that state a rule, and write {RESULT}")
    mode.add_argument("--seed", type=int, help="run only this seed and print its trace")
    parser.add_argument("--jobs", type=int, help="the number of bugs to search for at once (default: one per core)")
    given = parser.parse_args(arguments)
    parts = given.name or [""]
    if given.operators:
        return int(not targets.check(parts))
    names = [name for name in BUGS if any(part in name for part in parts)]
    if not names:
        parser.error("no bug has such a name")
    if given.seed is not None:
        _trace(names, given.seed)
        return 0
    if given.table:
        catches = _search([name for name in names if BUGS[name].rule], given.jobs, offset=_OFFSET)
        rows = [_row(name, catch) for name, catch in catches.items()]
        record_result(RESULT, {"detected": sum(catch is not None for catch in catches.values()), "bugs": rows})
    else:
        catches = _search(names, given.jobs, offset=0)
    return int(None in catches.values())


def _search(names, jobs, offset):
    catches = {}
    with ProcessPoolExecutor(jobs, mp_context=get_context("spawn")) as pool:
        for name, catch in zip(names, pool.map(partial(hunt, offset=offset), names), strict=True):
            catches[name] = catch
            _say(f"{name}: {catch.check}, with seed {catch.seed}" if catch else f"{name}: NOT DETECTED")
    return catches


def _row(name, catch):
    bug = BUGS[name]
    return {
        "name": name,
        "effect": bug.effect,
        "rule": bug.rule,
        "simulation": bug.simulation.name,
        "detected_by": catch and catch.check,
        "seeds_needed": catch and catch.tried,
    }


def _trace(names, seed):
    for name in names:
        outcome = BUGS[name].run(seed)
        _say(f"== {name}, seed {seed}", *outcome.story, *outcome.violations or ["no violation was detected"], sep="\n")


if __name__ == "__main__":
    sys.exit(main())
