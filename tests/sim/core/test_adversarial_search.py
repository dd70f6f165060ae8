"""Check that no code outside the safety core can cause a double-sign, and that the search would detect one."""

from itertools import count

import pytest

from tests.sim.core.search import hunt, live, made
from tests.sim.core.seeded_bugs import MISTAKES
from tests.support.timeouts import within

LIVES = 20
PLAIN = (
    "accept another vote at one place",
    "accept below the watermark",
    "sign for whoever asks",
    "count one guard twice",
    "give a share without asking the guard",
)
"""Seeded bugs that the first few seeds expose."""


@pytest.mark.parametrize("lives", [LIVES // 2, pytest.param(LIVES, marks=pytest.mark.slow)])
def test_adversary_cannot_cause_double_sign(lives):
    seen = [live(seed) for seed in range(lives)]
    assert [why for _, why in seen if why] == []
    assert sum(what["signatures"] for what, _ in seen) > lives


@pytest.mark.parametrize("name", PLAIN)
def test_seeded_core_bug_is_found(name):
    with made(name):
        assert next(seed for seed in count() if live(seed)[1]) < LIVES


@pytest.mark.parametrize("name", MISTAKES)
def test_each_seeded_bug_still_applies(name):
    """Otherwise a bug whose target code has moved would be noticed only in the long searches."""
    with made(name):
        live(0)


@pytest.mark.slow
@pytest.mark.proof
@pytest.mark.timeout(within(700))
@pytest.mark.parametrize("name", sorted(MISTAKES.keys() - {*PLAIN}))
def test_rare_seeded_core_bug_is_found(name):
    assert hunt(name, 600) is not None
