"""Check that the commands, flags, make targets and files mentioned in the documentation exist."""

import re
import shlex
import tomllib
from pathlib import Path

import pytest

from tests.support.command_tree import complaint, find_command
from tests.support.markdown import command_lines, documents, fences, inline_code, repository
from tests.support.sources import texts

FOLDERS = (".ci", "benchmarks", "cmkms", "configs", "demo", "docs", "proto", "release", "requirements", "tests")
OWN_FOLDERS = tuple(f"{name}/" for name in FOLDERS)
# Historical records, which may mention commands and files that no longer exist.
RECORDS = re.compile(r"docs/design/adr/|CHANGELOG\.md")


def name_of(document):
    return str(document.relative_to(repository()))


every_document = pytest.mark.parametrize("document", documents(), ids=name_of)
every_current_document = pytest.mark.parametrize(
    "document", [document for document in documents() if not RECORDS.search(name_of(document))], ids=name_of
)


def targets():
    return set(re.findall(r"(?m)^([a-z][a-z-]*):", (repository() / "Makefile").read_text()))


def options(words):
    command, _ = find_command(words)
    return {name for parameter in command.params for name in (*parameter.opts, *parameter.secondary_opts)} | {"--help"}


@every_document
def test_commands_in_code_blocks_are_valid(document):
    for fence in fences(document.read_text()):
        for words in command_lines(fence):
            if Path(words[0]).name == "cmkms":
                assert complaint(words[1:]) == "", shlex.join(words)


@every_current_document
def test_inline_commands_and_flags_exist(document):
    for code in inline_code(document.read_text()):
        assert_exists(code)


def assert_exists(code):
    if code.startswith("cmkms "):
        words = code.split()[1:]
        for alternative in words[-1].split("|") if "|" in words[-1] else [words[-1]]:
            quoted = [*words[:-1], alternative]
            flags = {word.partition("=")[0].strip("[]") for word in quoted if word.lstrip("[").startswith("--")}
            assert flags <= options(quoted), code


def test_commands_and_flags_in_help_and_messages_exist():
    for text in texts():
        for code in inline_code(text):
            assert_exists(code)


@every_document
def test_make_targets_exist(document):
    text = document.read_text()
    quoted = [words for fence in fences(text) for words in command_lines(fence)]
    quoted += [code.split() for code in inline_code(text)]
    for words in quoted:
        if words and words[0] == "make":
            named = [word for word in words[1:] if re.fullmatch(r"[a-z][a-z-]*", word)]
            assert set(named) <= targets(), " ".join(words)


@every_document
def test_python_commands_use_the_virtual_environment(document):
    # Debian has no bare `python`, and elsewhere it would not have our dependencies.
    assert re.findall(r"(?m)(?:^ *(?:\$ )?|`)python .*", document.read_text()) == []


@every_document
def test_pip_installs_are_hash_checked_or_offline(document):
    quoted = [words for fence in fences(document.read_text()) for words in command_lines(fence)]
    installs = [words for words in quoted if Path(words[0]).name.startswith("pip") and "install" in words]
    for words in installs:
        if words[-2:] == ["install", "."]:
            continue  # the README's quick install; the release archive is the verified one
        fetches_nothing = {"--no-deps", "--no-build-isolation"} <= set(words)
        by_hash = {"--require-hashes", "--only-binary"} <= set(words)
        # Build isolation would download unverified build dependencies for a package without a wheel.
        assert fetches_nothing or (by_hash and ("--no-binary" not in words or "--no-build-isolation" in words)), words


@every_document
def test_repository_paths_in_code_blocks_exist(document):
    for fence in fences(document.read_text()):
        for words in command_lines(fence):
            own = [word.removeprefix("./") for word in words if word.removeprefix("./").startswith(OWN_FOLDERS)]
            missing = [word for word in own if not (repository() / word.partition("::")[0]).exists()]
            assert not missing, shlex.join(words)


def test_files_mentioned_in_comments_exist():
    """A path may be relative to the file that mentions it, the package or the repository."""
    missing = [
        f"{file}: {named}"
        for file in (repository() / "cmkms").rglob("*.py")
        for named in re.findall(r"`([\w/]+\.py)`", file.read_text())
        if not any((folder / named).exists() for folder in (file.parent, repository() / "cmkms", repository()))
    ]
    assert missing == []


@every_document
def test_toml_code_blocks_parse(document):
    for fence in fences(document.read_text()):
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
