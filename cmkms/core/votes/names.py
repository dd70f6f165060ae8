"""The names of a validator's keys on one chain.

To the replicas each key is a chain of its own, with its own guards. The first has the name of its chain, and the next
ones have `#2`, `#3` and so on behind it.

A chain's own id may end in such a suffix too, so the name `net#2` is either the second key of `net` or the first key of
`net#2`. Use `signs_for` to compare a name with a chain id.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

_LATER: Final = re.compile(r"(.+)#([2-9]|[1-9][0-9]{1,3})")
_remembered: Final = lru_cache(maxsize=1024)
"""For each vote, and for each chain several times a second."""


@_remembered
def chain_of(name: str) -> str:
    """Return the name without its key number."""
    later = _LATER.fullmatch(name)
    return name if later is None else later[1]


def signs_for(name: str, chain_id: str) -> bool:
    """Return whether the key with this name may sign for this chain.

    Both readings of an ambiguous name share one watermark, so admitting both cannot cause a double-sign. Once a guard
    holds a vote, it refuses the other reading.
    """
    return chain_id in {name, chain_of(name)}


@_remembered
def number_of(name: str) -> int:
    """Return which key of its chain this is, from 1."""
    later = _LATER.fullmatch(name)
    return 1 if later is None else int(later[2])


def next_name(name: str) -> str:
    """Return the name of the key after this one."""
    return f"{chain_of(name)}#{number_of(name) + 1}"
