"""Read `manual.toml`, and find the entries that explain a code, a message or a word."""

from __future__ import annotations

import pkgutil
import re
import tomllib
from collections.abc import Iterator
from functools import cache
from importlib import import_module
from pathlib import Path
from string import Formatter
from typing import Final

from msgspec import Struct, convert, field

from cmkms.problems.problem import Problem

ANY_TEXT: Final = "\N{HORIZONTAL ELLIPSIS}"
_RENAMED: Final = {"roster": "member list", "pins": "fingerprints"}
"""Words that the logs of earlier releases contain."""
_MIN_PATTERN_LETTERS: Final = 12
"""A message with less fixed text, such as one that only joins others, would match anything."""


class Entry(Struct, frozen=True, forbid_unknown_fields=True):
    """One row of a troubleshooting page. The texts are Markdown.

    Attributes:
        code: Its stable name, which is also its anchor.
        symptoms: What the operator sees, with parts of messages in backticks.
        explanation: What that means.
        remedy: What to do in general. A `Problem` may have a more exact command.
        aliases: Further names, such as related alerts.
    """

    code: str
    symptoms: str
    explanation: str
    remedy: str = ""
    aliases: tuple[str, ...] = ()

    @property
    def names(self) -> tuple[str, ...]:
        return (self.code, *self.aliases)

    @property
    def quotes(self) -> list[str]:
        return re.findall(r"`([^`]+)`", self.symptoms)


class Section(Struct, frozen=True, forbid_unknown_fields=True):
    """A heading of a page in `docs/`, with its text and table."""

    page: str
    heading: str
    intro: str = ""
    entries: tuple[Entry, ...] = field(default=(), name="entry")


@cache
def sections() -> tuple[Section, ...]:
    with Path(__file__).with_suffix(".toml").open("rb") as file:
        return convert(tomllib.load(file)["section"], tuple[Section, ...])


def entries() -> Iterator[Entry]:
    return (entry for section in sections() for entry in section.entries)


def remedy_for(code: str) -> str | None:
    """Return the general remedy for a code as plain text; None if this release does not know the code."""
    return next((plain(entry.remedy) for entry in entries() if code in entry.names), None)


def plain(markdown: str) -> str:
    return re.sub(r"\*\*|(?<=\])\([^)]*\)|[\[\]]", "", markdown)


@cache
def problem_types() -> tuple[type[Problem], ...]:
    """Return every problem of the catalogue."""
    for module in pkgutil.iter_modules([str(Path(__file__).parent)]):
        import_module(f"{__package__}.{module.name}")
    return tuple(kind for kind in _descendants(Problem) if hasattr(kind, "message"))


def _descendants(base: type[Problem]) -> Iterator[type[Problem]]:
    for kind in base.__subclasses__():
        yield from (kind, *_descendants(kind))


def outline(kind: type[Problem]) -> str:
    """Return the message of a problem with `ANY_TEXT` for its parameters."""
    return "".join(text + ANY_TEXT * (name is not None) for text, name, _, _ in Formatter().parse(kind.message))


def pattern(quote: str) -> str:
    return ".*".join(map(re.escape, quote.strip(ANY_TEXT).split(ANY_TEXT)))


def search(text: str) -> list[Entry]:
    """Return the entries for a code, an alert, a message or some words of one, the best first."""
    for old, new in _RENAMED.items():
        text = text.replace(old, new)
    if named := [entry for entry in entries() if text in entry.names]:
        return named
    scores = {entry: _score(entry, text) for entry in entries()}
    return sorted((entry for entry, score in scores.items() if score), key=lambda entry: -scores[entry])


def _score(entry: Entry, text: str) -> int:
    """Return how many characters of an entry match a text; 0 if it does not match."""
    if text.lower() in entry.symptoms.lower():
        return len(text)
    messages = [outline(kind) for kind in problem_types() if kind.code == entry.code]
    known = [*entry.quotes, *(one for one in messages if len(one) >= _MIN_PATTERN_LETTERS or one == text)]
    if matching := [one for one in known if re.search(pattern(one), text, re.IGNORECASE)]:
        return max(map(len, matching))
    # A word such as "jailed" may be in any column, or only in a message.
    words = text.lower().replace("-", " ").split()
    columns = (entry.symptoms, entry.explanation, entry.remedy, *messages)
    texts = (" ".join(columns[:end]).lower().replace("-", " ") for end in (2, 3, None))
    return sum(all(word in one for word in words) for one in texts)
