"""Adding chains to a hand-written `config.toml` and removing them again."""

import tomllib

import pytest

from cmkms.config.writing import with_chain, without_chain

TOP = 'id = "kms-0"\nchain_id = "one-1"\nvalidator_addr = [\n    "tcp://h:1",  # the node\n    "tcp://h:2",\n]\n'
VALUES = {"id": "two-1", "validator_addr": ["tcp://h:3"], "key": "priv/two.json"}


@pytest.mark.parametrize("before", [TOP, f"{TOP}\n[vault]\naddr = 'x'\n", f"{TOP}\n[[chain]] # old\nid = 'three-1'\n"])
def test_added_chain_can_be_removed(before):
    content, added = with_chain(before, VALUES)
    known = tomllib.loads(before)
    assert tomllib.loads(content) == known | {"chain": [*known.get("chain", []), VALUES]}
    assert added in content
    assert tomllib.loads(without_chain(content, "two-1")) == known


def test_top_level_chain_is_commented_out_on_removal():
    assert tomllib.loads(without_chain(f"{TOP}\n[[chain]]\nid = 'two-1'\n", "one-1")) == {
        "id": "kms-0",
        "chain": [{"id": "two-1"}],
    }


@pytest.mark.parametrize("content", [TOP, 'chain = [{id = "two-1"}]\n'])
def test_missing_chain_or_inline_table_is_left_unchanged(content):
    assert without_chain(content, "two-1") is None
