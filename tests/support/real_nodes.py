"""A pytest plugin for the tests that run real nodes.

Binaries are built before the first test so that the build does not count toward its timeout. Measurements are printed
at the end of the run.
"""

from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.binaries import COMETBFT_0_38, Unavailable, binary, built

_TESTS = Path(__file__).parents[1]
_FOLDERS = [_TESTS / name for name in ("chain", "deploy/ansible", "deploy/kubernetes", "deploy/recipes")]
_FIGURES = pytest.StashKey[list[str]]()


def pytest_configure(config):
    config.stash[_FIGURES] = []


def pytest_collection_finish(session):
    """Build missing binaries up front. Tests that need an unavailable one are skipped with the reason."""
    if session.config.option.collectonly:
        return
    modules = {item.path: item.module for item in session.items if item.get_closest_marker("realnode")}
    wanted = [module for path, module in modules.items() if any(map(path.is_relative_to, _FOLDERS))]
    usual = (COMETBFT_0_38,)
    for program in dict.fromkeys(name for module in wanted for name in getattr(module, "PROGRAMS", usual)):
        if built(program):
            continue
        print(f"building {program}, once", flush=True)  # noqa: T201 - a build takes minutes
        try:
            binary(program)
        except Unavailable as reason:
            print(reason)  # noqa: T201


def pytest_terminal_summary(terminalreporter, config):
    """Print the recorded measurements."""
    figures = config.stash[_FIGURES]
    if figures:
        terminalreporter.section("measured under real nodes")
        for line in figures:
            terminalreporter.line(line)


@pytest.fixture
def figure(request):
    """Return a function that records a measurement for the summary at the end of the run."""

    def take_down(text):
        request.config.stash[_FIGURES].append(f"{request.node.name}: {text}")

    return take_down


@pytest.fixture
def ended():
    """An `ExitStack` that is closed at the end of the test."""
    with ExitStack() as cleanup:
        yield cleanup
