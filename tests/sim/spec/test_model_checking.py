"""Model checking with Spin: the runner verifies the formal model and fails when it should."""

import json
import os
import re
import shutil
import subprocess
import sys

import pytest

from tests.sim.spec import __main__ as runner
from tests.sim.spec.cases import CASES
from tests.support.markdown import repository

QUICK_SECONDS = 280  # for a busy machine; an idle one needs a few seconds

needs_spin = pytest.mark.skipif(
    shutil.which("cc") is None or not (shutil.which("spin") or shutil.which("apt-get")),
    reason="the model is checked with a C compiler and Spin, and here is no apt to fetch Spin with",
)


def check(*arguments, **variables):
    return subprocess.run(
        [sys.executable, "-m", "tests.sim.spec", *map(str, arguments)],
        cwd=repository(),
        check=False,
        capture_output=True,
        text=True,
        timeout=QUICK_SECONDS,
        stdin=subprocess.DEVNULL,
        env=os.environ | variables,
    )


def cases_in(results):
    return json.loads(results.read_text())["cases"]


def test_check_fails_without_a_compiler(tmp_path):
    done = check("--quick", PATH=str(tmp_path))
    assert done.returncode == 2
    assert "the model was not checked: there is no C compiler" in done.stderr


def test_check_fails_without_spin_or_apt(tmp_path):
    (tmp_path / "cc").symlink_to("/bin/true")
    done = check("--quick", PATH=str(tmp_path), CMKMS_TEST_CACHE=str(tmp_path))
    assert done.returncode == 2
    assert "the model was not checked: there is no `spin`" in done.stderr


def test_results_list_every_case_as_expected():
    cases = cases_in(runner.MODELS / "results.json")
    assert [case["name"] for case in cases] == [case.name for case in CASES]
    assert [case["name"] for case in cases if case["verdict"].lower() != case["expected"].lower()] == []


def test_every_model_switch_is_used_by_a_case():
    models = "".join(model.read_text() for model in runner.MODELS.glob("*.pml"))
    switches = set(re.findall(r"\b(?:BREAK|WITNESS)_[A-Z_]*[A-Z]\b", models))
    assert switches
    assert switches <= {word for case in CASES for word in case.instance.split()}


@pytest.mark.slow
@pytest.mark.timeout(300)
@needs_spin
def test_quick_cases_hold_and_broken_variants_yield_counterexamples(tmp_path):
    done = check("--quick", "--results", tmp_path / "results.json")
    assert done.returncode == 0, done.stdout + done.stderr
    cases = cases_in(tmp_path / "results.json")
    assert {"holds", "VIOLATED"} <= {case["verdict"] for case in cases}
    assert any("is signed at HRS 1" in step for case in cases for step in case.get("counterexample", ()))


@pytest.mark.slow
@pytest.mark.timeout(300)
@needs_spin
def test_unexpected_violation_fails_the_run(tmp_path, monkeypatch, capsys):
    (tmp_path / "quorum.pml").write_text("#define BREAK_STRICT\n" + (runner.MODELS / "quorum.pml").read_text())
    monkeypatch.setattr(runner, "MODELS", tmp_path)
    monkeypatch.setattr(sys, "argv", ["spec", "--only", "3 to 1"])
    assert runner.main() == 1
    assert "expected: holds" in capsys.readouterr().out
