"""Check that the generated lists of settings and metrics match the code."""

import re
import runpy

import pytest

from tests.support.markdown import repository

REFERENCE = repository() / "docs/reference"


@pytest.mark.parametrize("name", ["CONFIGURATION.md", "METRICS.md"])
def test_generated_page_is_current(name):
    pages = runpy.run_path(str(repository() / "docs/tables.py"))["pages"]()
    assert (REFERENCE / name).read_text() == pages[REFERENCE / name], "run `make docs`"


@pytest.mark.parametrize("name", ["REFERENCE.md", "KEY_STORES.md", "STATUS.md"])
def test_handwritten_page_names_only_existing_metrics(name):
    named, listed = (set(re.findall(r"`(cmkms_\w+)`", (REFERENCE / page).read_text())) for page in (name, "METRICS.md"))
    assert named
    assert named <= listed
