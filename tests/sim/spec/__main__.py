"""Check the Promela models exhaustively with Spin, and print a counterexample for each broken variant.

`make spec` runs every case. The cases are in cases.py, the rules are in docs/design/spec/, and spin.py locates Spin. An
incomplete search is always an error, never a result.
"""

# ruff: noqa: T201 - a command that prints its results

import argparse
import json
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from release.proof import COVERAGE, ROOT, digest
from tests.sim.spec.cases import CASES, Case, Expected
from tests.sim.spec.spin import MissingError, compiler, spin

MODELS: Final = ROOT / "docs/design/spec"
SECONDS: Final = 1800
"""Timeout for one search. The longest takes a few minutes."""
MEGABYTES: Final = 12_000
"""Memory limit for one search. Exceeding it is an error."""
DEPTH: Final = 1_000_000
"""Maximum search depth. The longest paths have fewer than 1,000 steps."""
FOR_ALL: Final = ("-w", "-DSAFETY", "-DNOREDUCE", "-DNOFAIR", f"-DMEMLIM={MEGABYTES}")
"""Flags for every search. Without partial order reduction or compression, every state is visited and stored exactly."""
SHORTEST: Final = "-DBFS"
FAST: Final = "-O1"
"""Optimization for the larger cases only. The small ones take longer to compile than to search."""
CUT_SHORT: Final = ("max search depth too small", "out of memory", "resource limit", "hash table full", "aborting")


class SpecError(Exception):
    """A tool failed or produced unexpected output."""


@dataclass(frozen=True, slots=True)
class Result:
    """The outcome of one case: the states visited, the search depth, and the trace of any violation."""

    case: Case
    violated: bool
    states: int
    depth: int
    seconds: float
    trace: tuple[str, ...]

    @property
    def as_expected(self) -> bool:
        """Whether the outcome matches the case's expectation."""
        return self.violated == (self.case.expected is not Expected.HOLDS)

    @property
    def verdict(self) -> str:
        """The outcome as a single word."""
        if self.violated:
            return "reached" if self.case.expected is Expected.REACHED else "VIOLATED"
        return "holds"


def check(case: Case, folder: Path) -> Result:
    """Check one case in an empty directory.

    Raises:
        SpecError: If a tool failed, or the search was not exhaustive.
        MissingError: If a required tool is missing.
    """
    shutil.copy(MODELS / f"{case.model}.pml", folder)
    (folder / "instance.pml").write_text(case.instance)
    cc = compiler()
    _run(folder, spin(), f"-P{cc} -E -x c", "-a", f"{case.model}.pml")
    # Search breadth-first when a violation is expected, so that the counterexample is as short as possible.
    order = () if case.expected is Expected.HOLDS else (SHORTEST,)
    speed = () if case.quick else (FAST,)
    _run(folder, cc, *FOR_ALL, *order, *speed, "-o", "pan", "pan.c")
    begun = time.monotonic()
    output = _run(folder, str(folder / "pan"), f"-m{DEPTH}")
    seconds = time.monotonic() - begun
    errors = _number(output, r"errors: (\d+)")
    if any(sign in output for sign in CUT_SHORT) or (errors and "assertion violated" not in output):
        raise SpecError(f"{case.name}: the search did not come to its end:\n{output}")
    trace = _told(_run(folder, str(folder / "pan"), "-r", "-S", lenient=True)) if errors else ()
    states = _number(output, r"(\d+) states, stored")
    depth = _number(output, r"depth reached (\d+)")
    return Result(case, bool(errors), states, depth, seconds, trace)


def _run(folder: Path, *command: str, lenient: bool = False) -> str:
    done = subprocess.run(
        command, cwd=folder, capture_output=True, text=True, timeout=SECONDS, check=False, stdin=subprocess.DEVNULL
    )
    # pan exits with 0 whatever a search finds, but not when it replays a counterexample.
    if done.returncode != 0 and not lenient:
        raise SpecError(f"{' '.join(command)} failed:\n{done.stdout[-2000:]}{done.stderr[-2000:]}")
    return done.stdout + done.stderr


def _number(output: str, pattern: str) -> int:
    found = re.search(pattern, output)
    if found is None:
        raise SpecError(f"expected {pattern!r} in:\n{output[-2000:]}")
    return int(found[1])


def _told(replay: str) -> tuple[str, ...]:
    """Return the model's own description of each step in a replay."""
    return tuple(line.strip()[2:] for line in replay.splitlines() if line.strip().startswith("@ "))


def _check_all(cases: Iterable[Case], say: Callable[[str], object]) -> list[Result]:
    results: list[Result] = []
    for case in cases:
        with tempfile.TemporaryDirectory(prefix="cmkms-spec-") as folder:
            result = check(case, Path(folder))
        results.append(result)
        wrong = "" if result.as_expected else f"   <<< expected: {case.expected.value}"
        say(
            f"{case.name:<24} {result.verdict:<9} {result.states:>11,} states  depth {result.depth:>4}  "
            f"{result.seconds:7.1f} s{wrong}"
        )
        say(f"    {case.about}")
        if not result.as_expected or case.expected is Expected.VIOLATED:
            for number, step in enumerate(result.trace, 1):
                say(f"    {number:2}. {step}")
    return results


def _report(results: list[Result]) -> str:
    """Return the results as JSON, with the digest of the model that they cover."""
    model = digest(COVERAGE["docs/design/spec/results.json"])
    return json.dumps({"digest": model, "cases": [_record(one) for one in results]}, indent=2) + "\n"


def _record(one: Result) -> dict[str, object]:
    record: dict[str, object] = {
        "name": one.case.name,
        "about": one.case.about,
        "expected": one.case.expected.value,
        "verdict": one.verdict,
        "states": one.states,
        "depth": one.depth,
        "seconds": round(one.seconds),
    }
    if one.verdict == "VIOLATED":
        record["counterexample"] = one.trace
    return record


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.sim.spec", description="Check the models with Spin.")
    parser.add_argument("--quick", action="store_true", help="only the small cases: seconds")
    parser.add_argument("--only", action="append", metavar="CASE", help="only this case; repeat")
    parser.add_argument("--results", type=Path, metavar="FILE", help="write the results there, as JSON")
    return parser.parse_args()


def main() -> int:
    """Check the selected cases. Return 0 if all match expectations, 1 if any do not, and 2 if none could be run."""
    given = _arguments()
    cases = [case for case in CASES if (case.quick or not given.quick) and (not given.only or case.name in given.only)]
    if not cases:
        print(f"no such case; there are: {', '.join(case.name for case in CASES)}")
        return 2
    try:
        results = _check_all(cases, lambda line: print(line, flush=True))
    except MissingError as error:
        print(f"the model was not checked: {error}", file=sys.stderr)
        return 2
    if given.results is not None:
        given.results.write_text(_report(results))
    wrong = [one.case.name for one in results if not one.as_expected]
    states = sum(one.states for one in results if one.case.expected is Expected.HOLDS)
    print(f"{len(results) - len(wrong)} cases as expected, {len(wrong)} not; it holds in {states:,} states")
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
