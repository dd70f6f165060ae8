"""Reads the tables of the troubleshooting pages, which are part of the package, for `cmkms explain`."""

from __future__ import annotations

import re
from functools import cache
from pathlib import Path
from typing import Final

from msgspec import Struct

_PAGES: Final = [Path(__file__).parents[1] / package / "troubleshooting.md" for package in ("monitoring", "secrets")]
_FORMERLY: Final = {"roster": "member list", "pins": "fingerprints"}
"""Words of older releases, which may be in a log."""


class Row(Struct, frozen=True):
    """One row. `names`: its codes and alerts. `quotes`: parts of messages, in which `…` stands for any text."""

    names: tuple[str, ...]
    quotes: tuple[str, ...]
    see: str
    means: str
    run: str

    def fit(self, text: str) -> int:
        """Return how well the row fits a text: the length of the common part; 0 if there is none."""
        for old, new in _FORMERLY.items():
            text = text.replace(old, new)
        if text in self.names:
            return len(text) + len(self.see)
        found = [quote for quote in self.quotes if re.search(pattern(quote), text, re.IGNORECASE)]
        if text.lower() in self.see.lower():
            return len(text)
        # Words such as "jailed" may be in any column.
        words = text.lower().replace("-", " ").split()
        whole = [f"{self.see} {part}".lower().replace("-", " ") for part in (self.means, f"{self.means} {self.run}")]
        return max(map(len, found), default=sum(all(word in part for word in words) for part in whole))


def pattern(quote: str) -> str:
    return ".+".join(re.escape(part) for part in quote.split("…"))


@cache
def rows() -> tuple[Row, ...]:
    found: list[Row] = []
    for line in "".join(page.read_text(encoding="utf-8") for page in _PAGES).splitlines():
        cells = line.strip("| ").split(" | ")
        if line.startswith("| ") and cells[0] != "you see":
            names = tuple(re.findall(r'<a id="([^"]+)">', cells[0]))
            quotes = tuple(re.findall(r"`([^`]+)`", cells[0]))
            found.append(Row(names, quotes, *(_plain(cell) for cell in [*cells, ""][:3])))
    return tuple(found)


def what_to_run(code: str) -> str:
    """Return the remedy for a `Code`, or an empty text."""
    return next((row.run for row in rows() if code and code in row.names), "")


def _plain(cell: str) -> str:
    return re.sub(r"<[^>]+>|\*\*|(?<=\])\([^)]*\)|[\[\]]", "", cell).strip()
