"""Key IDs such as `testnet-1#2`: parsing, formatting and ordering."""

import pytest

from cmkms.config.ids import chain_named
from cmkms.core.votes.names import chain_of, key_id_of, keys_of, number_of


@pytest.mark.parametrize(
    ("name", "chain", "number", "following"),
    [
        ("testnet-1", "testnet-1", 1, "testnet-1#2"),
        ("testnet-1#2", "testnet-1", 2, "testnet-1#3"),
        ("a#12", "a", 12, "a#13"),
        ("a#1", "a#1", 1, "a#1#2"),
        ("#2", "#2", 1, "#2#2"),
    ],
)
def test_key_id_splits_into_chain_id_and_key_number(name, chain, number, following):
    assert (chain_of(name), number_of(name), key_id_of(chain, number + 1)) == (chain, number, following)
    assert key_id_of(chain, number) == name


@pytest.mark.parametrize("named", ["a", "a#2"])
def test_keys_of_a_chain_are_ordered_by_number(named):
    assert keys_of(chain_named(named), ["a#10", "ab", "a#9", "b#2", "a"]) == ["a", "a#9", "a#10"]
