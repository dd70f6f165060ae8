"""Run sequences of operator procedures against real processes, checking the cluster after each step.

If no steps are given, every procedure runs on its own and in every ordered pair.
"""

import argparse
import os
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import FIRST_COMPLETED, ProcessPoolExecutor, wait
from dataclasses import replace
from itertools import count, islice, takewhile
from multiprocessing import get_context
from pathlib import Path

import pytest

from tests.process.drills import drill, plans
from tests.process.drills.drill import Report, Setting, Verdict
from tests.process.drills.events import DURING
from tests.process.drills.layout import STARTS
from tests.process.drills.secrets.drill import START as SECRETS
from tests.process.drills.secrets.drill import SecretsPlan
from tests.process.drills.secrets.procedures import PROCEDURES
from tests.process.drills.steps import STEPS
from tests.support import child_processes, releases

_REPOSITORY = Path(__file__).resolve().parents[3]
_SLICE_SIZE = 8
"""Drills per run of `.ci/extended`, which take about 90 seconds on two cores."""
_SECRETS_SLICE_SIZE = 3


def _parse_arguments():
    parser = argparse.ArgumentParser(prog="python -m tests.process.drills", description=__doc__)
    add = parser.add_argument
    add("steps", nargs="*", metavar="STEP", help="run this sequence; PROCEDURE+EVENT strikes during the procedure")
    add("--list", action="store_true", help="list the steps")
    add("--start", action="append", choices=[*STARTS, "all", SECRETS], help="starting point; repeat for several")
    add("--seed", type=int, default=0, help="seed of a sequence, or the first seed of --random")
    add("--thorough", action="store_true", help="kill and reboot replicas after every step, not only after the last")
    add("--events", action="store_true", help="include the events in the pairs")
    add("--common", action="store_true", help="leave out the rare procedures")
    add("--only", metavar="STEP,...", help="build pairs or random sequences from these steps only")
    add("--with", dest="including", metavar="STEP,...", help="run only the pairs that contain one of these steps")
    add("--singles", action="store_true", help="run each step alone, and no pairs")
    add("--turn", type=int, help=f"run this slice of {_SLICE_SIZE} pairs, from all starting points and with events")
    add("--random", type=float, metavar="MINUTES", help="start random sequences for this long, and shrink failures")
    add("--length", type=int, default=6, help="steps in a random sequence (default: %(default)s)")
    add("--no-shrink", action="store_true", help="report failing random sequences as they are")
    add("--failed", type=Path, metavar="FILE", help="repeat the drills in the failed.txt of an earlier run")
    add("--release", metavar="COMMIT", help="test this commit instead of the working tree")
    add("--jobs", "-j", type=int, default=2 * len(os.sched_getaffinity(0)), help="default: %(default)s")
    add("--keep", action="store_true", help="also keep the homes and logs of drills that pass")
    arguments = parser.parse_intermixed_args()
    is_secrets = SECRETS in (arguments.start or ())
    if is_secrets and (len(arguments.start) > 1 or arguments.random):
        parser.error(f"--start {SECRETS} cannot be combined with other starting points or with --random")
    try:
        for text in (*arguments.steps, *_split(arguments.only), *_split(arguments.including)):
            if not is_secrets:
                plans.parse_step(text)
            elif text not in PROCEDURES:
                parser.error(f"{text}: no such step for the secrets service; see --list")
    except ValueError as error:
        parser.error(str(error))
    return parser, arguments


def _split(names):
    return names.split(",") if names else []


def _say(text):
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()


def _list_steps():
    for step in STEPS.values():
        kind = "event" if step.is_event else "rare" if step.is_rare else ""
        _say(f"{step.name:18} {kind:6} {step.perform.__doc__}")
    _say(f"\nDuring a procedure, as in rotate+kill: {', '.join(DURING)}")
    _say(f"\nFor the application secrets service, with --start {SECRETS}:")
    for step in PROCEDURES.values():
        _say(f"{step.name:25} {step.perform.__doc__}")


def _copy_sources(directory, release):
    """Give each version its own copy, so that edits to the working tree do not affect a run in progress."""
    commits = {"": release, releases.PREVIOUS: releases.PREVIOUS}
    sources = {}
    for name, commit in commits.items():
        source = directory / "source" / (name or "tested")
        source.mkdir(parents=True)
        try:
            if commit:
                releases.unpack(commit, source)
            else:
                shutil.copytree(_REPOSITORY / "cmkms", source / "cmkms")
        except (pytest.skip.Exception, pytest.fail.Exception) as missing:
            if not name or isinstance(missing, pytest.fail.Exception):
                sys.exit(str(missing))
        else:
            sources[name] = source
    return sources


