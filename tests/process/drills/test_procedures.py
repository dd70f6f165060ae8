"""Run every procedure once, in the shortest sequence that the manual allows."""

import subprocess
import sys

import pytest

from tests.process.drills import plans
from tests.process.drills.layout import STARTS
from tests.process.drills.secrets import procedures as secrets
from tests.process.drills.steps import STEPS

PROCEDURES = [step.name for step in STEPS.values() if not step.is_event]

pytestmark = [pytest.mark.proof, pytest.mark.timeout(600)]


def expect_pass(arguments, request):
    command = [sys.executable, "-m", "tests.process.drills", *arguments.split()]
    result = subprocess.run(command, cwd=request.config.rootpath, capture_output=True, text=True, check=False)
    assert "\n1 passed, 0 failed" in result.stdout, result.stdout + result.stderr


@pytest.mark.parametrize("name", PROCEDURES)
def test_signer_procedure_passes(name, request):
    plan = next(plan for plan in plans.pairs(STARTS, PROCEDURES) if plan.steps[-1] == name and not plan.obstacle())
    expect_pass(plan.arguments, request)


@pytest.mark.parametrize("name", secrets.PROCEDURES)
def test_secrets_procedure_passes(name, request):
    expect_pass(f"--start secrets {name}", request)
