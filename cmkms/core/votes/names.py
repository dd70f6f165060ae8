"""Chain IDs and key IDs.

After a key rotation, a validator has several consensus keys on one chain. Operators refer to the chain, whereas guards,
rosters, shares and peer messages belong to one key. The first key's ID is the chain ID, and later keys append `#2`,
`#3` and so on.

A chain ID may itself end in such a suffix, so `net#2` is either the second key of `net` or the first key of `net#2`.
Use `signs_for` to compare a key ID with a vote's chain ID.
"""

import re
from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import Final, NewType

ChainId = NewType("ChainId", str)
KeyId = NewType("KeyId", str)

_ROTATED_KEY_ID: Final = re.compile(r"(?P<chain>.+)#(?P<number>[2-9]|[1-9][0-9]{1,3})")
"""A chain ID followed by a key number from 2 to 9,999."""


def _cached[T](parse: Callable[[KeyId], T]) -> Callable[[KeyId], T]:
    """Add a cache, because IDs are parsed for every vote. This keeps the parameter type, which `lru_cache` erases."""
    return lru_cache(maxsize=1024)(parse)


def keys_of(chain: ChainId, keys: Iterable[KeyId]) -> list[KeyId]:
    """Return the keys that belong to `chain`, oldest first."""
    return sorted((key for key in keys if chain_of(key) == chain), key=number_of)


@_cached
def chain_of(key: KeyId) -> ChainId:
    """Return the chain that a key signs for."""
    rotated = _ROTATED_KEY_ID.fullmatch(key)
    return ChainId(key if rotated is None else rotated["chain"])


def signs_for(key: KeyId, chain_id: str) -> bool:
    """Return True if a key may sign for this chain.

    Both interpretations of an ambiguous ID share one watermark, so allowing both cannot cause a double-sign. Once a
    guard holds a vote, it refuses the other interpretation.
    """
    return chain_id in {key, chain_of(key)}


@_cached
def number_of(key: KeyId) -> int:
    """Return a key's position among its chain's keys, starting at 1."""
    rotated = _ROTATED_KEY_ID.fullmatch(key)
    return 1 if rotated is None else int(rotated["number"])


def key_id_of(chain: ChainId, number: int) -> KeyId:
    """Return the ID of a chain's key with the given number, starting at 1."""
    return KeyId(chain if number == 1 else f"{chain}#{number}")
