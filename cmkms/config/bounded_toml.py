"""TOML parsing with memory use proportional to the size of the input."""

from __future__ import annotations

import re
import tomllib
from typing import Any, Final

MAX_KEY_PARTS: Final = 32
"""Limit on the parts of a dotted key, for which tomllib needs quadratic memory (1.4 GB for a 60 kB key).

Real keys have at most four parts.
"""

_PART: Final = r"""(?:[\w-]++|"(?:[^"\\\n]|\\.)*+"|'[^'\n]*+')"""
_DEEP_KEY: Final = re.compile(rf"(?:\.[ \t]*+{_PART}[ \t]*+){{{MAX_KEY_PARTS}}}")


class DeepKeyError(ValueError):
    """A key has more than `MAX_KEY_PARTS` parts."""


def parse_toml(text: str) -> dict[str, Any]:
    """Parse a TOML document, raising ValueError if it is invalid or RecursionError if it is nested too deeply."""
    if match := _DEEP_KEY.search(text):
        line = text.count("\n", 0, match.start()) + 1
        raise DeepKeyError(f"line {line} has a key with more than {MAX_KEY_PARTS} dotted parts; remove that line")
    return tomllib.loads(text)  # noqa: TID251 - the one permitted call
