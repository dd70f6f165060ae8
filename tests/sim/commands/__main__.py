"""Search sequences of the real commands for a double-sign, or replay one. See README.md."""

import argparse
import sys
import time
from contextlib import nullcontext
from itertools import count

from tests.sim.commands import bugs, plans
from tests.sim.commands.cutover import bugs as cutover_bugs
from tests.sim.commands.cutover import plans as cutover_plans
from tests.sim.commands.plans import Plan
from tests.sim.commands.search import run, shrink
from tests.sim.mutations.patching import patched

BUGS = bugs.BUGS | cutover_bugs.BUGS
DEPLOYMENTS = {*plans.DEPLOYMENTS, *cutover_plans.DEPLOYMENTS}
_PROGRESS_SECONDS = 60.0


def plan_for(seed, deployment=None):
    """Return a plan for this deployment or, without one, for a cutover if the seed is odd."""
    is_cutover = deployment in cutover_plans.DEPLOYMENTS if deployment else seed % 2
    return (cutover_plans if is_cutover else plans).plan_for(seed, deployment)


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.sim.commands", description=__doc__)
    parser.add_argument("--minutes", type=float, default=1.0, help="how long to search")
    parser.add_argument("--seed", type=int, default=0, help="the first seed")
    parser.add_argument("--deployment", choices=sorted(DEPLOYMENTS), help="default: a random one for each seed")
    parser.add_argument("--bug", choices=BUGS, help="put this fault back, and stop at the first failure")
    parser.add_argument("--replay", metavar="STEPS", help="run these steps, separated by semicolons, and print the log")
    options = parser.parse_args()
    with patched(BUGS[options.bug].patch) if options.bug else nullcontext():
        return _search(options) if options.replay is None else _replay(options)


def _replay(options):
    deployment = options.deployment or plan_for(options.seed).deployment
    outcome = run(Plan.parse(deployment, options.replay, options.seed))
    _report("\n".join([*outcome.log, str(outcome)]))
    return int(bool(outcome.kind))


def _search(options):
    started_at = reported_at = time.monotonic()
    step_count = failure_count = 0
    distinct = set()
    for sequence_count, seed in enumerate(count(options.seed), 1):
        outcome = run(plan_for(seed, options.deployment))
        step_count += len(outcome.plan.steps)
        if outcome.kind:
            failure_count += 1
            failure = shrink(outcome)
            shape = (failure.kind, frozenset(step.split()[0] for step in failure.plan.steps))
            if shape not in distinct:
                distinct.add(shape)
                _report(f"FAILED {failure}\n")
        now = time.monotonic()
        is_over = now - started_at >= 60 * options.minutes or (options.bug and failure_count)
        if is_over or now - reported_at >= _PROGRESS_SECONDS:
            reported_at = now
            totals = f"{sequence_count:,} sequences, {step_count:,} steps, {failure_count} failures"
            label = "total" if is_over else "so far"
            _report(f"{label}: {now - started_at:,.0f} s, {totals} ({len(distinct)} distinct)")
        if is_over:
            break
    return int(bool(failure_count))


def _report(text):
    print(text, flush=True)  # noqa: T201 - the output of a command


if __name__ == "__main__":
    sys.exit(main())
