"""Explains usual mistakes in config.toml: text from web pages, YAML, shells, spreadsheets or editors.

TOML parsers only report where they stopped. This module never repeats a value, because it may be a password.
"""

from __future__ import annotations

import re
import unicodedata
from typing import Any, Final

from cmkms.config.bounded_toml import DeepKeyError, parse_toml

_PLACEHOLDER: Final = re.compile(r"<[^>]+>|\$\{?\w+|\{\{|%\w+%|\bYOUR[_-]")
_MAX_SHOWN: Final = 200
_NAME: Final = r"[\"']?[A-Za-z][\w.-]*[\"']?"
_STRING: Final = r"""(?:"[^"]*"|'[^']*')"""

_MISTAKES: Final = tuple(
    (re.compile(pattern), remedy)
    for pattern, remedy in (
        (r"```|~~~", "is the fence of a Markdown block: remove the line"),
        (r".*&(?:quot|apos|amp|lt|gt|nbsp|#\d+);", 'has HTML in it, such as &quot; for ": type it again'),
        (r"--[a-z]", "is a flag for the command line: write the setting with _ for -, = and its value in quotes"),
        (r"[{}]", 'is JSON: write each setting on its own line, as name = "value"'),
        (r"(?://|;|--|/\*|<!--|%|REM )", "is not a comment: begin the line with #"),
        (r"(?:\$|>|PS>) ", "begins with the prompt of a terminal: remove it"),
        (rf"(?:export|set|ENV|-e)\s+{_NAME}\s*=", "is written for a shell: write only the setting, = and its value"),
        (rf"-\s+(?:{_NAME}|{_STRING})", 'is YAML: write a list as name = ["first", "second"]'),
        (rf"{_NAME}\s*:(?!=)", "has a colon after the setting, as in YAML or JSON: write = there"),
        (rf"{_NAME}\s*:=", "has := after the setting: write ="),
        (rf"{_NAME}\s*=\s*(?:#.*)?$", "has no value: write one in quotes, or # before the line"),
        (rf"{_NAME}\s*==", "has two equals signs: write one"),
        (
            rf"{_NAME}\s*=\s*(?:\"\"[^\",\s]|''[^',\s])",
            "has two quotes in a row, as a spreadsheet writes them: write one",
        ),
        (
            rf"{_NAME}\s*=\s*(?:True|False|TRUE|FALSE|yes|no|Yes|No|on|off|On|Off)\b",
            "needs true or false, in small letters",
        ),
        (r".*[\[,]\s*,", "has a comma too many: remove it"),
        (rf"{_NAME}\s*=\s*{_STRING}\s*[,;]\s*(?:#.*)?$", "ends with a comma or semicolon: remove it"),
        (rf"{_NAME}\s*=\s*{_STRING}\s*,", 'has several values without brackets: write name = ["first", "second"]'),
        (rf"{_NAME}\s*=\s*\"[^\"]*\\", r"has a backslash in double quotes: write / or \\, or take single quotes"),
        (
            rf"{_NAME}\s*=\s*(?:\"[^\"]*|'[^']*)$",
            'has a quote that is not closed on its line. A list is name = ["first", "second"]',
        ),
        (rf"{_NAME}\s*=\s*{_STRING}\s*[^\s#]", "has text after the closing quote: remove it, or the quote"),
        (rf"{_NAME}\s*=\s*[^\s\"'\[{{]", "has a value without quotes: write it in quotes"),
        (rf"{_NAME}\s*=\s*\[\s*[^\s\"'\[\]{{#]", "has a list of values without quotes: write each in quotes"),
        (rf".*{_STRING}\s+{_STRING}", "lacks a comma between two values"),
        (rf"(?:{_STRING}|{_NAME})[^=]*$", "has no = between the setting and its value"),
    )
)
"""The beginning of a wrong line, and the remedy. The first match counts."""

_QUOTES: Final = ("QUOTATION MARK", "APOSTROPHE", "PRIME", "ACUTE ACCENT")
"""Parts of the Unicode names of characters that editors and web pages write for straight quotes."""
_INVISIBLE: Final = frozenset({"Zs", "Cf", "Cc", "Pd"})
"""The Unicode categories of blanks, marks, controls and dashes."""
_OPEN_QUOTE: Final = re.compile(rf"\s*{_NAME}\s*=\s*(?:\"[^\"]*|'[^']*)$")
_IN_STRINGS: Final = re.compile(rf"{_STRING}|#.*")
_POSITION: Final = re.compile(r" \(at (?:line (\d+), column \d+|end of document)\)$")
"""The end of tomllib's errors. They have attributes only since Python 3.14."""


def hint_for_value(text: str) -> str:
    """Return what is wrong with a malformed value; empty if it is no usual mistake."""
    if _PLACEHOLDER.search(text):
        return "this is a placeholder: write the real value in its place"
    if re.search(r"\s(?:#|//)|#\s", text):
        return "a comment needs a line of its own"
    return lookalike_character(text)


def lookalike_character(text: str) -> str:
    """Describe a character that looks like another one, or is invisible; empty if there is none."""
    for char in filter(lambda char: not char.isascii(), text):
        name = unicodedata.name(char, f"U+{ord(char):04X}")
        if any(quote in name for quote in _QUOTES):
            return f"{char} is not a straight quote: write \" or '"
        if unicodedata.category(char) in _INVISIBLE or _is_alike(char, name, text):
            shown = f"{char} ({name})" if char.isprintable() else name
            return f"{shown} only looks like the right character: type it again"
    return ""


def _is_alike(char: str, name: str, text: str) -> bool:
    """Return whether this is a wide form of a Latin letter, or a letter of another script among Latin letters."""
    is_foreign = name.startswith(("CYRILLIC", "GREEK", "ARMENIAN", "CHEROKEE"))
    has_latin = any(letter.isascii() and letter.isalpha() for letter in text)
    return unicodedata.normalize("NFKC", char).isascii() or (is_foreign and has_latin)


def read_toml(text: str) -> dict[str, Any]:
    """Parse a TOML file that people write. Raises ValueError with the line and the mistake."""
    try:
        return parse_toml(text)
    except DeepKeyError:
        raise
    except (ValueError, RecursionError) as error:
        raise ValueError(_explain_error(text, str(error)[:_MAX_SHOWN])) from None


def _explain_error(text: str, error: str) -> str:
    lines, found = text.split("\n"), _POSITION.search(error)
    if found is None or found[1] is None:
        # Something was not closed, usually a quote.
        index = next((index for index, line in enumerate(lines) if _OPEN_QUOTE.match(line)), len(lines) - 1)
    else:
        index = int(found[1]) - 1
    if "overwrite" in error or "twice" in error:
        return f"line {index + 1} sets what an earlier line sets: remove one of them"
    before = _IN_STRINGS.sub("", "\n".join(lines[:index]))
    if before.count("[") > before.count("]"):
        if re.match(rf"\s*{_STRING}", lines[index]):
            return f"line {index + 1} is an item of a list: write a comma after each item, and ] after the last one"
        return f"a list before line {index + 1} is not closed: write ] after its last item"
    return _hint_for_line(lines[index].strip(), index + 1) or f"is not valid TOML: {error}"


def _hint_for_line(line: str, number: int) -> str:
    """Return what is wrong with a line; empty if it is no usual mistake."""
    if why := lookalike_character(line.partition("#")[0] if line.count('"') % 2 == 0 else line):
        return f"line {number}: {why}"
    return next((f"line {number} {remedy}" for pattern, remedy in _MISTAKES if pattern.match(line)), "")
