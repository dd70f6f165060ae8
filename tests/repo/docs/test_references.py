"""Check the repository paths that are mentioned outside Markdown: in deployment files, scripts, code and tests."""

import re
from functools import cache

import pytest

from tests.support.markdown import anchors, repository

DIRECTORIES = ("benchmarks", "cmkms", "configs", "demo", "docgen", "docs", "judge", "release", "requirements", "tests")
REFERENCE = re.compile(
    rf"(?<![\w/.$}}-])((?:{'|'.join(DIRECTORIES)})/[\w./-]*\.(?:py|md|sh|ya?ml|toml|txt|service)|(?:configs|tests)/[\w/-]+)"
    r"(?:#([\w-]+))?(?![\w/*{$-]|\.\w)"
)


@cache
def exists(path: str, anchor: str | None) -> bool:
    target = repository() / path
    return target.exists() and (not anchor or anchor in anchors(target.read_text()))


def stale(text: str) -> list[str]:
    """Return the paths and anchors in a text that do not exist."""
    text = "\n".join(line for line in text.splitlines() if "/" in line)  # The pattern is slow.
    return [found[0] for found in REFERENCE.finditer(text) if not exists(found[1], found[2])]


@pytest.mark.parametrize("pattern", ["*", *(f"{name}/**/*" for name in (".ci", ".github", *DIRECTORIES))])
def test_mentioned_paths_exist(pattern):
    # Other tests cover Markdown and the released links, and JSON files hold recorded data.
    files = [file for file in repository().glob(pattern) if file.suffix not in {".md", ".json", ".pyc"}]
    files = [file for file in files if file.name != "released_links.txt"]
    texts = {file: file.read_text(errors="replace") for file in files if file.is_file() and not file.samefile(__file__)}
    if pattern.startswith("tests/"):  # A path that is a whole string may refer to a scratch or historical checkout.
        texts = {file: re.sub(r'"[\w./]+"', "", text) for file, text in texts.items()}
    assert [f"{file}: {name}" for file, text in texts.items() for name in stale(text)] == []


def test_checker_detects_missing_file_directory_and_heading():
    text = "See tests/gone.py, configs/gone, docs/SAFETY.md#gone, or docs/SAFETY.md#the-proof-rule and configs/ansible."
    assert stale(text) == ["tests/gone.py", "configs/gone", "docs/SAFETY.md#gone"]
