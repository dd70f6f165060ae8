"""The key lifecycle: deriving each key's state from `keys.json` and the heights of the keys' last votes."""

import pytest

from cmkms.config.rotated_keys import RotatedKey
from cmkms.replica.home.key_lifecycle import key_in_use, key_states

NEW = RotatedKey("file", made_for="members")
DISCARDED = RotatedKey("file", is_discarded=True)
FOREIGN = RotatedKey("file", is_discarded=True, is_foreign=True)
RETIRED = RotatedKey(pub_key="00")
DELETED = RotatedKey(is_deleted=True)


@pytest.mark.parametrize(
    ("entries", "heights", "states", "in_use"),
    [
        pytest.param([None, NEW], [9, 0], "signing pending", "a", id="prepared"),
        pytest.param([None, NEW], [9, 10], "signing signing", "a#2", id="just changed"),
        pytest.param([None, NEW, DISCARDED], [0, 0, 0], "signing pending discarded", "a", id="no known vote"),
        pytest.param([None, DISCARDED, NEW], [9, 10, 0], "signing signing pending", "a#2", id="late transaction"),
        pytest.param([RETIRED, DISCARDED, NEW], [None, 0, 0], "retired discarded signing", "a#3", id="guards lost"),
        pytest.param([DELETED, DISCARDED, NEW], [None, 30, 20], "deleted signing signing", "a#2", id="out of order"),
        pytest.param([None, FOREIGN], [9, 99], "signing discarded", "a", id="foreign"),
    ],
)
def test_key_states_and_key_in_use(entries, heights, states, in_use):
    ids = ["a", "a#2", "a#3"]
    stored = {key_id: entry for key_id, entry in zip(ids, entries, strict=False) if entry} | {"b#2": NEW}
    live = {key_id: height for key_id, height in zip(ids, heights, strict=False) if height is not None}
    found = key_states("a", live, stored)
    assert (" ".join(found.values()), key_in_use(live, found)) == (states, in_use)
