"""The troubleshooting guide: load `manual.toml` and search it by code, message or keyword for `cmkms explain`."""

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
from msgspec.structs import replace

from cmkms.problems.actions import Action, Platform, current_platform
from cmkms.problems.problem import Problem

ANY_TEXT: Final = "\N{HORIZONTAL ELLIPSIS}"
_MIN_PATTERN_LETTERS: Final = 12
"""Minimum length of a message used as a search pattern. Shorter messages only join others and match anything."""
_LINK: Final = re.compile(r"\[(?P<text>[^][]+)\]\((?P<target>[^)]+)\)")


class Entry(Struct, frozen=True, forbid_unknown_fields=True):
    """One row of a troubleshooting page. The text fields are Markdown."""

    code: str
    """The entry's stable name, which is also its anchor."""
    symptoms: str
    """The visible symptoms, with message fragments in backticks."""
    explanation: str
    """The meaning of the symptoms."""
    remedy: str = ""
    """The fix. If every `Problem` with this code has advice, the file has none, and the first one's is used."""
    aliases: tuple[str, ...] = ()
    """Other names for the entry, such as related alerts."""
    keywords: tuple[str, ...] = ()
    """Everyday words and phrases, in lowercase, for which this entry is the best answer."""
    incident: str = ""
    """The anchor of the section in `docs/INCIDENTS.md` that covers the entry, if any."""

    @property
    def names(self) -> tuple[str, ...]:
        return (self.code, *self.aliases)

    @property
    def quotes(self) -> list[str]:
        return re.findall(r"`([^`]+)`", self.symptoms)


class Section(Struct, frozen=True, forbid_unknown_fields=True):
    """One section of a troubleshooting page in `docs/`: a heading, an introduction and a table.

    The table normally lists only symptoms and codes. With `has_remedies`, it has the causes and remedies instead, for
    readers who follow an alert's link or are on a host without cmkms.
    """

    page: str
    heading: str
    intro: str = ""
    has_remedies: bool = False
    entries: tuple[Entry, ...] = field(default=(), name="entry")


@cache
def sections(platform: Platform) -> tuple[Section, ...]:
    """Return the manual, with its remedies worded for `platform`."""
    with Path(__file__).with_suffix(".toml").open("rb") as file:
        written = convert(tomllib.load(file)["section"], tuple[Section, ...])
    return tuple(
        replace(section, entries=tuple(_worded_for(platform, entry) for entry in section.entries))
        for section in written
    )


def _worded_for(platform: Platform, entry: Entry) -> Entry:
    """Fill in the actions that an entry's remedy names, in the syntax that the top of `manual.toml` describes."""
    parts = []
    for literal, name, service, _ in Formatter().parse(entry.remedy or _general_advice(entry.code) or ""):
        parts.append(literal)
        if name:
            text = Action[name.upper()].render(platform, service or "")
            parts.append(text[0].upper() + text[1:] if name[0].isupper() else text)
    return replace(entry, remedy="".join(parts))


def _general_advice(code: str) -> str | None:
    """Return the advice of the first problem with a code, as a remedy in the syntax of `manual.toml`."""
    kind = next((kind for kind in problem_types() if kind.code == code), None)
    if kind is None or not kind.advice:
        return None
    template = kind.advice.replace("{run}", f"`{kind.command}`").replace("{first}", kind.first)
    # An action stays in its braces, and any other parameter becomes a placeholder such as HEIGHT.
    text = re.sub(r"{(\w+)[^}]*}", lambda at: at[0] if at[1].upper() in Action.__members__ else at[1].upper(), template)
    return re.sub(r"[a-zA-Z]", lambda letter: letter[0].upper(), text, count=1) + "."


def entries() -> Iterator[Entry]:
    return (*section.entries for section in sections(current_platform()))


def remedy_for(code: str) -> str:
    """Return a code's general remedy as plain text, which is empty if this release does not know the code."""
    return _plain_remedies(current_platform()).get(code, "")


