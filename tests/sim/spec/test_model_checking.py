"""Model checking with Spin: docs/design/spec/check.py verifies the formal model and fails when it should."""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

SPEC = Path(__file__).resolve().parents[3] / "docs/design/spec"
CHECK = SPEC / "check.py"
QUICK_SECONDS = 280  # for a busy machine; an idle one needs a few seconds

needs_spin = pytest.mark.skipif(
    shutil.which("cc") is None or not (shutil.which("spin") or shutil.which("apt-get")),
    reason="the model is checked with a C compiler and Spin, and here is no apt to fetch Spin with",
)


def check(*arguments, seconds=QUICK_SECONDS, script=CHECK, **variables):
    return subprocess.run(
        [sys.executable, str(script), *map(str, arguments)],
        check=False,
        capture_output=True,
        text=True,
        timeout=seconds,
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
    cases = cases_in(SPEC / "results.json")
    listed = re.findall(r'^    _(?:quorum|takeover)\("([^"]+)"', (SPEC / "cases.py").read_text(), re.MULTILINE)
    assert [case["name"] for case in cases] == listed
    assert [case["name"] for case in cases if case["verdict"].lower() != case["expected"].lower()] == []


def test_every_model_switch_is_used_by_a_case():
    cases = (SPEC / "cases.py").read_text()
    models = "".join((SPEC / name).read_text() for name in ("quorum.pml", "takeover.pml"))
    switches = set(re.findall(r"\b(?:BREAK|WITNESS)_[A-Z_]*[A-Z]\b", models))
    assert switches
    assert {switch for switch in switches if f'"{switch}"' not in cases} == set()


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
def test_unexpected_violation_fails_the_run(tmp_path):
    # Copy the model and force `BREAK_STRICT` on for every case.
    for file in SPEC.iterdir():
        if file.suffix in {".py", ".pml"}:
            shutil.copy(file, tmp_path)
    model = tmp_path / "quorum.pml"
    model.write_text("#define BREAK_STRICT\n" + model.read_text())
    cache = os.environ.get("CMKMS_TEST_CACHE") or str(SPEC.parents[2] / ".cache")
    done = check("--only", "3 to 1", script=tmp_path / "check.py", CMKMS_TEST_CACHE=cache)
    assert done.returncode == 1, done.stdout + done.stderr
    assert "expected: holds" in done.stdout
