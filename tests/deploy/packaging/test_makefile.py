"""The Makefile and virtual environment setup on a fresh clone, the scripts in `.ci/`, and `make test-all`."""

import os
import re
import shutil
import subprocess
import sys
import tomllib
from itertools import combinations
from pathlib import Path

import pytest

REPOSITORY = Path(__file__).resolve().parents[3]
NOT_THERE = "/not-there/venv"
VENV_SCRIPT = REPOSITORY / "requirements" / "venv.sh"


def run(*command, path=None, **variables):
    """Run a command in the repository, with the directory `path` prepended to PATH."""
    # A nested make must not inherit the outer make's flags and variables.
    outer = {"MAKEFLAGS", "MAKELEVEL", "MFLAGS", "PYTEST_ARGS", "PYTHON", "VENV"}
    inherited = {name: value for name, value in os.environ.items() if name not in outer}
    if path is not None:
        inherited["PATH"] = f"{path}:{inherited['PATH']}"
    how = {"cwd": REPOSITORY, "env": inherited | variables, "stdin": subprocess.DEVNULL, "timeout": 60}
    return subprocess.run([str(word) for word in command], capture_output=True, text=True, check=False, **how)


def program(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)
    return path


def test_pip_installs_are_hash_checked_or_offline():
    planned = run("make", "--dry-run", "test", f"VENV={NOT_THERE}").stdout.splitlines()
    installs = [line for line in planned if "pip install" in line]
    assert installs
    for line in installs:
        by_hash = "--require-hashes --only-binary :all:" in line
        assert by_hash or "--no-deps --no-build-isolation" in line


def test_demo_installs_no_dev_dependencies():
    planned = run("make", "--dry-run", "demo", f"VENV={NOT_THERE}").stdout
    assert "-r requirements/runtime.txt" in planned
    assert "requirements/dev.txt" not in planned


def test_venv_path_with_space_is_rejected_up_front():
    done = run("make", "--dry-run", "test", "VENV=/not there/venv")
    assert (done.returncode, done.stdout) == (2, "")
    assert 'VENV is "/not there/venv", but make cannot handle paths with spaces' in done.stderr


def test_old_python_is_rejected_with_install_advice(tmp_path):
    old = program(tmp_path / "python3", "exit 1")
    done = run(VENV_SCRIPT, tmp_path / "venv", PYTHON=str(old))
    assert done.returncode == 1
    assert "needs Python 3.15 or newer" in done.stderr
    assert "docs/INSTALL.md#python" in done.stderr


def test_newer_python_is_found_when_python3_is_too_old(tmp_path):
    program(tmp_path / "bin" / "python3", "exit 1")
    program(tmp_path / "bin" / "python3.15", 'test "$2" != venv || mkdir "$3"')
    done = run(VENV_SCRIPT, tmp_path / "venv", path=tmp_path / "bin")
    assert done.returncode == 0, done.stderr
    assert (tmp_path / "venv").exists()


GATE = {"venv", "test", "test-faults", "test-install", "lint"}


def slices(turn):
    return {"venv", f"drills DRILLS=--turn {turn}", f"proof TURN={turn}", f"outages OUTAGES=--turn {turn}"}


def run_ci(directory, script, *arguments, failing=""):
    """Run a script in `.ci/` at the 42nd commit. Return the result, and the arguments of each call to `make`."""
    temporary = directory / "temporary"
    temporary.mkdir()
    program(directory / "make", f'echo "ran $*"; test "$*" != "{failing}"')
    program(directory / "git", "echo 42")
    done = run(REPOSITORY / ".ci" / script, *arguments, path=directory, TMPDIR=str(temporary))
    assert list(temporary.iterdir()) == []
    return done, set(re.findall(r"(?m)^ran (.*)", done.stdout))


