"""Settings of hypothesis and of child processes for all tests. Markers and time limits are in pyproject.toml."""

import gc
import os
import signal
import sys

import pytest
from hypothesis import settings

from judge import signer_process
from tests.support import child_processes, fork_server

# A deadline in milliseconds measures the machine and not the code, so only the time limit of a test counts. The blob
# lets a failure from another machine be repeated here.
settings.register_profile("cmkms", deadline=None, print_blob=True)
# CI always draws the same examples, so that a change does not fail because of chance. Developers' runs search on.
settings.register_profile("ci", parent=settings.get_profile("cmkms"), derandomize=True)
settings.load_profile("ci" if os.environ.get("CI") else "cmkms")

# Tests start hundreds of processes, which share the compiled modules.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

# A relay asks its node's RPC at the default port, where another program may listen.
os.environ.setdefault("CMKMS_NODE_RPC", "none")

# A shell starts background jobs with SIGINT ignored, and children inherit that. Some tests send it.
signal.signal(signal.SIGINT, signal.default_int_handler)

# nohup does the same with SIGHUP. A signal with a handler is not ignored in children, even if the handler does nothing.
if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
    signal.signal(signal.SIGHUP, lambda _number, _frame: None)

# A test that exceeds its time limit leaves no servers behind.
child_processes.take_all_along()

# Tests start replicas and commands from a process that has loaded the modules.
signer_process.launch = fork_server.launch

TURNS = 10
"""After this many CI runs, every long test has run once."""
_SPREAD_OVER_TURNS = {"test_key_rotation.py", "test_what_a_guard_forgot.py"}
"""Files that take too long for one turn, and need only the default node."""


@pytest.fixture(autouse=True)
def usual_umask():
    """Commands that handle keys make new files private, also if a test runs them in this process."""
    os.umask(0o022)


def pytest_addoption(parser):
    parser.addoption("--turn", type=int, help=f"of the chosen tests run every {TURNS}th, from this number on")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    """Select the tests of this turn. Tests that build nodes or releases are selected by file, to build only once."""
    turn = config.getoption("turn")
    if turn is None:
        return

    def unit(item):
        builds = item.path.parent.name in {"realnode", "packaging"} and item.path.name not in _SPREAD_OVER_TURNS
        return item.path if builds else item.nodeid

    chosen = {*[*dict.fromkeys(map(unit, items))][turn % TURNS :: TURNS]}
    config.hook.pytest_deselected(items=[item for item in items if unit(item) not in chosen])
    items[:] = [item for item in items if unit(item) in chosen]


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_collection():
    """Collect without the garbage collector, which would visit thousands of tests repeatedly: a quarter faster."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()
