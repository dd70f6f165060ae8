"""Explain common syntax errors in config.toml, such as text pasted from web pages, YAML, shells or spreadsheets.

A TOML parser only reports where it stopped. These hints never repeat a value, because it could be a password.
"""

from __future__ import annotations

import re
import unicodedata
from typing import Any, Final

from cmkms.config.bounded_toml import DeepKeyError, parse_toml
from cmkms.config.shortening import excerpt

_PLACEHOLDER: Final = re.compile(r"<[^>]+>|\$\{?\w+|\{\{|%\w+%|\bYOUR[_-]")
_MAX_SHOWN: Final = 200
_NAME: Final = r"[\"']?[A-Za-z][\w.-]*[\"']?"
_STRING: Final = r"""(?:"[^"]*"|'[^']*')"""

_MISTAKES: Final = tuple(
    (re.compile(pattern), remedy)
    for pattern, remedy in (
        (r"```|~~~", "is a Markdown code fence; remove it"),
        (r".*&(?:quot|apos|amp|lt|gt|nbsp|#\d+);", 'contains an HTML entity, such as &quot; for "; retype it'),
        (r"--[a-z]", 'is a command-line flag; write it as name = "value", with _ instead of - in the name'),
        (r"[{}]", 'is JSON; put each setting on its own line, as name = "value"'),
        (r"(?://|;|--|/\*|<!--|%|REM )", "is not a TOML comment; start the line with #"),
        (r"(?:\$|>|PS>) ", "starts with a shell prompt; remove the prompt"),
        (rf"(?:export|set|ENV|-e)\s+{_NAME}\s*=", 'uses shell syntax; write only name = "value"'),
        (rf"-\s+(?:{_NAME}|{_STRING})", 'is YAML; write a list as name = ["first", "second"]'),
        (rf"{_NAME}\s*:(?!=)", "has a colon after the name, as in YAML or JSON; use = instead"),
        (rf"{_NAME}\s*:=", "uses :=; use = instead"),
        (rf"{_NAME}\s*=\s*(?:#.*)?$", "has no value; add one in quotes, or comment out the line with #"),
        (rf"{_NAME}\s*==", "has two equals signs; use one"),
        (
            rf"{_NAME}\s*=\s*(?:\"\"[^\",\s]|''[^',\s])",
            "has doubled quotes, as exported by a spreadsheet; remove the extra ones",
        ),
        (
            rf"{_NAME}\s*=\s*(?:True|False|TRUE|FALSE|yes|no|Yes|No|on|off|On|Off)\b",
            "needs true or false, in lowercase",
        ),
        (r".*[\[,]\s*,", "has an extra comma; remove it"),
        (rf"{_NAME}\s*=\s*{_STRING}\s*[,;]\s*(?:#.*)?$", "ends with a comma or semicolon; remove it"),
        (rf"{_NAME}\s*=\s*{_STRING}\s*,", 'has several values without brackets; write name = ["first", "second"]'),
        (rf"{_NAME}\s*=\s*\"[^\"]*\\", r"has a backslash in double quotes: write / or \\, or take single quotes"),
        (
            rf"{_NAME}\s*=\s*(?:\"[^\"]*|'[^']*)$",
            'has an unclosed quote. To write a list, use name = ["first", "second"]',
        ),
        (rf"{_NAME}\s*=\s*{_STRING}\s*[^\s#]", "has text after the closing quote; remove the text, or move the quote"),
        (rf"{_NAME}\s*=\s*[^\s\"'\[{{]", "has an unquoted value; put it in quotes"),
        (rf"{_NAME}\s*=\s*\[\s*[^\s\"'\[\]{{#]", "has a list of unquoted values; put each one in quotes"),
        (rf".*{_STRING}\s+{_STRING}", "is missing a comma between two values"),
        (rf"(?:{_STRING}|{_NAME})[^=]*$", "is missing the = between the name and the value"),
    )
)
"""Patterns for the start of an invalid line, each with its hint. The first match wins."""

