"""Copy the published results into the tables that show them.

The pages are written by hand. A row's first cell names a result, with a link or a code span, and this module fills in
the other cells.
"""

import json
import re
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from statistics import median
from typing import Any

from docgen import DOCS, ROOT

DESIGN = DOCS / "design"
Rows = Iterator[tuple[str, list[str]]]
"""The text that identifies each row, and the cells that follow its first."""

SUMMARIES = {
    "simulation": "{seeds:,} seeds, {simulated_hours} simulated hours, {faults_in_all:,} faults, "
    "{places_signed:,} votes and proposals, {violations} violations",
    "core": "{lives:,} key lifetimes, {signatures:,} votes, {changes:,} membership changes, "
    "{signed_twice} double-signs",
    "verification": "{states:,} states, {walks:,} walks, no double-sign outside the exceptions",
    "mutations": "{detected} of {bugs}",
    "roster": "{states:,} states, {lives:,} random runs, {failed} failures",
    "siege": "{lives:,} runs, {seen[things said]:,} messages from the attacker, {failed} failures",
    "kills": "{kills:,} kills, {signatures:,} signatures, {refused:,} requests refused, no double-sign",
    "liveness": "{cases} kinds of fault, no double-sign, [signing always resumed](#signing-gaps-by-fault)",
    "relay": "{simulated_hours} simulated hours, {faults:,} faults, {signatures:,} signatures, {violations} invalid, "
    "{late} late while at most one replica was faulty",
    "power": "{cuts:,} power failures, {signatures:,} signatures, {violations} violations",
    "fuzzing": "{decoders} decoders, {inputs:,} inputs, {failures} failures",
    "precommits": "{blocks:,} blocks, {leaders_killed} leaders killed, {missed} precommits missed",
    "outages": "{cases} faults and procedures, [no double-sign](#missed-blocks-with-and-without-the-relay)",
    "soak": "{blocks:,} blocks, {leaders_killed} leaders killed, no precommit missed, [no leak](#soak-test)",
}
"""What each campaign's row says. Where a claim has no figure, a failure ends the run before it writes a result."""
_COUNTED = frozenset({"failed", "violations", "missed", "cases", "decoders", "bugs"})
"""Fields that may hold a collection, of which the summary shows the length."""

_OUTPUT_OPTION = re.compile(r" (?:--out |--json |OUT=)\S+")
"""Left out of the commands shown, so that a reader who runs one does not overwrite the published result."""


def result(name: str) -> dict[str, Any]:
    """Return the contents of a result file."""
    return json.loads((DESIGN / "proof" / f"{name}.json").read_text(encoding="utf-8"))


def pages() -> dict[Path, str]:
    """Return the content of each page, with current figures."""
    tables = {
        DESIGN / "proof/README.md": {
            "Campaigns": _campaigns(),
            "Resource usage": _soak(),
            "Signing gaps by fault": _gaps(),
            "Missed blocks with and without the relay": _outages(),
            "Routine work": _outages(),
        },
        ROOT / "benchmarks/README.md": {
            "Signing latency": _latency(),
            "Failover": _failover(),
            "Power failures": _power_comparison(),
        },
    }
    return {path: fill(path.read_text(encoding="utf-8"), sections) for path, sections in tables.items()}


def fill(page: str, sections: dict[str, Rows]) -> str:
    """Fill in the first table of each section. Every row must name exactly one result."""
    for heading, rows in sections.items():
        cells = dict(rows)
        table = re.search(rf"(?ms)^##+ {heading}\n.*?^\|---[^\n]*\n((?:\|[^\n]*\n)+)", page)
        if table is None:
            raise ValueError(f'there is no table under the heading "{heading}"')
        lines = []
        for label in (line.split("|")[1].strip() for line in table[1].splitlines()):
            keys = [key for key in cells if key in label]
            if len(keys) != 1:
                raise ValueError(f'the row "{label}" names {len(keys)} results')
            lines.append(f"| {' | '.join([label, *cells[keys[0]]])} |\n")
        page = page[: table.start(1)] + "".join(lines) + page[table.end(1) :]
    return page


def _campaigns() -> Rows:
    for name, summary in SUMMARIES.items():
        fields = result(name)
        counts = {key: len(fields[key]) for key in _COUNTED & fields.keys() if not isinstance(fields[key], int)}
        command = _OUTPUT_OPTION.sub("", fields["command"])
        yield f"({name}.json)", [f"`{command}`", summary.format_map(fields | counts)]
    yield "results.json", _model_checking()


def _model_checking() -> list[str]:
    cases = json.loads((DESIGN / "spec/results.json").read_text(encoding="utf-8"))["cases"]
    states = [case["states"] for case in cases if case["verdict"] == "holds"]
    violations = sum(case["verdict"] == "VIOLATED" for case in cases)
    summary = f"{len(states)} configurations, {sum(states):,} states; {violations} variants without one rule fail"
    return ["`make spec`", summary]


def _soak() -> Rows:
    for process, used in result("soak")["resources"].items():
        yield f"`{process}`", [f"{peaks['warm_up']:,} / {peaks['after']:,}" for peaks in used.values()]


def _gaps() -> Rows:
    for case, runs in result("liveness")["cases"].items():
        gaps = [[run[phase] for run in runs] for phase in ("silence", "afterwards")]
        yield f"`{case}`", [f"{median(each):.2f} / {max(each):.2f}" for each in gaps]


def _outages() -> Rows:
    for case, measured in result("outages")["cases"].items():
        costs = [measured.get(setup) for setup in ("without", "with")]
        yield f"`{case}`", [f"{max(cost['missed'])} missed, {max(cost['seconds'])} s" if cost else "" for cost in costs]


def _latency() -> Rows:
    signers = {row["signer"]: row for row in result("latency")["signers"]}
    reference = signers["priv_val_server"]["p50"]
    for name, row in signers.items():
        times = [f"{row['p50']:.2f}", f"{row['p99']:.1f}", f"{row['cpu_ms_per_signature']:.1f}"]
        yield f"`{name}`", [*times, f"{row['p50'] / reference:.2f}"]


def _failover() -> Rows:
    gaps = defaultdict(list)
    for fault in result("failover")["faults"]:
        gaps[fault["case"]].append(fault["silence_ms"])
    for case, each in gaps.items():
        yield f"`{case}`", [str(len(each)), f"{median(each):.0f}", f"{max(each):.0f}"]


def _power_comparison() -> Rows:
    columns = ("power failures", "signatures", "double-signs", "refused", "failures to restart")
    for signer, counts in result("power_comparison")["signers"].items():
        yield signer, [f"{counts[column]:,}" for column in columns]
