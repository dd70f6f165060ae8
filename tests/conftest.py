"""Hypothesis profiles, child process setup and fixtures for all tests. Markers and timeouts are in pyproject.toml."""

import gc
import os
import signal
import sys
from contextlib import closing

import pytest
from hypothesis import settings
from nacl.pwhash import argon2id

from cmkms.cli.terminal import CommandPrefix
from cmkms.keys.stores.connections import CONNECTIONS
from judge import signer_process
from tests.support import aws_kms, child_processes, fork_server
from tests.support.packaging import dockerfile_steps

pytest_plugins = ["tests.support.exclusive", "tests.support.real_nodes", "tests.support.workers"]

# Per-example deadlines measure the host rather than the code, so rely on the test timeout instead. The blob makes a
# failure on another host reproducible.
settings.register_profile("cmkms", deadline=None, print_blob=True)
# CI always draws the same examples, so that a change cannot fail by chance. Local runs keep exploring new ones.
settings.register_profile("ci", parent=settings.get_profile("cmkms"), derandomize=True)
settings.load_profile("ci" if os.environ.get("CI") else "cmkms")

# Tests start hundreds of processes, so let them share compiled bytecode.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

# By default a relay queries its node's RPC on the standard port, where an unrelated program may be listening.
os.environ.setdefault("CMKMS_NODE_RPC", "none")

# Expect the advice for a host, even if the tests run in a container.
os.environ.update(container="")

# A shell starts background jobs with SIGINT ignored, and children inherit that. Some tests send it.
signal.signal(signal.SIGINT, signal.default_int_handler)

# nohup does the same with SIGHUP. Installing a handler, even a no-op, restores the default action in children.
if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
    signal.signal(signal.SIGHUP, lambda _number, _frame: None)

# Make sure that a test that times out leaves no servers behind.
child_processes.kill_descendants_on_exit()

# Fork replicas and commands from a process that has already imported the modules.
signer_process.launch = fork_server.launch

TURNS = 20
"""The number of turns that `.ci/extended` takes to run every long test once."""
_SPREAD_OVER_TURNS = {
    "test_key_rotation.py",
    "test_guard_verification.py",
    "test_routine_work.py",
    "test_cosmos_sdk.py",
    "test_chain_upgrades.py",
    "test_missed_blocks.py",
}
"""Files that are too slow for a single turn and whose programs are quick to build or never built on demand."""


@pytest.fixture(autouse=True)
def fresh_process_state():
    """Undo what commands leave behind when a test runs them in this process: a umask, a home and open key stores."""
    os.umask(0o022)
    CommandPrefix.before = CommandPrefix.after = ""
    yield
    CONNECTIONS.close()


@pytest.fixture
def cheap_encryption(monkeypatch):
    """Encrypt new files with the lowest cost of Argon2id. A file records its cost, so any process can decrypt it."""
    monkeypatch.setattr("cmkms.keys.encrypted_file._PASSES", argon2id.OPSLIMIT_MIN)
    monkeypatch.setattr("cmkms.keys.encrypted_file._MEMORY_BYTES", argon2id.MEMLIMIT_MIN)


@pytest.fixture
def kms(monkeypatch, tmp_path):
    """An emulated AWS KMS, with this host's AWS settings hidden from the SDK."""
    aws_kms.isolate(monkeypatch, tmp_path)
    with closing(aws_kms.KmsEmulator()) as emulator:
        yield emulator


@pytest.fixture(scope="session")
def image(tmp_path_factory, pytestconfig):
    """The emulated result of `docker build -t cmkms .`."""
    return dockerfile_steps.build(pytestconfig.rootpath / "Dockerfile", tmp_path_factory.mktemp("image"))


def pytest_addoption(parser):
    parser.addoption("--turn", type=int, help=f"of the chosen tests run every {TURNS}th, from this number on")
    parser.addoption("--soak-minutes", type=int, default=15, help="the duration of the soak test (default: 15)")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    """Select the shard given by `--turn`. Tests that build nodes or releases are sharded by file, to build once."""
    turn = config.getoption("turn")
    if turn is None:
        return

    def unit(item):
        builds = item.path.parent.name in {"chain", "packaging"} and item.path.name not in _SPREAD_OVER_TURNS
        return item.path if builds else item.nodeid

    chosen = {*[*dict.fromkeys(map(unit, items))][turn % TURNS :: TURNS]}
    config.hook.pytest_deselected(items=[item for item in items if unit(item) not in chosen])
    items[:] = [item for item in items if unit(item) in chosen]


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_collection():
    """Disable the garbage collector during collection, where rescanning thousands of tests costs about 25%."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()
