"""No state of the status gallery changes the codes or exit statuses that scripts rely on. `codes.py` lists them."""

import pytest

from tests.repo.compat.codes import load_pinned
from tests.support.checks import observe
from tests.support.fake_replica import FakeReplica
from tests.support.states import ALL_STATES

PINNED = load_pinned()


@pytest.fixture(scope="module")
def replica():
    with FakeReplica() as running:
        yield running


def test_every_state_of_the_gallery_is_pinned():
    assert PINNED.keys() == ALL_STATES.keys(), "pin a new state with `.venv/bin/python -m tests.repo.compat.codes`"


@pytest.mark.parametrize("title", PINNED)
def test_state_keeps_its_codes_and_exit_statuses(replica, title):
    assert observe(replica, title) == PINNED[title]
