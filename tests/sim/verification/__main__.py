"""`python -m tests.sim.verification`: search guard verification."""

import json
import sys
from argparse import ArgumentParser
from pathlib import Path

from tests.sim.verification.exceptions import EXCEPTIONS
from tests.sim.verification.search import SETUPS, Search, describe
from tests.support.provenance import provenance

_SUMMARY = (
    "{setup}: no violation in {states:,} states to depth {depth} and {walks:,} walks; of {trials:,} trials, "
    "{excusable_share:.1%} were excusable in advance and {double_signed_share:.1%} double-signed"
)


def main(arguments=None):
    """Return 1 if there is a violation."""
    parser = ArgumentParser(prog="python -m tests.sim.verification", description=__doc__)
    parser.add_argument("--setup", choices=SETUPS, help="search only this deployment")
    parser.add_argument("--depth", type=int, help="the number of events (default: the depth of the proof)")
    parser.add_argument("--walks", type=int, help="the number of random walks (default: as many as in the proof)")
    parser.add_argument("--out", type=Path, help="write the results to this JSON file")
    given = parser.parse_args(arguments)
    limits = {name: value for name in ("depth", "walks") if (value := getattr(given, name)) is not None}
    rows = []
    traces = {}
    for name in [given.setup] if given.setup else SETUPS:
        effort = SETUPS[name].proof._replace(**limits)
        search = Search(SETUPS[name]).run(effort)
        if search.counterexample:
            _say(f"{name}: {search.counterexample}")
            return 1
        counts = search.counts
        shares = {f"{kind}_share": round(counts[kind] / counts["trials"], 3) for kind in ("excusable", "double_signed")}
        rows.append({"setup": name, **effort._asdict(), **counts, **shares})
        _say(_SUMMARY.format_map(rows[-1]))
        for kind, trace in search.witnesses.items():
            traces[kind] = min(traces.get(kind, trace), trace, key=len)
    traces = {name: traces[name] for name in EXCEPTIONS if name in traces}
    for name, trace in traces.items():
        _say(describe(f"exception {name}:", trace))
    if given.out:
        totals = {kind: sum(row.get(kind, 0) for row in rows) for kind in ("states", "walks", "walk_events", "trials")}
        report = {**provenance("verification.json"), **totals, "searches": rows, "exceptions": traces}
        given.out.write_text(json.dumps(report, indent=2) + "\n", encoding="utf-8")
    return 0


def _say(text):
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main())
