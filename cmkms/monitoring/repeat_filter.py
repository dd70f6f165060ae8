"""Rate limiting for repeated log lines: log the first immediately, then log repeats periodically with a count."""

from typing import Final

from cmkms.common.allowance import Allowance

REPEAT_SECONDS: Final = 30.0
"""Interval for logging a repeated event. We dial a dead node four times a second, so each line covers 120 tries."""

BURST: Final = 20
"""Token bucket size for distinct events. A faulty node causes a few, but a malicious node can cause any number."""

REFILL_SECONDS: Final = 2.0
"""Time to refill one token. The next logged event also reports how many were suppressed."""


class RepeatFilter:
    """Deduplicates and rate-limits the events from one source, such as a connection, a node or a disk."""

    __slots__ = ("_budget", "_key", "_logged_at", "_suppressed", "_times")

    def __init__(self) -> None:
        self._budget = Allowance(burst=BURST, per_second=1 / REFILL_SECONDS)
        self._suppressed = 0
        self._key: object = None
        self._times = 0
        self._logged_at = 0.0

    def should_log(self, key: object, now: float) -> int:
        """Record an occurrence of `key`. Return its count so far if it should be logged now, otherwise 0."""
        is_new_event = key != self._key
        if is_new_event:
            if not self._budget.take(None, now):  # All events share one bucket.
                self._suppressed += 1
                return 0
            self._key = key
            self._times = 1
            self._logged_at = now
            return 1
        self._times += 1
        if now - self._logged_at < REPEAT_SECONDS:
            return 0
        self._logged_at = now
        return self._times

    def resolve(self) -> int:
        """Mark the current event as over, and return how often it occurred (0 if it was never logged)."""
        times = self._times
        self._key = None
        self._times = 0
        return times

    def take_suppressed(self) -> int:
        """Return and reset the number of events suppressed by the rate limit."""
        suppressed = self._suppressed
        self._suppressed = 0
        return suppressed
