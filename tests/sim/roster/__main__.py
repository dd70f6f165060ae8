"""`python -m tests.sim.roster`: model-check the membership change protocol."""

import argparse
import json
import sys
import time
from collections import Counter
from pathlib import Path

from tests.sim.roster import elections, random_runs, starting_watermark, states, termination
from tests.support.provenance import provenance

MOST = 300_000
"""The state limit per case, which bounds it to about a minute and half a gigabyte of memory."""


def of_size(members, needed, liars=0, ballots=0):
    """Return a human-readable label for a configuration."""
    words = f"{needed} of {members}"
    words += f", {liars} lie" * bool(liars)
    return words + f", {ballots} ballots" * bool(ballots)


def searches():
    """Yield the report section, name and function of each search, quickest first."""
    for size in starting_watermark.SIZES:
        yield "sets of statements", of_size(*size), lambda size=size: starting_watermark.judge(*size)
    for size in termination.SIZES:
        yield "starts of a change", of_size(*size), lambda size=size: termination.search(*size)[0]
    for size in elections.SIZES[:-1]:
        yield "states of elections", of_size(*size), lambda size=size: counted(elections.Election(*size))
    for name, case in states.CASES.items():
        yield "states of guards", name, lambda case=case: counted(states.Search(case))
    for size in elections.SIZES[-1:]:
        yield "states of elections", of_size(*size), lambda size=size: counted(elections.Election(*size))


def counted(search):
    """Run a search and return the number of states visited, followed by "+" if it reached the limit."""
    number = search.run(MOST)
    return number if search.is_complete else f"{number}+"


def live(until, first, failed):
    """Run random seeds until the time `until`, and return their event counts."""
    seen = Counter()
    while time.monotonic() < until:
        seed = first + seen["lives"]
        size = random_runs.SIZES[seed % len(random_runs.SIZES)]
        seen["lives"] += 1
        try:
            seen.update(random_runs.Life(seed, *size).live())
        except Exception as error:  # noqa: BLE001 - any exception means that the run has failed
            failed[f"seed {seed}"] = repr(error)[:500]
    return dict(seen)


def total(part):
    """Return the sum of the figures in a report section."""
    return sum(int(str(number).rstrip("+")) for number in part.values())


def main(arguments=None):
    """Return 1 if any invariant was violated, otherwise 0."""
    parser = argparse.ArgumentParser(prog="python -m tests.sim.roster", description=__doc__)
    parser.add_argument("--minutes", type=float, default=10.0, help="no search begins later; random lives take a tenth")
    parser.add_argument("--seed", type=int, default=1, help="the first life")
    parser.add_argument("--out", type=Path, help="write the figures there, as JSON, after each search")
    given = parser.parse_args(arguments)
    begun = time.monotonic()
    figures = {}
    failed = {}
    skipped = []
    figures["lives"] = live(begun + 6 * given.minutes, given.seed, failed)
    for part, name, search in searches():
        if time.monotonic() > begun + 60 * given.minutes:
            skipped.append(name)
            continue
        try:
            figures.setdefault(part, {})[name] = search()
        except AssertionError as broken:
            failed[name] = str(broken)
        say(f"{part}, {name}: {failed.get(name) or figures[part][name]}")
        reported = {
            **provenance("roster.json"), "failed": failed,
            "states": total(figures.get("states of guards", {})) + total(figures.get("states of elections", {})),
            "lives": figures["lives"]["lives"],
            "figures": figures,
        }  # fmt: skip
        if given.out is not None:
            given.out.write_text(json.dumps(reported, indent=2) + "\n", encoding="utf-8")
    say(f"{len(failed)} failed: {', '.join(failed)}; no time for {', '.join(skipped) or 'nothing'}")
    return int(bool(failed))


def say(line):
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main())
