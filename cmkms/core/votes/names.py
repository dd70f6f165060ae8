"""Chain ids and key ids.

A validator that rotates its consensus key has several keys on one chain. Operators name the chain, while guards,
rosters, shares and peer messages belong to one key. The id of the first key is the chain id, and later keys append
`#2`, `#3` and so on.

A chain id may itself end in such a suffix, so `net#2` is either the second key of `net` or the first key of `net#2`.
Use `signs_for` to compare a key id with the chain id of a vote.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import Final, NewType, TypeVar

ChainId = NewType("ChainId", str)
KeyId = NewType("KeyId", str)

_LATER: Final = re.compile(r"(.+)#([2-9]|[1-9][0-9]{1,3})")
_T = TypeVar("_T")
_remembered: Final[Callable[[Callable[[KeyId], _T]], Callable[[KeyId], _T]]] = lru_cache(maxsize=1024)
"""Ids are parsed for each vote. The annotation keeps the parameter type, which `lru_cache` would erase."""


def keys_of(chain: ChainId, keys: Iterable[KeyId]) -> list[KeyId]:
    """Return those of `keys` that belong to a chain, the oldest first."""
    return sorted((key for key in keys if chain_of(key) == chain), key=number_of)


def keys_by_chain(keys: Iterable[KeyId]) -> dict[ChainId, list[KeyId]]:
    """Return `keys_of` for every chain, in one pass over the keys."""
    grouped: dict[ChainId, list[KeyId]] = {}
    for key in keys:
        grouped.setdefault(chain_of(key), []).append(key)
    return {chain: sorted(found, key=number_of) for chain, found in grouped.items()}


@_remembered
def chain_of(key: KeyId) -> ChainId:
    """Return the chain that a key signs for."""
    later = _LATER.fullmatch(key)
    return ChainId(key if later is None else later[1])


def signs_for(key: KeyId, chain_id: str) -> bool:
    """Return whether a key may sign for this chain.

    Both readings of an ambiguous id share one watermark, so admitting both cannot cause a double-sign. Once a guard
    holds a vote, it refuses the other reading.
    """
    return chain_id in {key, chain_of(key)}


@_remembered
def number_of(key: KeyId) -> int:
    """Return which key of its chain this is, from 1."""
    later = _LATER.fullmatch(key)
    return 1 if later is None else int(later[2])


def key_id_of(chain: ChainId, number: int) -> KeyId:
    """Return the id of a chain's key by its number, from 1."""
    return KeyId(chain if number == 1 else f"{chain}#{number}")
