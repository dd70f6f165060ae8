"""The arguments and output that scripts written for earlier releases use. Renamed commands and flags are aliases."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from cmkms.config.settings import CHAIN_TABLE, RPC

if TYPE_CHECKING:  # `--help` does not wait for the configuration to load.
    from cmkms.config.value_sources import EffectiveValue

_FORMERLY_YES_CHAIN: Final = frozenset({"birth", "lower", "allow-height", "replace"})
"""In earlier releases `--yes` of these commands took the chain id."""
_CHAIN_KEY: Final = re.compile(rf"{CHAIN_TABLE} (.+) (\w+)")


def upgrade_arguments(command: str, words: list[str]) -> list[str]:
    """Remove the chain id after `--yes`, which earlier releases wanted, if the command line has it twice."""
    if command not in _FORMERLY_YES_CHAIN:
        return words
    words = [re.sub("^--yes=", "--confirm=", word) for word in words]
    at = words.index("--yes") + 1 if "--yes" in words else len(words)
    return words[:at] + words[at + 1 :] if words[at : at + 1] and words.count(words[at]) > 1 else words


def with_former_keys(values: tuple[EffectiveValue, ...]) -> Iterator[EffectiveValue]:
    """Return all values, also in the form of earlier releases: chains with numbers, and `rpc` as one text."""
    chains: dict[str, int] = {}
    for value in values:
        found = _CHAIN_KEY.fullmatch(value.key)
        is_one_rpc = (found[2] if found else value.key) == RPC.key and ", " not in value.value
        former = replace(value, value=value.value.strip("[]")) if is_one_rpc else value
        if found:
            number = chains.setdefault(found[1], len(chains) + 1)
            yield replace(former, key=f"{CHAIN_TABLE} {number} {found[2]}")
        yield value if found else former
