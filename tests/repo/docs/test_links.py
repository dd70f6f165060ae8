"""Check that every internal link and anchor in the documentation resolves."""

import re

import pytest

from tests.support.markdown import anchors, documents, links, repository

ELSEWHERE = re.compile(r"[a-z][a-z0-9+.-]*:", re.IGNORECASE)


def broken(document):
    """Return the document's broken links."""
    return [
        link for link in links(document.read_text()) if not (ELSEWHERE.match(link) or leads_somewhere(document, link))
    ]


def leads_somewhere(document, link):
    name, _, anchor = link.partition("#")
    target = document.parent / name if name else document
    if not target.exists():
        return False
    return not anchor or target.suffix != ".md" or anchor in anchors(target.read_text())


@pytest.mark.parametrize("document", documents(), ids=lambda document: str(document.relative_to(repository())))
def test_no_link_is_broken(document):
    assert broken(document) == []


def test_checker_detects_missing_file(tmp_path):
    document = tmp_path / "a.md"
    document.write_text("[x](missing.md) [y](a.md) [z](https://example.org/missing)")
    assert broken(document) == ["missing.md"]


def test_checker_detects_missing_heading(tmp_path):
    document = tmp_path / "a.md"
    document.write_text("# Here\n[x](#there) [y](#here) [z](a.md#nowhere)")
    assert broken(document) == ["#there", "a.md#nowhere"]


def released_links():
    """Return the links that a release prints."""
    lines = (repository() / "tests/repo/compat/released_links.txt").read_text().splitlines()
    return [line for line in lines if not line.startswith("#")]


@pytest.mark.parametrize("link", released_links())
def test_link_that_a_release_prints_still_resolves(link):
    assert leads_somewhere(repository() / "README.md", link)


@pytest.mark.parametrize("document", documents(), ids=lambda document: str(document.relative_to(repository())))
def test_no_anchor_is_hidden_in_prose(document):
    """Links lead to headings. Only the rows of a table, which cannot have one, need an explicit anchor."""
    assert [line for line in document.read_text().splitlines() if "<a id=" in line and not line.startswith("|")] == []
