"""TOML parsing with memory use proportional to the size of the input."""

import re
import tomllib
from typing import Any, Final

from cmkms.config.redaction import redact

MAX_KEY_PARTS: Final = 32
"""Limit on the parts of a dotted key, for which tomllib needs quadratic memory (1.4 GB for a 60 kB key).

Real keys have at most four parts.
"""

_PART: Final = r"""(?:[\w-]++|"(?:[^"\\\n]|\\.)*+"|'[^'\n]*+')"""
_DEEP_KEY: Final = re.compile(rf"(?:\.[ \t]*+{_PART}[ \t]*+){{{MAX_KEY_PARTS}}}")


def parse_toml(text: str) -> dict[str, Any]:
    """Parse a TOML document, or raise a ValueError with the parser's message, which gives the line."""
    if match := _DEEP_KEY.search(text):
        line = text.count("\n", 0, match.start()) + 1
        raise ValueError(f"line {line} has a key with more than {MAX_KEY_PARTS} dotted parts; remove that line")
    try:
        return tomllib.loads(text)  # noqa: TID251 - the one permitted call
    except RecursionError:
        raise ValueError("invalid TOML: nested too deeply") from None
    except ValueError as error:
        # The message may quote the name of a setting, where a secret can have been pasted.
        raise ValueError(f"invalid TOML: {redact(str(error))}") from None
