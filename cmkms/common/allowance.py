"""Token buckets, which limit the rate of requests, log lines and writes.

Validation cannot stop a compromised peer from repeating a valid request. Wherever such a request costs a synced write
or a call to the key store, the handler draws on an allowance first.
"""

from collections import OrderedDict
from collections.abc import Hashable


class Allowance:
    """A token bucket for each requester, which holds `burst` tokens and regains `per_second`.

    `now` is in seconds. If it steps back, as a wall clock can, no tokens are gained or lost. Buckets are forgotten once
    they have refilled, so memory is bounded by the number of requesters in the last `burst / per_second` seconds.
    """

    def __init__(self, *, burst: float, per_second: float) -> None:
        self._burst = burst
        self._per_second = per_second
        self._buckets: OrderedDict[Hashable, tuple[float, float]] = OrderedDict()
        """The tokens that each bucket lacked when it was last used, and that time. The oldest comes first."""

    def spent(self, requester: Hashable, now: float) -> float:
        """Return the number of tokens that the requester has spent and not yet regained."""
        spent, used_at = self._buckets.get(requester, (0.0, now))
        regained = max(0.0, now - used_at) * self._per_second
        return max(0.0, spent - regained)

    def permits(self, requester: Hashable, now: float) -> bool:
        """Return True if the requester has a token left."""
        return self.spent(requester, now) + 1 <= self._burst

    def take(self, requester: Hashable, now: float) -> bool:
        """Spend one of the requester's tokens, or return False if it has none."""
        is_permitted = self.permits(requester, now)
        # Update the bucket's time even on a refusal. If the clock has stepped back, that time is in the future, and an
        # empty bucket would not start to refill until then.
        self.spend(requester, now, tokens=1 if is_permitted else 0)
        return is_permitted

    def spend(self, requester: Hashable, now: float, *, tokens: int = 1) -> None:
        """Spend the requester's tokens, or as many as it has left."""
        spent = min(self.spent(requester, now) + tokens, self._burst)
        self._buckets[requester] = spent, now
        self._buckets.move_to_end(requester)
        self._forget_refilled(now)

    def _forget_refilled(self, now: float) -> None:
        """Drop the buckets that are full again, starting with the least recently used, up to the first that is not."""
        while self._buckets:
            oldest = next(iter(self._buckets))
            if self.spent(oldest, now) > 0:
                return
            del self._buckets[oldest]
