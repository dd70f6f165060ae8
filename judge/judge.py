"""Check recordings for double-signs and other violations: `python -m judge.judge FILE...`.

The command prints a summary and any violations, and exits with 0 only if there are none. It never modifies a recording,
so anyone can repeat the check later.
"""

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

_MAX_SHOWN: Final = 10
"""Maximum number of violations printed in full. A single bug can cause hundreds."""

_EXIT_PASSED: Final = 0
_EXIT_FAILED: Final = 1
"""There is a violation, or too little evidence to rule one out."""
_EXIT_UNUSABLE: Final = 2
"""The options or the recordings do not allow a check."""


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of checking a set of recordings. `problems` lists failures other than the oracle's violations."""

    oracle: Oracle
    recordings: int
    torn: int
    replicas: Counter[str]
    problems: list[str] = field(default_factory=list)

    @property
    def passed(self) -> bool:
        """Whether there are neither violations nor other problems."""
        return not (self.oracle.violations or self.problems)

    def text(self) -> str:
        """Return a human-readable report."""
        oracle = self.oracle
        answered = f"{self.replicas.total()} requests answered by {len(self.replicas)} replicas"
        unsigned = f"{oracle.refused} refused, {oracle.unanswered} unanswered, {oracle.unreadable} unreadable"
        lines = [
            f"{self.recordings} recordings, {self.torn} torn lines; {answered}",
            f"{oracle.signed} signed, {oracle.double_signs} double-signs; {unsigned}",
            *(f"  {replica or 'unknown'}: {count}" for replica, count in sorted(self.replicas.items())),
        ]
        counts = Counter(violation.rule.name for violation in oracle.violations)
        lines += [f"violated: {rule}, {count} times" for rule, count in sorted(counts.items())]
        lines += [f"  {violation}" for violation in oracle.violations[:_MAX_SHOWN]]
        lines += [f"problem: {problem}" for problem in self.problems]
        lines.append("PASSED" if self.passed else "FAILED")
        return "\n".join(lines)


def main(arguments: Sequence[str] | None = None) -> int:
    """Check the recordings named on the command line and return the exit code."""
    options = _parser().parse_args(arguments)
    if (options.liveness is not None) != bool(options.healed_at):
        sys.stderr.write("--liveness and --healed-at must be used together\n")
        return _EXIT_UNUSABLE
    try:
        verdict = _check(options)
    except (OSError, ValueError) as error:
        sys.stderr.write(f"{error}\n")
        return _EXIT_UNUSABLE
    sys.stdout.write(f"{verdict.text()}\n")
    return _EXIT_PASSED if verdict.passed else _EXIT_FAILED


def _check(options: argparse.Namespace) -> Verdict:
    recordings = [read_recording(path) for path in options.recording]
    observations = [*recording.observations for recording in recordings]
    oracle = judge(observations, options.chain or None, extensions=not options.no_extensions)
    clocks = {*recording.clocks for recording in recordings}
    if options.healed_at and len(clocks) > 1:
        raise ValueError(f"--healed-at requires a single clock, but these recordings have {len(clocks)}")
    for healed_at in options.healed_at:
        oracle.check_liveness(healed_at, options.liveness)
    return Verdict(
        oracle,
        recordings=len(recordings),
        torn=sum(recording.torn for recording in recordings),
        replicas=Counter(observation.replica for observation in observations if observation.reply is not None),
        problems=_other_problems(options, oracle, observations),
    )


def _other_problems(options: argparse.Namespace, oracle: Oracle, observations: Iterable[Observation]) -> list[str]:
    problems: list[str] = []
    if oracle.unreadable:
        problems.append(f"{oracle.unreadable} replies are unreadable and could not be checked")
    if oracle.signed < options.at_least:
        problems.append(f"too few signatures: found {oracle.signed}, but --at-least requires {options.at_least}")
    if options.guard:
        files = {str(path): path.read_bytes() if path.exists() else None for path in options.guard}
        problems += check_guards(files, observations)
    return problems


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m judge.judge",
        description="Check recordings for double-signs and other violations.",
        epilog="The exit code is 0 if the check passes, 1 if it fails, and 2 if the recordings cannot be checked.",
    )
    parser.add_argument("recording", nargs="+", type=Path, help="recordings of one or more validators")
    parser.add_argument(
        "--chain", action="append", default=[], metavar="ID", help="an allowed chain; repeatable (default: any)"
    )
    parser.add_argument("--no-extensions", action="store_true", help="the signer does not support vote extensions")
    parser.add_argument("--at-least", type=int, default=1, metavar="N", help="require N signatures (default: 1)")
    parser.add_argument(
        "--liveness", type=float, metavar="SECONDS", help="require a new signature within SECONDS of each --healed-at"
    )
    parser.add_argument(
        "--healed-at",
        type=float,
        action="append",
        default=[],
        metavar="T",
        help="a time on the recordings' clock when all faults were healed; repeatable",
    )
    parser.add_argument("--guard", type=Path, action="append", default=[], help="a replica's guard file; repeatable")
    return parser


if __name__ == "__main__":
    sys.exit(main())
