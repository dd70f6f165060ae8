"""Eviction from a bounded list that several replicas add to, so that none of them can crowd out the others."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Hashable
from typing import TypeVar

_T = TypeVar("_T")


def to_evict(items: Collection[_T], source: Callable[[_T], Hashable]) -> _T:
    """Return the first item of the source that has the most."""
    [(largest, _)] = Counter(map(source, items)).most_common(1)
    return next(item for item in items if source(item) == largest)
