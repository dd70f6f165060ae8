"""Parse an application's environment variables from dotenv (`NAME=VALUE` lines) or JSON."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping
from io import StringIO
from typing import Final

from dotenv.parser import Binding, parse_stream

from cmkms.config.files import normalize_utf8
from cmkms.config.redaction import REDACTED
from cmkms.core.errors import OperatorError
from cmkms.core.json_text import read_json

_PLAIN: Final = str | int | float
_MAX_VARIABLE_BYTES: Final = 128 * 1024 - 1
"""The longest `NAME=VALUE` with which Linux starts a program (MAX_ARG_STRLEN, less the terminator)."""
_MAX_TOTAL_BYTES: Final = 2 * 1024 * 1024
"""Linux allows the environment a quarter of the stack, which is 8 MiB by default."""
_REFERENCE: Final = re.compile(r"\$\{[A-Za-z_][^${}]*[$}]|\$(?P<bare>[A-Za-z_]\w*)")
_SINGLE_QUOTED: Final = re.compile(r"[^=]*=\s*'")
_LINE_BREAK: Final = re.compile(r"\r\n?|\n")
_VARIABLE_LINE: Final = re.compile(r"[ \t]*[A-Za-z_][\w.-]*[ \t]*=|export |[A-Z][A-Z0-9_]+(?:[ \t:]|$)")
"""Matches an assignment, or a conventional name that has lost its equals sign."""
_OTHER_FORMAT: Final = re.compile(r"---|<[?!A-Za-z]|\[")
"""Matches the first line of PEM, a YAML document, XML, an INI or TOML section, or a JSON array."""
_CONTROL: Final = re.compile(r"[\x00-\x08\x0e-\x1f]")


def read_environment(data: bytes) -> dict[str, str]:
    """Return the variables by name. Raises `OperatorError` for invalid input, without revealing any value."""
    try:
        text = normalize_utf8(data).decode()
    except ValueError:
        raise OperatorError("the secrets are not UTF-8 text, which environment variables must be") from None
    found = _from_json(text) if _is_json(text) else _from_lines(text)
    check_variables(found)
    return found


def resembles_variables(data: bytes, names: Iterable[str]) -> bool:
    """Tell variables that `read_environment` rejects (True) from another format. `names` are the expected variables."""
    text = normalize_utf8(data).decode(errors="replace")
    if "\N{REPLACEMENT CHARACTER}" in text and _CONTROL.search(text):
        return False  # It is binary, rather than text in another encoding.
    if _is_json(text):
        try:
            return not any(isinstance(value, dict | list) for value in read_json(text).values())
        except ValueError:
            return True
    lines = [line for line in text.splitlines() if line.strip()[:1] not in {"", "#", ";"}]
    prefixes = tuple(names)
    if lines and _OTHER_FORMAT.match(lines[0]):
        return False
    return any(_VARIABLE_LINE.match(line) or line.startswith(prefixes) for line in lines)


def warn_about_references(data: bytes) -> list[str]:
    """Return a warning if a dotenv file relies on variable expansion, which would change the secrets in other files.

    Many passwords contain a dollar sign, so `$NAME` without braces counts only if the file defines that name.
    """
    try:
        variables = read_environment(data)
        text = normalize_utf8(data).decode()
    except OperatorError:
        return []
    places = [
        f"{_shown(line.key)} (line {_line_number(line)})"
        for line in (() if _is_json(text) else parse_stream(StringIO(text)))
        if line.key
        and not _SINGLE_QUOTED.match(line.original.string)
        and any(not found["bare"] or found["bare"] in variables for found in _REFERENCE.finditer(line.value or ""))
    ]
    warning = (
        f"references such as ${{NAME}} are not expanded, so the application gets them literally in {', '.join(places)}"
        "; write out each value, or put it in single quotes if that is intended"
    )
    return [warning] if places else []


def check_variables(variables: Mapping[str, str]) -> None:
    """Raise `OperatorError` unless a program can be started with these variables."""
    total = 0
    for name, value in variables.items():
        if not name or "=" in name:  # Such a name may include a value, so it is not shown.
            raise OperatorError("a variable's name is empty or contains =")
        try:
            entry = f"{name}={value}".encode()
        except UnicodeEncodeError:
            raise OperatorError(f"variable {_shown(name)} is not valid Unicode") from None
        if b"\0" in entry:
            raise OperatorError(f"variable {_shown(name)} contains a NUL byte, which the environment cannot hold")
        if len(entry) > _MAX_VARIABLE_BYTES:
            raise OperatorError(f"variable {_shown(name)} exceeds Linux's limit of 128 KiB")
        total += len(entry)
    if total > _MAX_TOTAL_BYTES:
        raise OperatorError("the variables exceed Linux's limit of 2 MiB in total")


def _shown(name: str) -> str:
    """Return a name for use in a message. An implausible one may be part of a secret in some other format."""
    return name if re.fullmatch(r"[A-Za-z0-9_.-]{1,100}", name) else REDACTED


def _line_number(line: Binding) -> int:
    """Return the line on which a variable starts. The parser counts any blank lines before it as part of it."""
    text = line.original.string
    return line.original.line + len(_LINE_BREAK.findall(text.removesuffix(text.lstrip())))


def _is_json(text: str) -> bool:
    return text.lstrip().startswith("{")


def _from_json(text: str) -> dict[str, str]:
    try:
        found = read_json(text)
    except ValueError:
        found = None
    if not isinstance(found, dict) or not all(isinstance(value, _PLAIN) for value in found.values()):
        raise OperatorError("the secrets start with { but are not a JSON object of strings")
    return {name: value if isinstance(value, str) else json.dumps(value) for name, value in found.items()}


def _from_lines(text: str) -> dict[str, str]:
    found = dict[str, str]()
    for line in parse_stream(StringIO(text)):
        if line.error or (line.key is not None and line.value is None):
            raise OperatorError(f"line {_line_number(line)} of the secrets is not in NAME=VALUE form")
        if line.key:
            found[line.key] = line.value or ""
    return found
