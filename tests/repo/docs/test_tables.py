"""Check that the generated lists of settings and metrics match the code."""

import re
import runpy

import pytest

from tests.support.markdown import repository

DOCS = repository() / "docs"


@pytest.mark.parametrize("name", ["CONFIGURATION.md", "METRICS.md"])
def test_generated_page_is_current(name):
    pages = runpy.run_path(str(DOCS / "tables.py"))["pages"]()
    assert (DOCS / name).read_text() == pages[DOCS / name], "run `make docs`"


@pytest.mark.parametrize("name", ["REFERENCE.md", "KEYS.md"])
def test_handwritten_page_names_only_existing_metrics(name):
    named, listed = (set(re.findall(r"`(cmkms_\w+)`", (DOCS / page).read_text())) for page in (name, "METRICS.md"))
    assert named
    assert named <= listed
