"""Check that the commands, flags, make targets and files mentioned in the documentation exist."""

import re
import shlex
import tomllib
from functools import cache
from pathlib import Path

import pytest

from tests.repo.docs.pages import PAGES, ROOT, unknown_flags
from tests.support.command_tree import complaint
from tests.support.markdown import command_lines, fences, inline_code

FOLDERS = (".ci", "benchmarks", "cmkms", "configs", "demo", "docs", "proto", "release", "requirements", "tests")
OWN_FOLDERS = tuple(f"{name}/" for name in FOLDERS)
RECORDS = re.compile(r"docs/design/adr/|CHANGELOG\.md")
"""Historical records, which may mention commands that no longer exist."""


@cache
def commands():
    """Return the page and the words of each command in a code block."""
    return [(name, words) for name, text in PAGES.items() for fence in fences(text) for words in command_lines(fence)]


@cache
def code_spans():
    return [(name, code) for name, text in PAGES.items() for code in inline_code(text)]


def test_commands_in_code_blocks_are_valid():
    for page, words in commands():
        if Path(words[0]).name == "cmkms":
            assert complaint(words[1:]) == "", f"{page}: {shlex.join(words)}"


def test_inline_commands_and_flags_exist():
    assert [(page, code) for page, code in code_spans() if not RECORDS.match(page) and unknown_flags(code)] == []


def test_make_targets_exist():
    targets = set(re.findall(r"(?m)^([a-z][a-z-]*):", (ROOT / "Makefile").read_text()))
    for page, words in (*commands(), *((page, code.split()) for page, code in code_spans())):
        if words and words[0] == "make":
            named = {word for word in words[1:] if re.fullmatch(r"[a-z][a-z-]*", word)}
            assert named <= targets, page


def test_python_commands_use_the_virtual_environment():
    # Debian has no bare `python`, and elsewhere it would not have our dependencies.
    bare = re.compile(r"(?m)(?:^ *(?:\$ )?|`)python .*")
    assert [line for text in PAGES.values() for line in bare.findall(text)] == []


def test_pip_installs_are_hash_checked_or_offline():
    installs = [words for _, words in commands() if Path(words[0]).name.startswith("pip") and "install" in words]
    for words in installs:
        if words[-2:] == ["install", "."]:
            continue  # the README's quick install; the release archive is the verified one
        fetches_nothing = {"--no-deps", "--no-build-isolation"} <= set(words)
        by_hash = {"--require-hashes", "--only-binary"} <= set(words)
        # Build isolation would download unverified build dependencies for a package without a wheel.
        assert fetches_nothing or (by_hash and ("--no-binary" not in words or "--no-build-isolation" in words)), words


def test_repository_paths_in_code_blocks_exist():
    for page, words in commands():
        own = [word.removeprefix("./") for word in words if word.removeprefix("./").startswith(OWN_FOLDERS)]
        assert [word for word in own if not (ROOT / word.partition("::")[0]).exists()] == [], page


def test_files_mentioned_in_comments_exist():
    """A path may be relative to the file that mentions it, the package or the repository."""
    missing = [
        f"{file}: {named}"
        for file in (ROOT / "cmkms").rglob("*.py")
        for named in re.findall(r"`([\w/]+\.py)`", file.read_text())
        if not any((folder / named).exists() for folder in (file.parent, ROOT / "cmkms", ROOT))
    ]
    assert missing == []


@pytest.mark.parametrize("page", [name for name, text in PAGES.items() if "```toml" in text])
def test_toml_code_blocks_parse(page):
    for fence in fences(PAGES[page]):
        if fence.language == "toml":
            tomllib.loads(fence.text)


@pytest.mark.parametrize(
    ("line", "why"),
    [
        ("frobnicate", "has no command"),
        ("key frobnicate", "has no command"),
        ("key", "needs a command"),
        ("start --frobnicate", "--frobnicate"),
        ("version surplus", "too many arguments"),
    ],
)
def test_checker_rejects_invalid_command(line, why):
    assert why in complaint(shlex.split(line))


def test_checker_accepts_valid_command():
    assert complaint(["version"]) == ""