def _choose_plans(parser, arguments):
    is_broad = arguments.random or arguments.turn is not None
    starts = arguments.start or (["all"] if is_broad else ["whole"] if arguments.steps else ["whole", "shares"])
    starts = list(STARTS) if "all" in starts else starts
    if arguments.failed:
        parsed = [parser.parse_intermixed_args(line.split()) for line in arguments.failed.read_text().splitlines()]
        return [_sequence(one.start[0], one) for one in parsed]
    if arguments.steps:
        return [_sequence(start, arguments) for start in starts]
    if starts == [SECRETS]:
        return _secrets_pairs(arguments)
    names = _split(arguments.only) or [
        step.name
        for step in STEPS.values()
        if (is_broad or arguments.events or not step.is_event) and not (arguments.common and step.is_rare)
    ]
    if arguments.random:
        deadline = time.monotonic() + 60 * arguments.random
        seeds = takewhile(lambda _: time.monotonic() < deadline, count(arguments.seed))
        return (plans.random_plan(n, starts, names, arguments.length) for n in seeds)
    chosen = _pairs(arguments, starts, names, plans.Plan)
    if arguments.turn is not None:
        possible = [plan for plan in chosen if not plan.obstacle()]
        chosen = plans.slice_of(possible, arguments.turn, _SLICE_SIZE)
    is_narrowed = arguments.start or arguments.only or arguments.including
    return chosen if is_narrowed else [*_secrets_pairs(arguments), *chosen]


def _sequence(start, arguments):
    kind = SecretsPlan if start == SECRETS else plans.Plan
    return kind(start, tuple(arguments.steps), arguments.seed, arguments.thorough)


def _pairs(arguments, starts, names, kind):
    wanted = set(_split(arguments.including) or names)
    return [
        replace(plan, thorough=arguments.thorough)
        for plan in plans.pairs(starts, names, kind)
        if wanted & set(plan.steps) and not (arguments.singles and len(plan.steps) > 1)
    ]


def _secrets_pairs(arguments):
    chosen = _pairs(arguments, [SECRETS], _split(arguments.only) or [*PROCEDURES], SecretsPlan)
    return chosen if arguments.turn is None else plans.slice_of(chosen, arguments.turn, _SECRETS_SLICE_SIZE)


def _prepare_worker():
    # The main process handles Ctrl-C. A handler, unlike SIG_IGN, is not inherited by the commands.
    signal.signal(signal.SIGINT, lambda _number, _frame: None)
    os.umask(0o022)


def _run(plan, setting, shrinks):
    """Run a plan in a worker. If it fails and `shrinks` is set, report the shortest sequence that still fails."""
    if plan.first_release not in setting.sources:
        return Report(plan, Verdict.SKIPPED, f"this checkout lacks commit {plan.first_release}")
    if obstacle := plan.obstacle():
        return Report(plan, Verdict.SKIPPED, obstacle)
    report = drill.run(plan, setting)
    if not (shrinks and report.is_failure):
        return report
    _say(f"       shrinking {plan.arguments}")
    reached = replace(plan, steps=plan.steps[: max(report.steps_begun, 1)])
    reports = {}

    def fails(candidate):
        reports[candidate] = _run(candidate, setting, shrinks=False)
        return reports[candidate].is_failure

    shortest = plans.shrink(reached, fails)
    # A cluster that started on the previous release needs the full plan, which includes its upgrade step.
    return reports.get(shortest) or replace(report, plan=plan if plan.first_release else reached)


def _run_all(chosen, setting, arguments):
    """Yield reports as drills finish. Plans are drawn only when a worker is free."""
    chosen = iter(chosen)
    shrinks = bool(arguments.random) and not arguments.no_shrink
    with ProcessPoolExecutor(arguments.jobs, get_context("fork"), _prepare_worker) as pool:
        running = set()
        while True:
            running |= {
                pool.submit(_run, plan, setting, shrinks) for plan in islice(chosen, arguments.jobs - len(running))
            }
            if not running:
                return
            finished, running = wait(running, return_when=FIRST_COMPLETED)
            yield from (future.result() for future in finished)


def _print_report(report, release):
    reason = f"  ({report.detail})" if report.verdict is Verdict.SKIPPED else ""
    _say(f"{report.verdict.value:5} {report.seconds:4.0f} s  {report.plan}{reason}")
    if report.is_failure:
        option = f"--release {release} " if release else ""
        _say("    " + report.detail.strip().replace("\n", "\n    "))
        _say(f'    repeat: make drills DRILLS="{option}{report.plan.arguments}"')
    if report.directory:
        _say(f"    logs: {report.directory}")


def main():
    parser, arguments = _parse_arguments()
    if arguments.list:
        _list_steps()
        return 0
    child_processes.kill_descendants_on_exit()
    signal.signal(signal.SIGINT, lambda number, _frame: os._exit(128 + number))
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    began = time.monotonic()
    directory = Path(tempfile.mkdtemp(prefix="drills-"))
    setting = Setting(directory, _copy_sources(directory, arguments.release), arguments.keep)
    failed = directory / "failed.txt"
    verdicts = Counter()
    for report in _run_all(_choose_plans(parser, arguments), setting, arguments):
        _print_report(report, arguments.release)
        verdicts[report.verdict] += 1
        if report.is_failure:
            with failed.open("a") as listing:
                listing.write(f"{report.plan.arguments}\n")
    failures = verdicts[Verdict.FAILED] + verdicts[Verdict.BROKEN]
    totals = f"{verdicts[Verdict.PASSED]} passed, {failures} failed, {verdicts[Verdict.SKIPPED]} skipped"
    _say(f"{totals} in {time.monotonic() - began:.0f} s" + (f"; repeat with --failed {failed}" if failures else ""))
    shutil.rmtree(directory / "source" if failures or arguments.keep else directory)
    return int(failures > 0)


if __name__ == "__main__":
    sys.exit(main())
