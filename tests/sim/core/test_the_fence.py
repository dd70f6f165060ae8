"""Nothing around the core can cause a double signature, and the search would find it."""

from itertools import count

import pytest

from tests.sim.core.mistakes import MISTAKES
from tests.sim.core.search import hunt, live, made

LIVES = 20
PLAIN = (
    "accept another vote at one place",
    "accept below the watermark",
    "sign for whoever asks",
    "count one guard twice",
    "give a share without asking the guard",
)
"""Mistakes that the first lives show."""


@pytest.mark.parametrize("lives", [LIVES // 2, pytest.param(LIVES, marks=pytest.mark.slow)])
def test_no_key_signs_twice_among_lies(lives):
    seen = [live(seed) for seed in range(lives)]
    assert [why for _, why in seen if why] == []
    assert sum(what["signatures"] for what, _ in seen) > lives


@pytest.mark.parametrize("name", PLAIN)
def test_a_mistake_in_the_core_is_found(name):
    with made(name):
        assert next(seed for seed in count() if live(seed)[1]) < LIVES


@pytest.mark.parametrize("name", MISTAKES)
def test_each_mistake_finds_the_code_it_changes(name):
    """A mistake whose code has moved would otherwise only show in the long searches."""
    with made(name):
        live(0)


@pytest.mark.slow
@pytest.mark.proof
@pytest.mark.timeout(700)
@pytest.mark.parametrize("name", sorted(MISTAKES.keys() - {*PLAIN}))
def test_a_rare_mistake_in_the_core_is_found(name):
    assert hunt(name, 600) is not None
