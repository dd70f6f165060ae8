"""A pytest plugin that gives each test with the `exclusive` mark the host to itself, however many workers there are.

The workers of one run share a readers-writer lock. A worker keeps it for consecutive tests from the same file, because
a module's fixtures may leave processes running between them.
"""

import fcntl
from pathlib import Path

import pytest


def _lock_mode(item):
    return fcntl.LOCK_EX if item.get_closest_marker("exclusive") else fcntl.LOCK_SH


class _HostLock:
    def __init__(self, directory):
        self._directory = directory
        self._held = None

    # This wraps pytest-timeout's hook, so the wait for the lock does not count against a test's timeout.
    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_protocol(self, item, nextitem):
        if self._held is None:
            self._acquire(_lock_mode(item))
        try:
            return (yield)
        finally:
            if nextitem is None or nextitem.path != item.path or _lock_mode(nextitem) != _lock_mode(item):
                self._release()

    def pytest_sessionfinish(self):
        """Release the lock if the run stops in the middle of a file, as it does with `--exitfirst`."""
        self._release()

    def _acquire(self, mode):
        # flock lets readers overtake a waiting writer. The turnstile makes them queue behind it instead.
        with (self._directory / "turnstile.lock").open("a") as turnstile:
            fcntl.flock(turnstile, fcntl.LOCK_EX)
            self._held = (self._directory / "host.lock").open("a")
            fcntl.flock(self._held, mode)

    def _release(self):
        if self._held is not None:
            fcntl.flock(self._held, fcntl.LOCK_UN)  # Closing is not enough if a forked child has the descriptor.
            self._held.close()
            self._held = None


def pytest_configure(config):
    if hasattr(config, "workerinput"):
        # xdist gives each worker a subdirectory of the run's temporary directory.
        config.pluginmanager.register(_HostLock(Path(config.getoption("basetemp")).parent))
