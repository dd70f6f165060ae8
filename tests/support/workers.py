"""A pytest plugin that keeps the workers of one run from repeating each other's work."""

import fcntl

import pytest
from xdist.scheduler import LoadFileScheduling

_REPOSITORY_RULES = "tests/repo/"


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector):
    """Let one worker at a time import a test module, so that only the first compiles it and what it imports."""
    if not isinstance(collector, pytest.Module):
        return (yield)
    with collector.path.open() as module:
        fcntl.flock(module, fcntl.LOCK_EX)
        return (yield)


class _Scheduling(LoadFileScheduling):
    """Distributes whole files, but gives all of the repository's rules to one worker, which parses the sources once."""

    def _split_scope(self, nodeid):
        return _REPOSITORY_RULES if nodeid.startswith(_REPOSITORY_RULES) else super()._split_scope(nodeid)


def pytest_xdist_make_scheduler(config, log):
    return _Scheduling(config, log) if config.getoption("dist") == "loadfile" else None
