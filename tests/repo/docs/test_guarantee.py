"""Check that no page overstates the double-sign guarantee in docs/SAFETY.md."""

import re

import pytest
from typer.testing import CliRunner

from cmkms.cli import app
from tests.support.markdown import repository

EXCEPTIONS = (
    ("another signer", "export"),
    ("restored", "memory"),
    ("restored", "a third of the voting power", "snapshot", "latest block"),
    ("restore", "clock", "endpoint", "lags"),
    ("restored", "membership change", "majority", "cut off"),
)
"""The terms that identify each exception, in the order in which they are listed."""

UNCONDITIONAL = re.compile(
    r"(never|not|cannot) (double-signs?|signs? twice)|none is made twice|no risk of (a )?double", re.IGNORECASE
)


def section(page, heading):
    return (repository() / page).read_text().split(f"# {heading}\n")[1].split("\n#")[0]


def listed_items(page, heading):
    """Return a section's numbered items or table rows."""
    items = re.findall(r"(?m)^(?:\d+\. |\| `).*(?:\n +\S.*)*", section(page, heading))
    return [" ".join(item.lower().split()) for item in items]


@pytest.mark.parametrize(("page", "heading"), [("docs/SAFETY.md", "For operators"), ("README.md", "Limits")])
def test_readme_and_safety_state_the_same_assumptions(page, heading):
    assumptions = ("disks honor `fdatasync`", "nobody steals the key", "every endpoint in `rpc` is honest")
    assert all(words in section(page, heading) for words in assumptions)


def test_safety_lists_the_five_exceptions_to_which_the_readme_refers():
    assert "[five exceptions](docs/SAFETY.md#limits-of-verification)" in section("README.md", "Limits")
    items = listed_items("docs/SAFETY.md", "Limits of verification")
    assert len(items) == len(EXCEPTIONS)
    for item, terms in zip(items, EXCEPTIONS, strict=True):
        assert [term for term in terms if term not in item] == [], item


def test_help_makes_no_unconditional_promise():
    text = " ".join(CliRunner().invoke(app, ["--help"]).output.split())
    assert "remote signer" in text
    assert UNCONDITIONAL.search(text) is None


@pytest.mark.parametrize(
    "path",
    [
        "README.md",
        "SECURITY.md",
        "CHANGELOG.md",
        "Dockerfile",
        "pyproject.toml",
        "cmkms/__init__.py",
        "release/debian/control",
    ],
)
def test_project_descriptions_make_no_unconditional_promise(path):
    assert UNCONDITIONAL.search(" ".join((repository() / path).read_text().split())) is None
