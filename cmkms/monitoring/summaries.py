"""Condense the problems of many chains or replicas into a few lines, so that each problem is stated once."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

CHAIN_PLACEHOLDER: Final = "CHAIN"
"""Stands for the chain ID in a message, so that the same message about different chains compares equal."""

_MAX_NAMED: Final = 4

_VARIABLE_PARTS: Final = re.compile(r"\w+://\S+|\S+:\d+|\b[0-9A-F]{40}\b|(?<![\w-])\d[\d.]*")


def group_by_text(pairs: Iterable[tuple[str, str]]) -> dict[str, list[str]]:
    found: dict[str, list[str]] = {}
    for text, name in pairs:
        found.setdefault(text, []).append(name)
    return found


def merge_subjects(problems: Iterable[tuple[str, str]]) -> tuple[str, ...]:
    """Return a line for each text in the `(text, subject)` pairs, which starts with all of its subjects."""
    return tuple(f"{', '.join(names)}: {text}" for text, names in group_by_text(problems).items())


def name_some(names: Sequence[str]) -> str:
    """List the first few names and count the rest, as in "a, b, c and 5 more"."""
    few = names if len(names) <= _MAX_NAMED else names[: _MAX_NAMED - 1]
    more = len(names) - len(few)
    return ", ".join(few) + (f" and {more} more" if more else "")


def group_by_message(problems: Iterable[tuple[str, str]]) -> dict[str, list[str]]:
    """Group chains by problem message. The chain ID in each message is replaced with `CHAIN_PLACEHOLDER`."""
    return group_by_text((mask_chain_id(chain, why), chain) for chain, why in problems)


def mask_chain_id(chain: str, text: str) -> str:
    return re.sub(rf"(?<![\w.-]){re.escape(chain)}(?![\w-])", CHAIN_PLACEHOLDER, text) if chain in text else text


def mask_variable_parts(text: str) -> str:
    """Mask addresses, heights and times, so that the same problem on different chains compares equal."""
    return _VARIABLE_PARTS.sub("\u2026", text)


def summarize_problems(problems: Iterable[tuple[str, str]], total: int = 0) -> Iterator[str]:
    """Yield each problem once, prefixed with its chains. The prefix is omitted if all `total` chains have it."""
    kinds: dict[str, list[tuple[str, list[str]]]] = {}
    for text, chains in group_by_message(problems).items():
        kinds.setdefault(mask_variable_parts(text), []).append((text, chains))
    for similar in kinds.values():
        if len(similar) >= _MAX_NAMED:  # Too many variants, so the first stands for all.
            example, _ = similar[0]
            first, *others = (chain for _, chains in similar for chain in chains)
            yield f"{first}: {example.replace(CHAIN_PLACEHOLDER, first)}. Similar problems on {name_some(others)}"
            continue
        for masked, chains in similar:
            text = masked if len(chains) > 1 else masked.replace(CHAIN_PLACEHOLDER, chains[0])
            yield text if len(chains) == total else f"{name_some(chains)}: {text}"
