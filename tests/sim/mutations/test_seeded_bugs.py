"""Check that the simulations detect every seeded bug. A miss means that a fault or a check is missing."""

import pytest

from tests.sim.mutations.__main__ import main
from tests.sim.mutations.hunt import BUGS, hunt
from tests.sim.mutations.patching import patched
from tests.sim.mutations.verdicts import BrokenExperimentError, caught_by


def marked(name):
    return pytest.param(name, marks=[getattr(pytest.mark, marker) for marker in BUGS[name].markers])


@pytest.mark.parametrize("name", [name for name, bug in BUGS.items() if bug.markers])
def test_each_slow_bug_still_applies(name):
    """Otherwise a bug whose target code has moved would be noticed only in the long searches."""
    with patched(BUGS[name].patch):
        pass


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("name", [*map(marked, BUGS)])
def test_each_bug_is_found(name):
    assert hunt(name), f"{BUGS[name].simulation.name!r} did not show it"


def test_broken_experiment_does_not_count_as_detection():
    with pytest.raises(BrokenExperimentError):
        caught_by("AttributeError: 'Guard' object has no attribute '_write'")


def test_command_prints_a_counterexample(capsys):
    assert main(["any-response-is-proof", "--seed", "0"]) == 0
    _, title, *_, restore, vote, _ = capsys.readouterr().out.splitlines()
    assert title.startswith("unfounded trust: a (possibly restored) accepts 2/0/2")
    assert "restore the disk of a" in restore
    assert "the node asks a for 2/0/2 and waits" in vote
