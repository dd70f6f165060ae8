"""Summarize the latest durations of an operation, such as a round trip or a disk write."""

from collections import deque
from itertools import accumulate, islice
from math import inf
from typing import Final

_KEPT: Final = 15
_EVIDENCE_COUNT: Final = 8
_EVIDENCE_SECONDS: Final = 0.5
"""A slowdown is consistent after this many operations, or after two or more that took this long in all."""


class Durations(deque[float]):
    """The latest durations of one operation in seconds, newest first."""

    def __init__(self) -> None:
        super().__init__(maxlen=_KEPT)

    def record(self, seconds: float) -> None:
        self.appendleft(seconds)

    @property
    def low(self) -> float:
        """A low estimate of the current duration, which a single slow operation cannot raise. It is 0 if unknown.

        It is the fastest of the last `_EVIDENCE_COUNT` operations, or of fewer if those took `_EVIDENCE_SECONDS`
        together. If delays come and go, their mean counts instead where that is higher.
        """
        for count, total in enumerate(accumulate(self), 1):
            has_taken_long = count > 1 and total >= _EVIDENCE_SECONDS
            if count == _EVIDENCE_COUNT or has_taken_long:
                fastest = min(islice(self, count))
                return max(fastest, self._mean_if_erratic)
        return 0.0

    @property
    def high(self) -> float:
        """A high estimate of the current duration: at least the longest of the last three, or infinity if unknown."""
        return max(*islice(self, 3), self._mean_if_erratic) if self else inf

    @property
    def _mean_if_erratic(self) -> float:
        """The mean duration with the longest counted as 0, or 0 if the rest add up to less than `_EVIDENCE_SECONDS`."""
        total = sum(self) - max(self)
        return total / len(self) if total >= _EVIDENCE_SECONDS else 0.0
