"""Run a plan, and shrink it if it fails."""

import traceback
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from tests.sim.commands.cutover import plans as cutover_plans
from tests.sim.commands.cutover.machine import Machine, Setup
from tests.sim.commands.cutover.steps import Steps as CutoverSteps
from tests.sim.commands.ledger import PropertyError
from tests.sim.commands.plans import Plan
from tests.sim.commands.steps import Steps
from tests.sim.commands.validator import Deployment, Validator


class Outcome(NamedTuple):
    """The result of a plan. If it has failed, `plan` ends with the step that failed."""

    plan: Plan
    kind: str
    """The kind of failure, or an empty string if there was none."""
    detail: str
    log: list[str]
    """The commands, their output, the node's requests and the replicas' logs."""

    def __str__(self):
        deployment, seed, steps = self.plan
        command = f"python -m tests.sim.commands --deployment {deployment} --seed {seed} --replay '{'; '.join(steps)}'"
        numbered = [f"{number:4}. {step}" for number, step in enumerate(steps, 1)]
        return "\n".join([f"seed {seed}, {deployment}: {self.detail or 'passed'}", *numbered, command])


def run(plan):
    kind = detail = ""
    taken = []
    with TemporaryDirectory(prefix="cmkms-commands-") as folder:
        if plan.deployment in cutover_plans.DEPLOYMENTS:
            validator = Machine(Path(folder), Setup.parse(plan.deployment), plan.seed)
            steps = CutoverSteps(validator)
        else:
            validator = Validator(Path(folder), Deployment.parse(plan.deployment), plan.seed)
            steps = Steps(validator)
        try:
            with validator.opened():
                steps.begin()
                for step in plan.steps:
                    taken.append(step)
                    steps.take(step)
        except PropertyError as error:
            kind = error.kind
            detail = str(error)
        except Exception as error:  # noqa: BLE001 - a crash is shrunk and reported like any other failure
            origin = traceback.extract_tb(error.__traceback__)[-1]
            kind = f"{type(error).__name__} in {origin.name}"
            detail = traceback.format_exc()
    return Outcome(plan._replace(steps=tuple(taken)), kind, detail, validator.trace.last(len(validator.trace.lines)))


def shrink(failure):
    """Return a failure of the same kind from which no single step can be dropped."""
    while True:
        length = len(failure.plan.steps)
        for index in reversed(range(length)):
            steps = failure.plan.steps
            if index < len(steps):
                shorter = run(failure.plan._replace(steps=steps[:index] + steps[index + 1 :]))
                if shorter.kind == failure.kind:
                    failure = shorter
        if len(failure.plan.steps) == length:
            return failure
