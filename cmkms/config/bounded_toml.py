"""Parse TOML in memory that is proportional to the file."""

from __future__ import annotations

import re
import tomllib
from typing import Any, Final

MAX_KEY_PARTS: Final = 32
"""tomllib needs memory quadratic in the parts of a dotted key: 1.4 GB for a key of 60 kB. Real keys have up to four."""

_PART: Final = r"""(?:[\w-]++|"(?:[^"\\\n]|\\.)*+"|'[^'\n]*+')"""
_DEEP_KEY: Final = re.compile(rf"(?:\.[ \t]*+{_PART}[ \t]*+){{{MAX_KEY_PARTS}}}")


class DeepKeyError(ValueError):
    """A key has more than `MAX_KEY_PARTS` parts."""


def parse_toml(text: str) -> dict[str, Any]:
    """Raises ValueError, or RecursionError for deeply nested values."""
    if found := _DEEP_KEY.search(text):
        line = text.count("\n", 0, found.start()) + 1
        raise DeepKeyError(f"line {line} has a name of more than {MAX_KEY_PARTS} dotted parts: remove that line")
    return tomllib.loads(text)  # noqa: TID251 - the only call
