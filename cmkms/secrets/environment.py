"""Parse an application's environment variables from dotenv (`NAME=VALUE` lines) or JSON."""

from __future__ import annotations

import json
from io import StringIO
from typing import Final

from dotenv.parser import parse_stream

from cmkms.config.files import normalize_utf8
from cmkms.core.errors import OperatorError
from cmkms.core.json_text import read_json

_PLAIN: Final = str | int | float


def read_environment(data: bytes) -> dict[str, str]:
    """Return the variables by name. Raises `OperatorError` for invalid input, without revealing any value."""
    try:
        text = normalize_utf8(data).decode()
    except ValueError:
        raise OperatorError(
            "the secrets are not text, so they cannot be used as environment variables; fetch them with `kms-client "
            "decrypt`"
        ) from None
    found = _from_json(text) if text.lstrip().startswith("{") else _from_lines(text)
    if wrong := next((name for name, value in found.items() if "\0" in name + value), None):
        raise OperatorError(f"variable {wrong!a} contains a NUL byte, which is not allowed in the environment")
    return found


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
