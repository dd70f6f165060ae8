"""Check that docs/REFERENCE.md matches the settings defined in the code."""

import re
import tomllib
from pathlib import Path

import pytest

from cmkms.config.load import load_config
from cmkms.config.settings import (
    CHAIN_SETTINGS,
    CHAIN_TABLE_SETTINGS,
    HOME,
    ID,
    KEY_STORES,
    NODE_SETTINGS,
    RAFT_ADDR,
    RECOVERY,
    RENEW,
    SEALED_BY,
    SHARES_TABLE,
    STATE,
)
from cmkms.config.value_sources import Flags

PAGE = (Path(__file__).parents[3] / "docs" / "REFERENCE.md").read_text()

# Defaults that are computed at runtime.
WORKED_OUT = {
    ID: "The hostname",
    RAFT_ADDR: "Its entry in `peer`",
    STATE: "`priv_validator_state.json` next to the key",
}


def table(first_column):
    """Return the body rows of the table whose first column has this header."""
    lines = iter(PAGE.splitlines())
    for line in lines:
        if line.startswith(f"| {first_column} |"):
            break
    next(lines)
    rows = []
    for line in lines:
        if not line.startswith("|"):
            break
        rows.append([cell.strip() for cell in line.strip("|").split("|")])
    return rows


def code(text):
    return f"`{text}`" if text else ""


def default(setting):
    return WORKED_OUT.get(setting) or code(setting.default or "") or "Required"


def test_settings_table_matches_code():
    expected = [
        ["" if setting is HOME else code(setting.key), code(setting.flag), default(setting), setting.meaning]
        for setting in (HOME, *NODE_SETTINGS, *CHAIN_SETTINGS)
    ]
    assert table("Key") == expected


def test_chain_settings_table_matches_code():
    expected = [
        [code(setting.key), default(setting), code(flat.key)]
        for setting, flat in zip(CHAIN_TABLE_SETTINGS, CHAIN_SETTINGS, strict=True)
    ]
    assert table("Key in `[[chain]]`") == expected


@pytest.mark.parametrize("number", range(3))
def test_examples_are_valid(tmp_path, number):
    blocks = re.findall(r"(?ms)^```toml\n(.*?)^```", PAGE)
    assert len(blocks) == 3
    assert tomllib.loads(blocks[number])
    (tmp_path / "config.toml").write_text(blocks[number])
    assert load_config(Flags(home=str(tmp_path)), {}).id == "kms-0"


@pytest.mark.parametrize(("name", "settings"), [*KEY_STORES.items(), (SHARES_TABLE, (RENEW, RECOVERY, SEALED_BY))])
def test_key_store_and_shares_tables_match_code(name, settings):
    expected = [
        [code(setting.key), code(setting.default or ""), ", ".join(map(code, setting.environ)), setting.meaning]
        for setting in settings
    ]
    assert table(f"`[{name}]`") == expected
