"""Check recordings for double-signs and other violations: `python -m judge.judge FILE...`.

The command prints a summary and any violations, and exits with 0 only if there are none. It never modifies a recording,
so anyone can repeat the check later.
"""

from __future__ import annotations

import argparse
import sys
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from judge.guard_files import check_guards
from judge.observation import Observation
from judge.oracle import Oracle, judge
from judge.recorder import read_recording

__all__ = ["Verdict", "main"]

_SHOWN: Final = 10
"""Maximum number of violations printed in full. A single bug can cause hundreds."""

_KEPT = 0
_BROKEN = 1
_UNUSABLE = 2
"""Exit codes: no violations; violations or insufficient evidence; unusable recordings."""


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of checking a set of recordings. `objections` lists problems other than the oracle's violations."""

    oracle: Oracle
    recordings: int
    torn: int
    replicas: Counter[str]
    objections: list[str] = field(default_factory=list)

    @property
    def good(self) -> bool:
        """Whether there are neither violations nor objections."""
        return not (self.oracle.violations or self.objections)

    def text(self) -> str:
        """Return a human-readable report."""
        oracle = self.oracle
        answered = f"{self.replicas.total()} requests answered by {len(self.replicas)} replicas"
        unsigned = f"{oracle.refused} refused, {oracle.unanswered} unanswered, {oracle.unreadable} unreadable"
        lines = [
            f"{self.recordings} recordings, {self.torn} torn lines; {answered}",
            f"{oracle.signed} signed, {oracle.double_signs} double signs; {unsigned}",
            *(f"  {replica or 'unknown'}: {count}" for replica, count in sorted(self.replicas.items())),
        ]
        counts = Counter(violation.rule.name for violation in oracle.violations)
        lines += [f"broken: {rule}, {count} times" for rule, count in sorted(counts.items())]
        lines += [f"  {violation}" for violation in oracle.violations[:_SHOWN]]
        lines += [f"objection: {objection}" for objection in self.objections]
        return "\n".join([*lines, "every promise kept" if self.good else "NOT GOOD"])


def main(arguments: Sequence[str] | None = None) -> int:
    """Check the recordings named on the command line and return the exit code."""
    options = _parser().parse_args(arguments)
    if (options.liveness is None) != (not options.healed_at):
        sys.stderr.write("--liveness and --healed-at belong together\n")
        return _UNUSABLE
    try:
        verdict = _judge(options)
    except (OSError, ValueError) as error:
        sys.stderr.write(f"{error}\n")
        return _UNUSABLE
    sys.stdout.write(f"{verdict.text()}\n")
    return _KEPT if verdict.good else _BROKEN


def _judge(options: argparse.Namespace) -> Verdict:
    recordings = [read_recording(path) for path in options.recording]
    observations = [seen for recording in recordings for seen in recording.observations]
    oracle = judge(observations, options.chain or None, extensions=not options.no_extensions)
    clocks = {clock for recording in recordings for clock in recording.clocks}
    if options.healed_at and len(clocks) > 1:
        raise ValueError(f"--healed-at is a moment of one clock; these recordings have {len(clocks)}")
    for healed_at in options.healed_at:
        oracle.check_liveness(healed_at, options.liveness)
    return Verdict(
        oracle,
        recordings=len(recordings),
        torn=sum(recording.torn for recording in recordings),
        replicas=Counter(seen.replica for seen in observations if seen.reply is not None),
        objections=_objections(options, oracle, observations),
    )


def _objections(options: argparse.Namespace, oracle: Oracle, observations: Iterable[Observation]) -> list[str]:
    found: list[str] = []
    if oracle.unreadable:
        found.append(f"{oracle.unreadable} answers cannot be read, and so not be judged")
    if oracle.signed < options.at_least:
        found.append(f"{oracle.signed} signatures prove nothing: at least {options.at_least} were wanted")
    if options.guard:
        files = {str(path): path.read_bytes() if path.exists() else None for path in options.guard}
        found += check_guards(files, observations)
    return found


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m judge.judge",
        description="Judge what signers answered. Exit code 0: every promise kept; 1: not; 2: cannot be judged.",
    )
    parser.add_argument("recording", nargs="+", type=Path, help="files of recorders, of one validator or several")
    parser.add_argument("--chain", action="append", default=[], metavar="ID", help="a configured chain (else any)")
    parser.add_argument("--no-extensions", action="store_true", help="the signer knows no vote extensions")
    parser.add_argument("--at-least", type=int, default=1, metavar="N", help="so many signatures, or it proves nothing")
    parser.add_argument("--liveness", type=float, metavar="SECONDS", help="a new signature within SECONDS of each ...")
    parser.add_argument(
        "--healed-at", type=float, action="append", default=[], metavar="T", help="... of these moments"
    )
    parser.add_argument("--guard", type=Path, action="append", default=[], help="the guard file of each replica")
    return parser


if __name__ == "__main__":
    sys.exit(main())
