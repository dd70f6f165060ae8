"""`python -m tests.sim.verification`: search guard verification exhaustively, or trace a seeded bug."""

import json
import sys
from argparse import ArgumentParser
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

from tests.sim.verification.bugs import BUGS
from tests.sim.verification.search import SETUPS, describe, search
from tests.support.provenance import COMMAND, COMMIT


def main(arguments=None):
    """Return 1 if there is a violation."""
    bugs = {bug.name: bug for bug in BUGS}
    parser = ArgumentParser(prog="python -m tests.sim.verification", description=__doc__)
    parser.add_argument("--setup", choices=SETUPS, help="search only this deployment")
    parser.add_argument("--depth", type=int, help="the number of events (default: the depth of the proof)")
    parser.add_argument("--bug", choices=bugs, help="print the shortest counterexample with this seeded bug")
    parser.add_argument("--out", type=Path, help="write the results to this JSON file")
    given = parser.parse_args(arguments)
    if given.bug:
        _say(bugs[given.bug].search().counterexample or "no violation was found")
        return 0
    names = [given.setup] if given.setup else list(SETUPS)
    depths = [given.depth or SETUPS[name].proof_depth for name in names]
    rows, traces = [], {}
    with ProcessPoolExecutor(2) as pool:
        results = pool.map(search, map(SETUPS.get, names), depths)
        for name, depth, result in zip(names, depths, results, strict=True):
            _say(f"{name}: {result.states:,} states to depth {depth}; {result.counterexample or 'no violation'}")
            if result.counterexample:
                return 1
            rows.append({"setup": name, "depth": depth, "states": result.states})
            for kind, trace in result.traces.items():
                traces[kind] = min(traces.get(kind, trace), trace, key=len)
    for name, trace in traces.items():
        _say(describe(f"exception {name}", trace))
    if given.out:
        states = sum(row["states"] for row in rows)
        report = {"command": COMMAND, "commit": COMMIT, "states": states, "searches": rows, "exceptions": traces}
        given.out.write_text(json.dumps(report, indent=2) + "\n", encoding="utf-8")
    return 0


def _say(text):
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main())
