"""Check that the audit guide in docs/design/ARCHITECTURE.md matches the code in `cmkms/core`."""

import re

from cmkms.core.guard.status import PHASE_TRANSITIONS
from tests.support.markdown import repository, section


def test_audit_guide_lists_every_core_module():
    core = repository() / "cmkms" / "core"
    files = {str(file.relative_to(core)) for file in core.rglob("*.py") if file.name != "__init__.py"}
    page = section((repository() / "docs/design/ARCHITECTURE.md").read_text(), "Auditing the core")
    reading_order = page.split("### Reading order")[1]
    rows = [line for line in reading_order.splitlines() if line.startswith("| ")]
    assert {file for row in rows for file in re.findall(r"`([\w/]+\.py)`", row.split("|")[1])} == files


def test_guard_lifecycle_table_matches_code():
    page = (repository() / "docs/design/ARCHITECTURE.md").read_text()
    cells = [map(str.capitalize, (one.name, other.name, when)) for (one, other), when in PHASE_TRANSITIONS.items()]
    rows = [f"| {' | '.join(row)} |" for row in cells]
    assert "\n".join(rows) in page
