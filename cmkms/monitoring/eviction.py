"""Eviction from a bounded list that several replicas add to, so that none of them can crowd out the others."""

from collections import Counter
from collections.abc import Callable, Collection, Hashable


def to_evict[T](items: Collection[T], source: Callable[[T], Hashable]) -> T:
    """Return the first item of the source that has the most."""
    counts = Counter(map(source, items))
    most = max(counts.values())
    return next(item for item in items if counts[source(item)] == most)