@cache
def _plain_remedies(platform: Platform) -> dict[str, str]:
    rows = (*section.entries for section in sections(platform))
    return {name: plain(_LINK.sub(r"\g<text>", entry.remedy)) for entry in rows for name in entry.names}


def plain(markdown: str) -> str:
    """Remove bold markers, and spell out each link as its text and its path in the manual."""
    return _LINK.sub(_spell_out, markdown).replace("**", "")


def _spell_out(link: re.Match[str]) -> str:
    path = f"docs/{link['target']}"
    return path if link["target"].startswith(link["text"]) else f"{link['text']} ({path})"


@cache
def problem_types() -> tuple[type[Problem], ...]:
    """Return every problem class in the catalog."""
    for module in pkgutil.iter_modules([str(Path(__file__).parent)]):
        import_module(f"{__package__}.{module.name}")
    return tuple(kind for kind in _descendants(Problem) if hasattr(kind, "message"))


def _descendants(base: type[Problem]) -> Iterator[type[Problem]]:
    for kind in base.__subclasses__():
        yield from (kind, *_descendants(kind))


def outline(template: str) -> str:
    """Return a problem's template with each parameter replaced by `ANY_TEXT`."""
    parts = []
    for literal, parameter, _, _ in Formatter().parse(template):
        parts.append(literal)
        if parameter is not None:
            parts.append(ANY_TEXT)
    return "".join(parts)


def pattern(quote: str) -> str:
    """Return a regular expression for a quoted message, in which `ANY_TEXT` matches anything."""
    return ".*".join(map(re.escape, quote.strip(ANY_TEXT).split(ANY_TEXT)))


def _quotes(text: str, quote: str) -> bool:
    """Return whether `text` contains a quoted message. Look for its beginning first, as compiling is slow."""
    beginning, _, _ = quote.strip(ANY_TEXT).partition(ANY_TEXT)
    return beginning.lower() in text.lower() and re.search(pattern(quote), text, re.IGNORECASE) is not None


def search(text: str) -> list[Entry]:
    """Return the entries that match a code, alert, message or message fragment, best match first."""
    if by_name := [entry for entry in entries() if text in entry.names]:
        return by_name
    phrase = " ".join(_normalize(text).split())
    if by_keyword := [entry for entry in entries() if phrase in entry.keywords]:
        return by_keyword
    scores = {entry: _score(entry, text) for entry in entries()}
    matching = [entry for entry, score in scores.items() if score]
    return sorted(matching, key=lambda entry: -scores[entry])


def _score(entry: Entry, text: str) -> int:
    """Score how well an entry matches `text`, returning 0 if it does not match at all."""
    if text.lower() in entry.symptoms.lower():
        return len(text)
    messages = _messages_with(entry.code)
    distinctive = [message for message in messages if len(message) >= _MIN_PATTERN_LETTERS or message == text]
    if matching := [quote for quote in entry.quotes + distinctive if _quotes(text, quote)]:
        return max(map(len, matching))
    # A keyword such as "jailed" may appear in any column, or only in a message. The earlier columns score higher.
    if _has_all_words(text, [entry.symptoms, entry.explanation]):
        return 3
    if _has_all_words(text, [entry.symptoms, entry.explanation, entry.remedy]):
        return 2
    if _has_all_words(text, [entry.symptoms, entry.explanation, entry.remedy, *messages]):
        return 1
    return 0


@cache
def _messages_with(code: str) -> list[str]:
    """Return the outline of every message that has this code."""
    kinds = (kind for kind in problem_types() if kind.code == code)
    return [outline(template) for kind in kinds for template in (kind.template(), kind.message)]


def _has_all_words(query: str, columns: list[str]) -> bool:
    text = _normalize(" ".join(columns))
    return all(word in text for word in _normalize(query).split())


def _normalize(text: str) -> str:
    return text.lower().replace("-", " ")
