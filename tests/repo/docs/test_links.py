"""Check that every internal link, anchor and repository path in the Markdown files resolves."""

import re
from functools import cache

import pytest

from tests.repo.docs.pages import PAGES, ROOT
from tests.support.markdown import FENCE, LINK, anchors, inline_code, links

ELSEWHERE = re.compile(r"[a-z][a-z0-9+.-]*:", re.IGNORECASE)

PATH = re.compile(r"(?!\d)[\w.][\w./-]*")  # `4/0/2` is an HRS.
OWN_PATH = re.compile(rf"({'|'.join(re.escape(path.name) for path in ROOT.iterdir() if path.is_dir())})/.*|.*\.py")
BASE = re.compile(r"relative to `([\w/]+/)`|in `([\w/]+/)` \|")
"""Matches the sentence or column heading with which a page says where its paths start."""
BUILT = (".cache/", ".venv/", "build/", "dist/")
IN_A_HOME = ("data/", "priv/")
IN_COMETBFT = ("consensus/", "proto/cometbft/", "proto/tendermint/")


@cache
def anchors_in(page):
    return anchors(page.read_text())


def broken(page):
    """Return the page's broken links."""
    return [link for link in links(page.read_text()) if not (ELSEWHERE.match(link) or leads_somewhere(page, link))]


def leads_somewhere(page, link):
    name, _, anchor = link.partition("#")
    target = (page.parent / name).resolve() if name else page
    if not target.exists():
        return False
    return not anchor or target.suffix != ".md" or anchor in anchors_in(target)


def stale_paths(page):
    """Yield the repository paths in backticks that do not exist.

    A path may be relative to the repository, the page, a base that the page declares, or an earlier path in the same
    paragraph or table row. The manual mostly names the operator's files, so there only a module or a path from the
    repository's root counts.
    """
    text = LINK.sub("", FENCE.sub("", page.read_text()))
    declared = [ROOT / match[match.lastindex] for match in BASE.finditer(text)]
    is_about_code = declared or (page.is_relative_to(ROOT / "tests") and not page.is_relative_to(ROOT / "tests/data"))
    for passage in re.split(r"\n\n|\n(?=\|)", text):
        bases = [ROOT, page.parent, *declared]
        for code in filter(PATH.fullmatch, inline_code(passage)):
            is_ours = OWN_PATH.fullmatch(code) or (is_about_code and "/" in code)
            if not is_ours and not code.endswith("/"):
                continue
            if found := [base / code for base in bases if (base / code).exists()]:
                bases += [path if path.is_dir() else path.parent for path in found]
            elif is_ours and not code.startswith((*BUILT, *IN_A_HOME, *IN_COMETBFT)):
                yield code


@pytest.mark.parametrize("check", [broken, stale_paths])
def test_every_link_and_path_resolves(check):
    assert [f"{page}: {name}" for page in PAGES for name in check(ROOT / page)] == []


def test_checker_detects_missing_file_and_heading(tmp_path):
    page = tmp_path / "a.md"
    page.write_text("# Here\n[a](b.md) [b](a.md) [c](https://example.org/b) [d](#there) [e](#here) [f](a.md#nowhere)")
    assert broken(page) == ["b.md", "#there", "a.md#nowhere"]


@pytest.mark.parametrize(
    ("text", "stale"),
    [
        ("`tests/repo/`, `cmkms/gone/`, `gone.py` and `homes/kms-0`", ["cmkms/gone/", "gone.py"]),
        ("Paths are relative to `cmkms/`.\n\n`core/key.py` and `core/gone.py`", ["core/gone.py"]),
        ("| Tests in `tests/` |\n|---|\n| `process/faults/`, `faults/` |", ["faults/"]),
        ("`cmkms/core/key.py` and `share.py`\n\n`key.py`", ["key.py"]),
    ],
)
def test_checker_detects_stale_path(tmp_path, text, stale):
    page = tmp_path / "a.md"
    page.write_text(text)
    assert [*stale_paths(page)] == stale


def test_links_that_a_release_prints_still_resolve():
    lines = (ROOT / "tests/repo/compat/released_links.txt").read_text().splitlines()
    printed = [line for line in lines if not line.startswith("#")]
    assert printed
    assert [link for link in printed if not leads_somewhere(ROOT / "README.md", link)] == []
