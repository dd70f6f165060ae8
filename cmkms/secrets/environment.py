"""Parse an application's environment variables from dotenv (`NAME=VALUE` lines) or JSON."""

import json
import re
from collections.abc import Mapping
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


def read_environment(data: bytes) -> dict[str, str]:
    """Return the variables by name. Raises `OperatorError` for invalid input, without revealing any value."""
    try:
        text = normalize_utf8(data).decode()
    except ValueError:
        raise OperatorError("the secrets are not UTF-8 text, which environment variables must be") from None
    variables = _from_json(text) if _is_json(text) else _from_lines(text)
    check_variables(variables)
    return variables


def refuse_references(data: bytes) -> None:
    """Raise `OperatorError` if a dotenv file relies on variable expansion, because applications do not expand it."""
    try:
        variables = read_environment(data)
        text = normalize_utf8(data).decode()
    except OperatorError:
        return
    if _is_json(text):
        return
    places = [
        f"{_displayable_name(line.key)} (line {_line_number(line)})"
        for line in parse_stream(StringIO(text))
        if line.key and _has_reference(line, variables)
    ]
    if places:
        raise OperatorError(
            f"references such as ${{NAME}} are not expanded, so the application would get them literally in "
            f"{', '.join(places)}; write out each value, or put it in single quotes if that is intended"
        )


def _has_reference(line: Binding, variables: Mapping[str, str]) -> bool:
    """Return True if a line's value refers to a variable, and is not single-quoted.

    Many passwords contain a dollar sign, so `$NAME` without braces counts only if it is in capitals or in the file.
    """
    if _SINGLE_QUOTED.prefixmatch(line.original.string):
        return False
    bare_names = [reference["bare"] for reference in _REFERENCE.finditer(line.value or "")]
    return any(name is None or name.isupper() or name in variables for name in bare_names)


def check_variables(variables: Mapping[str, str]) -> None:
    """Raise `OperatorError` unless a program can be started with these variables."""
    total = 0
    for name, value in variables.items():
        if not name or "=" in name:  # Such a name may include a value, so it is not shown.
            raise OperatorError("a variable's name is empty or contains =")
        try:
            entry = f"{name}={value}".encode()
        except UnicodeEncodeError:
            raise OperatorError(f"variable {_displayable_name(name)} is not valid Unicode") from None
        if b"\0" in entry:
            raise OperatorError(
                f"variable {_displayable_name(name)} contains a NUL byte, which the environment cannot hold"
            )
        if len(entry) > _MAX_VARIABLE_BYTES:
            raise OperatorError(f"variable {_displayable_name(name)} exceeds Linux's limit of 128 KiB")
        total += len(entry)
    if total > _MAX_TOTAL_BYTES:
        raise OperatorError("the variables exceed Linux's limit of 2 MiB in total")


def _displayable_name(name: str) -> str:
    """Return a name for use in a message. An implausible one may be part of a secret in some other format."""
    return name if re.fullmatch(r"[A-Za-z0-9_.-]{1,100}", name) else REDACTED


def _line_number(line: Binding) -> int:
    """Return the line on which a variable starts. The parser counts any blank lines before it as part of it."""
    text = line.original.string
    leading_whitespace = text.removesuffix(text.lstrip())
    return line.original.line + len(_LINE_BREAK.findall(leading_whitespace))


def _is_json(text: str) -> bool:
    return text.lstrip().startswith("{")


def _from_json(text: str) -> dict[str, str]:
    """Parse a JSON object of variables. Numbers and Booleans are converted to their JSON text."""
    try:
        document = read_json(text)
    except ValueError:
        document = None
    if not isinstance(document, dict) or not all(isinstance(value, _PLAIN) for value in document.values()):
        raise OperatorError("the secrets start with { but are not a JSON object of strings")
    return {name: value if isinstance(value, str) else json.dumps(value) for name, value in document.items()}


def _from_lines(text: str) -> dict[str, str]:
    variables = dict[str, str]()
    for line in parse_stream(StringIO(text)):
        lacks_value = line.key is not None and line.value is None
        if line.error or lacks_value:
            raise OperatorError(f"line {_line_number(line)} of the secrets is not in NAME=VALUE form")
        if line.key:
            variables[line.key] = line.value or ""
    return variables
