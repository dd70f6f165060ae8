"""Parse an application's environment variables from dotenv (`NAME=VALUE` lines) or JSON."""

from __future__ import annotations

import json
from collections.abc import Mapping
from io import StringIO
from typing import Final

from dotenv.parser import parse_stream

from cmkms.config.files import normalize_utf8
from cmkms.core.errors import OperatorError
from cmkms.core.json_text import read_json

_PLAIN: Final = str | int | float
_MAX_VARIABLE_BYTES: Final = 128 * 1024 - 1
"""The longest `NAME=VALUE` with which Linux starts a program (MAX_ARG_STRLEN, less the terminator)."""
_MAX_TOTAL_BYTES: Final = 2 * 1024 * 1024
"""Linux allows the environment a quarter of the stack, which is 8 MiB by default."""


def read_environment(data: bytes) -> dict[str, str]:
    """Return the variables by name. Raises `OperatorError` for invalid input, without revealing any value."""
    try:
        text = normalize_utf8(data).decode()
    except ValueError:
        raise OperatorError("the secrets are not UTF-8 text, which environment variables must be") from None
    found = _from_json(text) if text.lstrip().startswith("{") else _from_lines(text)
    check_variables(found)
    return found


def check_variables(variables: Mapping[str, str]) -> None:
    """Raise `OperatorError` unless a program can be started with these variables."""
    total = 0
    for name, value in variables.items():
        if not name or "=" in name:  # Such a name may include a value, so it is not shown.
            raise OperatorError("a variable's name is empty or contains =")
        try:
            entry = f"{name}={value}".encode()
        except UnicodeEncodeError:
            raise OperatorError(f"variable {name!a} is not valid Unicode") from None
        if b"\0" in entry:
            raise OperatorError(f"variable {name!a} contains a NUL byte, which is not allowed in the environment")
        if len(entry) > _MAX_VARIABLE_BYTES:
            raise OperatorError(f"variable {name!a} exceeds Linux's limit of 128 KiB")
        total += len(entry)
    if total > _MAX_TOTAL_BYTES:
        raise OperatorError("the variables exceed Linux's limit of 2 MiB in total")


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
            raise OperatorError(f"line {line.original.line} of the secrets is not in NAME=VALUE form")
        if line.key:
            found[line.key] = line.value or ""
    return found
