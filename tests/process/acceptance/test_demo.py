"""Smoke tests of `python -m demo` and the benchmarks: they run to completion and clean up after themselves."""

import contextlib
import json
import os
import pty
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.binaries import MINID, TMKMS, binary_or_skip
from tests.support.power.isolation import NOT_HERE

pytestmark = pytest.mark.heavy

ROOT = Path(__file__).resolve().parents[3]

# In seconds. The demo takes five plus the chain's run time, and a short benchmark about 30. The rest is headroom for a
# busy machine.
PATIENCE = 110.0
CLEARED_SECONDS = 15.0
"""Time limit for an interrupted demo to stop its replicas."""

INTERRUPTING = """
import os, runpy, sys

first, number, program = sys.argv.pop(1), int(sys.argv.pop(1)), sys.argv.pop(1)
events = {first}

def interrupt(event, arguments):
    if event in events and os.environ["TMPDIR"] in str(arguments):
        events.update(("subprocess.Popen", "shutil.rmtree"))
        os.kill(os.getpid(), number)

sys.addaudithook(interrupt)
runpy.run_module(program, run_name="__main__")
"""
"""Runs a module that gets a signal at a given audit event, and again whenever it starts a process or cleans up."""


def command(*arguments):
    return [sys.executable, *arguments]


def environment(temporary):
    return {**os.environ, "TMPDIR": str(temporary), "PYTHONPATH": str(ROOT)}


@contextlib.contextmanager
def started(temporary, *arguments, **streams):
    """Start a program and send it SIGINT if it outlives the test, because SIGKILL would orphan its replicas."""
    with subprocess.Popen(command(*arguments), cwd=ROOT, env=environment(temporary), **streams) as running:
        try:
            yield running
        finally:
            if running.poll() is None:
                running.send_signal(signal.SIGINT)
                with contextlib.suppress(subprocess.TimeoutExpired):
                    running.wait(CLEARED_SECONDS)
                running.kill()


