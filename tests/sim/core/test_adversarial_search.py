"""Check that no code outside the safety core can cause a double-sign."""

import pytest

from tests.sim.core.search import live
from tests.sim.core.seeded_bugs import BUGS

LIVES = 20


@pytest.mark.parametrize("lives", [LIVES // 2, pytest.param(LIVES, marks=pytest.mark.slow)])
def test_adversary_cannot_cause_double_sign(lives):
    seen = [live(seed) for seed in range(lives)]
    assert [why for _, why in seen if why] == []
    assert sum(what["signatures"] for what, _ in seen) > lives


@pytest.mark.parametrize("name", BUGS)
def test_each_seeded_bug_runs_without_an_error(name):
    """Otherwise a bug whose target code has changed would be noticed only in the long searches."""
    BUGS[name].run(0)
