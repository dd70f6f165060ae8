"""Editing a hand-written `config.toml` changes only the intended settings, and keeps the comments."""

import tomllib

import pytest

from cmkms.config.value_sources import Flags
from cmkms.config.writing import chain_table, render_sample, with_table_values, with_values, without_chain

TOP = 'id = "kms-0"  # mine\nchain_id = "one-1"\nvalidator_addr = [\n    "tcp://h:1",  # first\n    "tcp://h:2",\n]\n'
VALUES = {"id": "two-1", "validator_addr": ["tcp://h:3"], "key": "priv/two.json"}
THREE = "[[chain]] # old\nid = 'three-1'\n"
FILES = {
    "top level": TOP,
    "CRLF": f"{TOP}{THREE}".replace("\n", "\r\n"),
    "no final newline": TOP.rstrip(),
    "table between chains": f"{TOP}{THREE}[vault]\naddr = 'x'\n{THREE.replace('three', 'four')}".rstrip(),
    "sample": render_sample(Flags(chain_id="one-1")) + "# mine",
}


@pytest.fixture(params=FILES)
def before(request):
    return FILES[request.param]


def test_added_chain_can_be_edited_and_removed(before):
    known = tomllib.loads(before)
    content = with_values(f"{before}\n{chain_table(VALUES)}", "two-1", {"key": "vault:a/b", "state": "x\\y"})
    edited = VALUES | {"key": "vault:a/b", "state": "x\\y"}
    assert tomllib.loads(content) == known | {"chain": [*known.get("chain", []), edited]}
    remaining = without_chain(content, "two-1")
    assert (tomllib.loads(remaining), "# mine" in remaining) == (known, True)


def test_top_level_chain_gets_its_values_outside_any_table(before):
    content = with_values(before, "one-1", {"key": "vault:a/b"})
    assert tomllib.loads(content) == tomllib.loads(before) | {"key": "vault:a/b"}


def test_top_level_chain_can_be_removed(before):
    others = {key: value for key, value in tomllib.loads(before).items() if key not in {"chain_id", "validator_addr"}}
    assert tomllib.loads(without_chain(before, "one-1")) == others


def test_table_is_created_and_then_updated(before):
    content = with_table_values(before, "shares", {"renew": "1h", "sealed_by": "prompt"})
    content = with_table_values(content, "shares", {"sealed_by": "fd:3"})
    assert tomllib.loads(content) == tomllib.loads(before) | {"shares": {"renew": "1h", "sealed_by": "fd:3"}}


def test_missing_chain_cannot_be_removed(before):
    assert without_chain(before, "two-1") is None