_QUOTES: Final = ("QUOTATION MARK", "APOSTROPHE", "PRIME", "ACUTE ACCENT")
"""Fragments of the Unicode names of characters that editors and web pages substitute for straight quotes."""
_INVISIBLE: Final = frozenset({"Zs", "Cf", "Cc", "Pd"})
"""The Unicode categories of spaces, format characters, control characters and dashes."""
_OPEN_QUOTE: Final = re.compile(rf"\s*{_NAME}\s*=\s*(?:\"[^\"]*|'[^']*)$")
_IN_STRINGS: Final = re.compile(rf"{_STRING}|#.*")
_POSITION: Final = re.compile(r" \(at (?:line (\d+), column \d+|end of document)\)$")
"""Matches the position at the end of a tomllib error, which has position attributes only from Python 3.14."""


def hint_for_value(text: str) -> str:
    """Return a hint for a malformed value, or an empty string if it is not a common mistake."""
    if _PLACEHOLDER.search(text):
        return "this is a placeholder; replace it with the real value"
    if re.search(r"\s(?:#|//)|#\s", text):
        return "a comment must be on its own line"
    return lookalike_character(text)


def lookalike_character(text: str) -> str:
    """Describe the first invisible or lookalike character in `text`, or return an empty string."""
    for char in text:
        if char.isascii():
            continue
        name = unicodedata.name(char, f"U+{ord(char):04X}")
        if any(quote in name for quote in _QUOTES):
            return f"{char} is not a straight quote; use \" or '"
        if unicodedata.category(char) in _INVISIBLE or _is_alike(char, name, text):
            shown = f"{char} ({name})" if char.isprintable() else name
            return f"{shown} only looks like the right character; retype it"
    return ""


def _is_alike(char: str, name: str, text: str) -> bool:
    """Return whether `char` is a variant of an ASCII character, or a non-Latin letter among Latin ones."""
    is_foreign = name.startswith(("CYRILLIC", "GREEK", "ARMENIAN", "CHEROKEE"))
    has_latin = any(letter.isascii() and letter.isalpha() for letter in text)
    return unicodedata.normalize("NFKC", char).isascii() or (is_foreign and has_latin)


def read_toml(text: str) -> dict[str, Any]:
    """Parse a hand-written TOML file, raising a ValueError that gives the line and explains the mistake."""
    try:
        return parse_toml(text)
    except DeepKeyError:
        raise
    except (ValueError, RecursionError) as error:
        raise ValueError(_explain_error(text, excerpt(str(error), _MAX_SHOWN))) from None


def _explain_error(text: str, error: str) -> str:
    """Turn tomllib's `error` about the document `text` into a line number and a hint."""
    lines = text.split("\n")
    index = _faulty_line_index(lines, error)
    number = index + 1
    if "overwrite" in error or "twice" in error:
        return f"line {number} duplicates an earlier setting; remove one of them"
    # Count the brackets before this line, ignoring those in strings and comments.
    earlier_code = _IN_STRINGS.sub("", "\n".join(lines[:index]))
    is_inside_list = earlier_code.count("[") > earlier_code.count("]")
    if is_inside_list:
        if re.match(rf"\s*{_STRING}", lines[index]):
            return f"line {number} is a list item; put a comma after each item, and ] after the last one"
        return f"a list before line {number} is not closed; add ] after its last item"
    return _hint_for_line(lines[index].strip(), number) or f"invalid TOML: {error}"


def _faulty_line_index(lines: list[str], error: str) -> int:
    """Return the zero-based index of the line that caused tomllib's `error`."""
    position = _POSITION.search(error)
    line_number = None if position is None else position[1]
    if line_number is not None:
        return int(line_number) - 1
    # The parser reached the end of the file, which usually means an unclosed quote.
    return next((index for index, line in enumerate(lines) if _OPEN_QUOTE.match(line)), len(lines) - 1)


def _hint_for_line(line: str, number: int) -> str:
    """Return a hint for an invalid line, or an empty string if it is not a common mistake."""
    # Ignore a comment, unless an unclosed quote leaves it unclear whether the # starts one.
    has_balanced_quotes = line.count('"') % 2 == 0
    code = line.partition("#")[0] if has_balanced_quotes else line
    if hint := lookalike_character(code):
        return f"line {number}: {hint}"
    for pattern, remedy in _MISTAKES:
        if pattern.match(line):
            return f"line {number} {remedy}"
    return ""