@pytest.mark.parametrize(("command", "steps"), [("run", GATE), ("extended", slices(42)), ("extended 0", slices(0))])
def test_only_the_extended_checks_depend_on_the_commit(tmp_path, command, steps):
    done, ran = run_ci(tmp_path, *command.split())
    assert (done.returncode, ran) == (0, steps)


@pytest.mark.parametrize(
    ("script", "failing", "name", "steps"),
    [
        ("run", "test", "tests", GATE),
        ("run", "lint", "ruff", GATE),
        ("extended", "proof TURN=42", "slow tests, turn 42", slices(42)),
    ],
)
def test_ci_continues_after_failed_step_then_fails_and_cleans_up(tmp_path, script, failing, name, steps):
    done, ran = run_ci(tmp_path, script, failing=failing)
    assert (done.returncode, ran) == (1, steps)
    assert f"FAILED: {name}" in done.stdout


def test_ci_stops_if_the_environment_cannot_be_built(tmp_path):
    done, ran = run_ci(tmp_path, "run", failing="venv")
    assert (done.returncode, ran) == (1, {"venv"})


def test_extended_checks_reject_a_turn_that_is_not_a_number(tmp_path):
    done, ran = run_ci(tmp_path, "extended", "--help")
    assert (done.returncode, ran) == (2, set())
    assert "usage: .ci/extended [TURN]" in done.stderr


def test_test_all_asks_for_root_before_doing_any_work(tmp_path):
    program(tmp_path / "id", "echo 1000")
    done = run("make", "test-all", f"VENV={tmp_path}/venv", path=tmp_path)
    assert (done.returncode, done.stdout, (tmp_path / "venv").exists()) == (2, "", False)
    assert "root is required" in done.stderr


def run_all(directory, python, *parts):
    """Run tests/all.sh in `directory`, where nothing is installed and the shell command `python` replaces Python."""
    program(directory / "id", "echo 0")
    for name in ("go", "cargo", "make", "requirements/system.sh"):
        program(directory / name, "")
    script = REPOSITORY / "tests" / "all.sh"
    return run("env", "-C", directory, script, program(directory / "python", python), *parts, path=directory)


def test_test_all_continues_after_a_skip_then_fails_and_lists_it(tmp_path):
    skips = 'case "$*" in *fail_on_skip*) echo "SKIPPED test_a - no tool"; exit 1; esac'
    done = run_all(tmp_path, skips, "quick", "campaigns")
    assert done.returncode == 1
    assert re.search(r"FAILED +quick\n +SKIPPED test_a - no tool\n.* ok +campaigns\n$", done.stdout)


def test_test_all_rejects_an_unknown_part(tmp_path):
    done = run_all(tmp_path, "", "quik")
    assert (done.returncode, "there is no part named quik" in done.stderr) == (1, True)


def test_test_all_runs_every_combination_of_markers_exactly_once(tmp_path):
    settings = Path(shutil.copy(REPOSITORY / "pyproject.toml", tmp_path)).read_text()
    markers = [line.partition(":")[0] for line in tomllib.loads(settings)["tool"]["pytest"]["ini_options"]["markers"]]
    subsets = [subset for size in range(len(markers) + 1) for subset in combinations(markers, size)]
    source = "import pytest\n"
    for number, subset in enumerate(subsets):
        source += "".join(f"@pytest.mark.{name}\n" for name in subset) + f"def test_{number}(): ...\n"
    suites = ("tests/unit", "tests/chain", "tests/deploy/ansible", "tests/support")
    for suite in suites:
        (tmp_path / suite).mkdir(parents=True)
        (tmp_path / suite / "test_sample.py").write_text(source)
    shutil.copy(REPOSITORY / "tests/support/fail_on_skip.py", tmp_path / "tests/support")
    done = run_all(tmp_path, f'test "$2" != pytest || exec {sys.executable} "$@" --collect-only --quiet')
    assert done.returncode == 0, done.stdout
    collected = re.findall(r"(?m)^tests/.*::test_\d+$", done.stdout)
    assert len(collected) == len(set(collected)) == len(suites) * len(subsets)
