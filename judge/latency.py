"""Percentiles of signing latency."""

import math
from collections.abc import Iterable
from dataclasses import dataclass

__all__ = ["Distribution"]


@dataclass(frozen=True, slots=True)
class Distribution:
    """Nearest-rank percentiles, in the unit of the samples. All fields are zero if there are no samples."""

    count: int
    p50: float
    p90: float
    p99: float
    max: float

    @classmethod
    def of(cls, samples: Iterable[float]) -> Distribution:
        """Summarize the samples, which may be in any order."""
        ordered = sorted(samples)
        if not ordered:
            return cls(0, 0.0, 0.0, 0.0, 0.0)
        p50, p90, p99 = (ordered[math.ceil(fraction * len(ordered)) - 1] for fraction in (0.50, 0.90, 0.99))
        return cls(len(ordered), p50, p90, p99, ordered[-1])
