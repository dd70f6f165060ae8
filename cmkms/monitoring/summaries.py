"""Condense the problems of many chains or replicas into a few lines, so that each problem is stated once."""

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

CHAIN_PLACEHOLDER: Final = "CHAIN"
"""Stands for the chain ID in a message, so that the same message about different chains compares equal."""

_MAX_NAMED: Final = 4

_VARIABLE_PARTS: Final = re.compile(r"\w+://\S+|\S+:\d+|\b[0-9A-F]{40}\b|(?<![\w-])\d[\d.]*")


def group_by_text(pairs: Iterable[tuple[str, str]]) -> dict[str, list[str]]:
    """Group `(text, name)` pairs into the names for each text, keeping their order."""
    found: dict[str, list[str]] = {}
    for text, name in pairs:
        found.setdefault(text, []).append(name)
    return found


def merge_subjects(problems: Iterable[tuple[str, str]]) -> tuple[str, ...]:
    """Return a line for each text in the `(text, subject)` pairs, which starts with all of its subjects."""
    return tuple(f"{', '.join(names)}: {text}" for text, names in group_by_text(problems).items())


def name_some(names: Sequence[str]) -> str:
    """List the first few names and count the rest, as in "a, b, c and 5 more"."""
    listed = names if len(names) <= _MAX_NAMED else names[: _MAX_NAMED - 1]
    omitted_count = len(names) - len(listed)
    return ", ".join(listed) + (f" and {omitted_count} more" if omitted_count else "")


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
    # Messages that differ only in addresses, heights and times are variants of one problem.
    variants_by_problem: dict[str, dict[str, list[str]]] = {}
    for message, chains in group_by_message(problems).items():
        variants = variants_by_problem.setdefault(mask_variable_parts(message), {})
        variants[message] = chains

    for variants in variants_by_problem.values():
        if len(variants) >= _MAX_NAMED:
            yield _one_example(variants)
            continue
        for message, chains in variants.items():
            text = message if len(chains) > 1 else message.replace(CHAIN_PLACEHOLDER, chains[0])
            yield text if len(chains) == total else f"{name_some(chains)}: {text}"


def _one_example(chains_by_message: dict[str, list[str]]) -> str:
    """Return the first chain's message, followed by the names of the other chains."""
    example = next(iter(chains_by_message))
    first, *others = (*chains for chains in chains_by_message.values())
    return f"{first}: {example.replace(CHAIN_PLACEHOLDER, first)}. Similar problems on {name_some(others)}"
