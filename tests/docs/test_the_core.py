"""The page for auditors leads through each file of the core, and names a test for it."""

import re

from cmkms.core.guard.status import LIFE
from tests.support.markdown import repository


def test_the_page_names_each_file_of_the_core():
    core = repository() / "cmkms" / "core"
    files = {str(file.relative_to(core)) for file in core.rglob("*.py") if file.name != "__init__.py"}
    page = (repository() / "docs" / "ARCHITECTURE.md").read_text().partition("\n## Auditing the core\n")[2]
    rows = [line for line in page.splitlines() if line.startswith("| ")]
    assert {file for row in rows for file in re.findall(r"`([\w/]+\.py)`", row.split("|")[1])} == files


def test_the_page_shows_the_life_of_a_guard():
    page = (repository() / "docs/ARCHITECTURE.md").read_text()
    cells = [map(str.capitalize, (one.name, other.name, when)) for (one, other), when in LIFE.items()]
    rows = [f"| {' | '.join(row)} |" for row in cells]
    assert "\n".join(rows) in page
