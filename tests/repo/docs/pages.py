"""The Markdown files and the alerts, and the checks that apply to both documents and messages."""

import re
from functools import cache

import yaml

from tests.support.command_tree import find_command
from tests.support.markdown import documents, repository

ROOT = repository()
PAGES = {str(path.relative_to(ROOT)): path.read_text() for path in sorted({*documents(), *ROOT.glob("tests/**/*.md")})}
"""The text of each file, by its path in the repository."""
ALERTS = [
    rule
    for name in ("alerts.yaml", "kms-alerts.yaml")
    for rule in yaml.safe_load((ROOT / "configs" / name).read_text())["groups"][0]["rules"]
]

HOST_COMMAND = re.compile(r"\b(?:systemctl|journalctl|sudo)\b")
ABOUT_ANOTHER_HOST = re.compile(r"for example with `[^`]* (?:tmkms|cmkms-relay)[^`]*`")
"""Matches an example for another signer or the relay, which may run on a host wherever the replicas run."""


def host_commands(texts):
    unwrapped = (" ".join(text.split()) for text in texts)
    return [text for text in unwrapped if HOST_COMMAND.search(ABOUT_ANOTHER_HOST.sub("", text))]


@cache
def unknown_flags(code: str) -> set[str]:
    """Return the flags in a quoted command that it does not have. Raises `ValueError` if there is no such command."""
    if not code.startswith("cmkms "):
        return set()
    *words, last = code.split()
    unknown = set()
    for alternative in last.split("|"):
        quoted = [*words, alternative][1:]
        command, _ = find_command(quoted)
        options = {name for parameter in command.params for name in (*parameter.opts, *parameter.secondary_opts)}
        flags = {word.partition("=")[0].strip("[]") for word in quoted if word.lstrip("[").startswith("--")}
        unknown |= flags - options - {"--help"}
    return unknown
