"""The plugin that runs `exclusive` tests alone."""

import pytest

from tests.repo.structure.nested_pytest import run_with_plugin

pytestmark = pytest.mark.heavy

# Each test logs its start and its end. So does the fixture, which stands for a cluster that a module's tests share.
HEADER = """
import time, pytest

def log(event):
    with open("events", "a") as events:
        print(event, file=events)

def work(kind):
    log("+" + kind)
    time.sleep(0.05)
    log("-" + kind)

@pytest.fixture(scope="module")
def cluster():
    log("+cluster")
    yield
    log("-cluster")
"""
SHARED = "@pytest.mark.parametrize('_', range(3))\ndef test_shared(cluster, _): work('shared')\n"
EXCLUSIVE = "@pytest.mark.exclusive\n@pytest.mark.parametrize('_', range(2))\ndef test_alone(_): work('exclusive')\n"


def run_pytest(directory, modules, *options):
    for number, source in enumerate(modules):
        (directory / f"test_{number}.py").write_text(HEADER + source)
    return run_with_plugin("tests.support.exclusive", directory, "-n2", "-o", "markers=exclusive", *options)


def test_every_run_loads_the_plugin(pytestconfig):
    assert pytestconfig.pluginmanager.has_plugin("tests.support.exclusive")


@pytest.mark.parametrize("distribution", ["loadfile", "worksteal"])
def test_exclusive_test_overlaps_with_no_other_test_or_fixture(tmp_path, distribution):
    done = run_pytest(tmp_path, [SHARED, EXCLUSIVE, EXCLUSIVE + SHARED], f"--dist={distribution}")
    assert "10 passed" in done.stdout, done.stdout + done.stderr
    running = []
    for event in (tmp_path / "events").read_text().split():
        if event.startswith("+"):
            running.append(event[1:])
        else:
            running.remove(event[1:])
        assert "exclusive" not in running or len(running) == 1


def test_run_that_stops_in_the_middle_of_a_file_leaves_no_worker_waiting(tmp_path):
    failing = "@pytest.mark.exclusive\ndef test_failing(): assert work('exclusive')\n" + EXCLUSIVE
    done = run_pytest(tmp_path, [failing, failing], "--dist=loadfile", "--exitfirst")
    assert done.returncode == pytest.ExitCode.INTERRUPTED, done.stdout + done.stderr
