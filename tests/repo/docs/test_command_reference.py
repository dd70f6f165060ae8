"""Check that the generated command reference matches the command line."""

import runpy

from tests.support.markdown import repository


def test_command_reference_is_current():
    page = runpy.run_path(str(repository() / "docs/commands.py"))["page"]()
    assert "## `cmkms chain allow-height`" in page
    assert (repository() / "docs/reference/COMMANDS.md").read_text() == page, "run `make docs`"
