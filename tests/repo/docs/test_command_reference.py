"""Check that the generated command reference matches the command line."""

import re
import runpy

from tests.support.command_tree import tree
from tests.support.markdown import repository, section


def test_command_reference_is_current():
    page = runpy.run_path(str(repository() / "docs/commands.py"))["page"]()
    assert "## `cmkms chain allow-height`" in page
    assert (repository() / "docs/reference/COMMANDS.md").read_text() == page, "run `make docs`"


def test_each_section_names_every_option_of_its_command():
    page = (repository() / "docs/reference/COMMANDS.md").read_text()
    for name, command in ((name, command) for name, command, is_listed in tree() if is_listed):
        named = set(re.findall(r"(?<![\w-])-[\w-]+", section(page, f"`cmkms {name}`")))
        options = [one.opts for one in command.params if one.opts[0].startswith("-") and not one.hidden]
        assert [spellings for spellings in options if named.isdisjoint(spellings)] == [], name