def run(temporary, *arguments, seconds=PATIENCE):
    with started(temporary, *arguments, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as running:
        output = running.communicate(timeout=seconds)
        return subprocess.CompletedProcess(running.args, running.returncode, *output)


def processes_in(directory):
    """Return the command lines of running processes that mention `directory`."""
    lines = []
    for entry in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            line = entry.read_bytes().replace(b"\0", b" ").decode(errors="replace")
        except OSError:  # the process has exited
            continue
        if str(directory) in line:
            lines.append(line)
    return lines


def test_demo_survives_replica_failures_and_passes_all_checks(tmp_path):
    done = run(tmp_path, "-m", "demo", "--simulated", "--seconds", "4")

    assert done.returncode == 0, done.stdout + done.stderr
    for reported in ("kill -9", "SIGTERM", ": refused", "all 3 replicas are up again", "all checks passed"):
        assert reported in done.stdout
    assert done.stdout.count("the chain resumes") == 2
    assert list(tmp_path.iterdir()) == []
    assert processes_in(tmp_path) == []


@pytest.mark.slow
def test_demo_draws_live_view_and_summary_in_a_terminal(tmp_path):
    terminal, of_the_demo = pty.openpty()
    arguments = command("-m", "demo", "--simulated", "--seconds", "2", "--replicas", "1")
    surroundings = {**environment(tmp_path), "TERM": "xterm", "COLUMNS": "100", "LINES": "40"}
    with subprocess.Popen(arguments, stdout=of_the_demo, stderr=of_the_demo, cwd=ROOT, env=surroundings) as demo:
        os.close(of_the_demo)
        shown = b""
        with contextlib.suppress(OSError), os.fdopen(terminal, "rb", buffering=0) as screen:
            while data := screen.read(65536):
                shown += data
        demo.wait(PATIENCE)

    text = shown.decode(errors="replace")
    assert demo.returncode == 0, text[-2000:]
    assert "cmkms demo" in text
    assert "guard at" in text
    assert "all checks passed" in text


@pytest.mark.parametrize("program", ["demo --simulated --seconds 30", "demo.secrets"])
@pytest.mark.parametrize(
    ("event", "number"),
    [("os.remove", signal.SIGINT), ("os.mkdir", signal.SIGHUP), ("subprocess.Popen", signal.SIGTERM)],
    ids=["probing TMPDIR", "creating its directory", "starting a process"],
)
def test_interrupted_demo_leaves_no_processes_or_files(tmp_path, program, event, number):
    done = run(tmp_path, "-c", INTERRUPTING, event, str(number.value), *program.split())

    assert (done.returncode, done.stderr) == (128 + signal.SIGINT, "")
    assert list(tmp_path.iterdir()) == []
    assert processes_in(tmp_path) == []


def test_demo_reports_failure_if_node_cannot_start(tmp_path):
    done = run(tmp_path, "-m", "demo", "--node", "/bin/false")

    assert done.returncode == 1
    assert "FAILED" in done.stdout
    assert "Traceback" not in done.stderr
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
@pytest.mark.timeout(2 * PATIENCE + CLEARED_SECONDS)
def test_latency_benchmark_reports_every_configuration(tmp_path):
    arguments = ("--without-go", "--transport", "tcp", "--heights", "20", "--rounds", "1")
    done = run(
        tmp_path, "benchmarks/sign_latency.py", *arguments, "--json", str(tmp_path / "runs.json"), seconds=2 * PATIENCE
    )

    assert done.returncode == 0, done.stdout + done.stderr
    signers = ("x3 relay", "x3 two relays", "x3 at leader", "x3 shares", "x3 forwarded", "x1")
    for signer in signers:
        assert f"{signer} tcp" in done.stdout
    rows = json.loads((tmp_path / "runs.json").read_text())["signers"]
    assert {row["signer"]: row["count"] for row in rows} == dict.fromkeys(signers, 60)
    assert [path.name for path in tmp_path.iterdir()] == ["runs.json"]
    assert processes_in(tmp_path) == []


@pytest.mark.slow
def test_timeline_benchmark_reports_every_stage(tmp_path):
    done = run(tmp_path, "-m", "benchmarks.timeline", "--heights", "20")

    assert done.returncode == 0, done.stdout + done.stderr
    medians = {name: float(time) for time, name in (line.split(" ms  ") for line in done.stdout.splitlines())}
    assert 0 <= min(medians.values()) <= medians["The leader's `fdatasync`"] < medians["Total"]
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
@pytest.mark.proof
@pytest.mark.parametrize(
    ("arguments", "programs", "expected"),
    [
        (("benchmarks.power_failures", "--failures", "2", "--seconds", "1"), [TMKMS], r"cmkms .* 0 double-signs"),
        (("tests.chain.nil_votes", "--minutes", "0.2"), [TMKMS, MINID], r"cmkms: \d+ nil and \d+ missing in [1-9]"),
    ],
    ids=["power_failures", "nil_votes"],
)
def test_comparison_with_tmkms_reports_both_signers(tmp_path, arguments, programs, expected):
    for program in programs:
        binary_or_skip(program)
    done = run(tmp_path, "-m", *arguments)
    if done.returncode == NOT_HERE:
        pytest.skip(done.stderr.strip())

    assert done.returncode == 0, done.stdout + done.stderr
    assert "tmkms" in done.stdout
    assert re.search(expected, done.stdout)


@pytest.mark.slow
def test_failover_benchmark_reports_every_fault(tmp_path):
    arguments = ("--blows", "1", "--case", "leader with the node", "--json", str(tmp_path / "blows.json"))
    done = run(tmp_path, "benchmarks/failover.py", *arguments)

    assert done.returncode == 0, done.stdout + done.stderr
    assert "kill -9, leader with the node" in done.stdout
    assert "SIGTERM, leader with the node" in done.stdout
    assert ", 0 double-signs" in done.stdout
    assert [path.name for path in tmp_path.iterdir()] == ["blows.json"]


@pytest.mark.parametrize(
    ("chains", "seconds"),
    [
        pytest.param(12, PATIENCE, marks=pytest.mark.slow),
        pytest.param(256, 600, marks=[pytest.mark.proof, pytest.mark.exclusive, pytest.mark.timeout(660)]),
    ],
)
@pytest.mark.parametrize(
    "arguments",
    [("benchmarks.chains", "--seconds", "1"), ("benchmarks.waits", "--entries", "--secret-bytes")],
    ids=["failover", "restart_and_replacement"],
)
def test_many_chains_sign_through_activation_and_a_fault(tmp_path, arguments, chains, seconds):
    done = run(tmp_path, "-m", *arguments, "--chains", str(chains), seconds=seconds)

    assert done.returncode == 0, done.stdout + done.stderr
    assert f" {chains} " in done.stdout
    assert list(tmp_path.iterdir()) == []
