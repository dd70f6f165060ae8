"""Check that the generated pages match the code and the published results."""

import re

import pytest

from docgen import DOCS, commands, figures, tables, troubleshooting
from tests.support.command_tree import tree
from tests.support.markdown import section

REFERENCE = DOCS / "reference"


@pytest.mark.parametrize("generator", [commands, figures, tables, troubleshooting], ids=lambda module: module.__name__)
def test_generated_pages_are_current(generator):
    pages = generator.pages()
    assert pages
    for path, content in pages.items():
        assert path.read_text() == content, "run `make docs`"


def test_command_reference_names_every_option_of_every_command():
    page = (REFERENCE / "COMMANDS.md").read_text()
    for name, command in ((name, command) for name, command, is_listed in tree() if is_listed):
        named = set(re.findall(r"(?<![\w-])-[\w-]+", section(page, f"`cmkms {name}`")))
        options = [one.opts for one in command.params if one.opts[0].startswith("-") and not one.hidden]
        assert [spellings for spellings in options if named.isdisjoint(spellings)] == [], name


@pytest.mark.parametrize("name", ["REFERENCE.md", "KEY_STORES.md", "STATUS.md"])
def test_handwritten_page_names_only_existing_metrics(name):
    named, listed = (set(re.findall(r"`(cmkms_\w+)`", (REFERENCE / page).read_text())) for page in (name, "METRICS.md"))
    assert named
    assert named <= listed
