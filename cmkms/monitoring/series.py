"""Counters and histograms that can be scraped a few series at a time, and the text that Prometheus reads.

The metrics of `prometheus_client` hold a lock and several objects for each value, and are collected all at once. With
hundreds of chains, that takes megabytes and delays votes. We keep plain numbers, which only the event loop touches, and
use the library to format them.
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate, batched
from typing import Final

from prometheus_client import Metric, generate_latest
from prometheus_client.core import CounterMetricFamily, HistogramMetricFamily
from prometheus_client.registry import Collector

from cmkms.common.steps import Steps

_SAMPLES_PER_STEP: Final = 50
"""Formatting this many samples takes about half a millisecond."""


class Counters:
    """A counter for each combination of label values."""

    def __init__(self, name: str, meaning: str, labels: Sequence[str] = ()) -> None:
        self._name = name
        self._meaning = meaning
        self._labels = labels
        self._counts: dict[tuple[str, ...], int] = {}

    def begin(self, *values: str) -> None:
        self._counts.setdefault(values, 0)

    def increment(self, *values: str) -> None:
        self._counts[values] = self._counts.get(values, 0) + 1

    def parts(self) -> Iterator[Metric]:
        """Yield the metric in parts, as `exposition` takes them."""
        for batch in _batches([*self._counts], _SAMPLES_PER_STEP):
            part = CounterMetricFamily(self._name, self._meaning, labels=self._labels)
            for values in batch:
                part.add_metric(values, self._counts[values])
            yield part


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

    def parts(self) -> Iterator[Metric]:
        """Yield the metric in parts, as `exposition` takes them."""
        for batch in _batches([*self._histograms], _SAMPLES_PER_STEP // len(self._bucket_names)):
            part = HistogramMetricFamily(self._name, self._meaning, labels=self._labels)
            for values in batch:
                histogram = self._histograms[values]
                buckets = zip(self._bucket_names, accumulate(histogram.counts), strict=True)
                part.add_metric(values, [*buckets], histogram.total)
            yield part


def parts_of(metric: Metric) -> Iterator[Metric]:
    """Split a complete metric into parts, as `exposition` takes them."""
    for batch in _batches(metric.samples, _SAMPLES_PER_STEP):
        part = Metric(metric.name, metric.documentation, metric.type)
        part.samples += batch
        yield part


def _batches[Item](items: Sequence[Item], size: int) -> Iterable[Sequence[Item]]:
    """Return at least one batch, because a metric without samples still has its help and type."""
    return batched(items, size, strict=False) if items else [()]


def exposition(parts: Iterable[Metric]) -> Steps[bytes]:
    """Return metrics in the text exposition format, version 0.0.4. The parts of one metric must be adjacent."""
    texts = []
    previous_name = ""
    for part in parts:
        text = generate_latest(_Only(part))
        if part.name == previous_name:
            _help, _type, text = text.split(b"\n", 2)
        previous_name = part.name
        texts.append(text)
        yield
    return b"".join(texts)


class _Only(Collector):
    """Presents one metric in the form that `generate_latest` takes."""

    def __init__(self, metric: Metric) -> None:
        self._metric = metric

    def collect(self) -> Iterator[Metric]:
        yield self._metric
