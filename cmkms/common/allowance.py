"""Rate limits for costly requests that an honest peer makes only occasionally.

Validation cannot stop a compromised peer from repeating a valid request. Wherever such a request costs a synced write
or a call to the key store, the handler draws on an allowance first.
"""

from __future__ import annotations

from collections.abc import Hashable


class Allowance:
    """A token bucket for each requester, which holds `burst` tokens and regains `per_second`.

    `now` is monotonic time in seconds. A bucket that has refilled takes no memory.
    """

    def __init__(self, *, burst: int, per_second: float) -> None:
        self._interval = 1 / per_second
        self._slack = (burst - 1) * self._interval
        self._full_at: dict[Hashable, float] = {}
        """When each bucket will be full again, least recently used first."""

    def permits(self, requester: Hashable, now: float) -> bool:
        """Return True if the requester has a token left."""
        return self._full_at.get(requester, now) <= now + self._slack

    def take(self, requester: Hashable, now: float) -> bool:
        """Spend one of the requester's tokens, or return False if it has none."""
        if not self.permits(requester, now):
            return False
        full_at = self._full_at
        full_at[requester] = max(full_at.pop(requester, now), now) + self._interval
        while full_at[oldest := next(iter(full_at))] < now:
            del full_at[oldest]
        return True
