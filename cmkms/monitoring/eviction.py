"""Eviction from a bounded list that several replicas add to, so that none of them can crowd out the others."""

from collections import Counter
from collections.abc import Callable, Collection, Hashable, Iterable


def to_evict[T](items: Collection[T], source: Callable[[T], Hashable]) -> T:
    """Return the first item of the source that has the most."""
    return to_evict_by_counts(items, source, Counter(map(source, items)))


def to_evict_by_counts[T, Source](items: Iterable[T], source: Callable[[T], Source], counts: Counter[Source]) -> T:
    """Do the same for a caller that keeps track of how many items each source has."""
    most = max(counts.values())
    return next(item for item in items if counts[source(item)] == most)
