"""Counters and histograms that can be scraped a few series at a time, and the text that Prometheus reads.

The metrics of `prometheus_client` hold a lock and several objects for each value, and are collected and formatted all
at once. With hundreds of chains, that takes megabytes, and delays votes by hundreds of milliseconds. We keep plain
numbers, which only the event loop touches, and write version 0.0.4 of the text format ourselves.
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from itertools import accumulate

from prometheus_client import Metric


class Counters:
    """A counter for each combination of label values."""

    def __init__(self, name: str, meaning: str, labels: Sequence[str] = ()) -> None:
        self._name = f"{name}_total"
        self._meaning = meaning
        self._labels = labels
        self._counts: dict[tuple[str, ...], int] = {}

    def begin(self, *values: str) -> None:
        self._counts.setdefault(values, 0)

    def increment(self, *values: str) -> None:
        self._counts[values] = self._counts.get(values, 0) + 1

    def lines(self) -> Iterator[str]:
        yield _header(self._name, self._meaning, "counter")
        for values, count in self._counts.copy().items():
            yield _sample(self._name, zip(self._labels, values, strict=True), count)


class _Histogram:
    """The number of observations in each bucket, not counting those in the lower ones, and their sum."""

    __slots__ = ("counts", "total")

    def __init__(self, buckets: int) -> None:
        self.counts = [0] * buckets
        self.total = 0.0


class Histograms:
    """A histogram for each combination of label values. `bounds` are the upper bounds of the finite buckets."""

    def __init__(self, name: str, meaning: str, labels: Sequence[str], bounds: Sequence[float]) -> None:
        self._name = name
        self._meaning = meaning
        self._labels = labels
        self._bounds = bounds
        self._bucket_names = (*map(str, bounds), "+Inf")
        self._histograms: dict[tuple[str, ...], _Histogram] = {}

    def begin(self, *values: str) -> _Histogram:
        return self._histograms.setdefault(values, _Histogram(len(self._bucket_names)))

    def observe(self, amount: float, *values: str) -> None:
        histogram = self._histograms.get(values) or self.begin(*values)
        histogram.counts[bisect_left(self._bounds, amount)] += 1
        histogram.total += amount

    def lines(self) -> Iterator[str]:
        yield _header(self._name, self._meaning, "histogram")
        for values, histogram in self._histograms.copy().items():
            labels = [*zip(self._labels, values, strict=True)]
            # Read the histogram before yielding, so that its buckets, count and sum agree.
            counts = [*accumulate(histogram.counts)]
            total = histogram.total
            for bound, count in zip(self._bucket_names, counts, strict=True):
                yield _sample(f"{self._name}_bucket", [*labels, ("le", bound)], count)
            yield _sample(f"{self._name}_count", labels, counts[-1])
            yield _sample(f"{self._name}_sum", labels, total)


def gauge_lines(gauge: Metric) -> Iterator[str]:
    yield _header(gauge.name, gauge.documentation, "gauge")
    for sample in gauge.samples:
        yield _sample(sample.name, sample.labels.items(), sample.value)


def _header(name: str, meaning: str, kind: str) -> str:
    return f"# HELP {name} {meaning}\n# TYPE {name} {kind}\n"


def _sample(name: str, labels: Iterable[tuple[str, str]], value: float) -> str:
    listed = ",".join(map(_label, sorted(labels)))
    return f"{name}{{{listed}}} {float(value)}\n" if listed else f"{name} {float(value)}\n"


@lru_cache(maxsize=256)  # Adjacent samples share most of their labels.
def _label(label: tuple[str, str]) -> str:
    name, value = label
    escaped = value.replace("\\", r"\\").replace("\n", r"\n").replace('"', r"\"")
    return f'{name}="{escaped}"'
