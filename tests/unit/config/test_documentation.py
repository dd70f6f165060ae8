"""Check that docs/reference/CONFIGURATION.md and docs/reference/REFERENCE.md match the settings defined in the code."""

import re
import tomllib
from pathlib import Path

import pytest

from cmkms.config import settings
from cmkms.config.load import load_config
from cmkms.config.value_sources import Flags

DOCS = Path(__file__).parents[3] / "docs/reference"
REFERENCE = (DOCS / "REFERENCE.md").read_text()

TABLES = {
    "Replica": (settings.HOME, *settings.NODE_SETTINGS),
    "Chain": settings.CHAIN_SETTINGS,
    **{f"`[{name}]`": table for name, table in settings.STORE_TABLES.items()},
    f"`[{settings.SHARES_TABLE}]`": (settings.RENEW, settings.RECOVERY, settings.SEALED_BY),
    "Relay": (settings.RELAY_HOME, *settings.RELAY_SETTINGS),
}


def section(page, heading):
    return page.partition(f"# {heading}\n")[2].partition("\n#")[0]


def table(heading):
    """Return the rows of a table in CONFIGURATION.md, each with its non-empty cells by column."""
    lines = section((DOCS / "CONFIGURATION.md").read_text(), heading).strip().split("\n\n")[0].splitlines()
    header, _, *rows = ([cell.strip() for cell in line.strip("|").split("|")] for line in lines)
    return [{column: cell for column, cell in zip(header, row, strict=True) if cell} for row in rows]


def code(text):
    return f"`{text}`" if text else ""


def row(setting):
    cells = {
        "Key": "" if setting.key == "home" else code(setting.key),
        "Flag": code(setting.flag),
        "Default": code(setting.default),
        "Variable": ", ".join(map(code, setting.environ)),
        "Description": setting.meaning,
    }
    return {column: cell for column, cell in cells.items() if cell}


@pytest.mark.parametrize("heading", TABLES)
def test_settings_table_matches_code(heading):
    assert table(heading) == [row(setting) for setting in TABLES[heading]]


def test_chain_table_takes_the_chain_settings_with_id_for_chain_id():
    documented = [("id" if one is settings.CHAIN_ID else one.key, one.default) for one in settings.CHAIN_SETTINGS]
    assert [(one.key, one.default) for one in settings.CHAIN_TABLE_SETTINGS] == documented


@pytest.mark.parametrize(("heading", "tables"), [("Settings", ("Replica", "Chain")), ("Relay settings", ("Relay",))])
def test_reference_explains_every_setting_without_a_default(heading, tables):
    keys = [setting.key for name in tables for setting in TABLES[name] if setting.default is None]
    assert [key for key in keys if code(key) not in section(REFERENCE, heading)] == []


@pytest.mark.parametrize("number", range(2))
def test_examples_are_valid(tmp_path, number):
    blocks = re.findall(r"(?ms)^```toml\n(.*?)^```", REFERENCE)
    assert len(blocks) == 2
    assert tomllib.loads(blocks[number])
    (tmp_path / "config.toml").write_text(blocks[number])
    assert load_config(Flags(home=str(tmp_path)), {}).id == "kms-0"
