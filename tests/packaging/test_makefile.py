"""The Makefile and virtual environment setup on a fresh clone, and failure handling in `.ci/run`."""

import os
import subprocess
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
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
    assert len(installs) == 4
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
    assert "needs Python 3.11 or newer" in done.stderr
    assert "apt install" in done.stderr


def test_newer_python_is_found_when_python3_is_too_old(tmp_path):
    program(tmp_path / "bin" / "python3", "exit 1")
    program(tmp_path / "bin" / "python3.13", f'test "$2" != venv || echo made > "{tmp_path}/made"')
    done = run(VENV_SCRIPT, tmp_path / "venv", path=tmp_path / "bin")
    assert done.returncode == 0, done.stderr
    assert (tmp_path / "made").exists()


def test_ci_continues_after_failed_step_then_fails_and_cleans_up(tmp_path):
    programs, temporary = tmp_path / "bin", tmp_path / "temporary"
    temporary.mkdir()
    program(programs / "make", 'echo "ran $1"; test "$1" != test')
    done = run(REPOSITORY / ".ci" / "run", path=programs, TMPDIR=str(temporary))
    assert done.returncode == 1
    assert "FAILED: tests" in done.stdout
    assert "ran proof" in done.stdout
    assert list(temporary.iterdir()) == []
