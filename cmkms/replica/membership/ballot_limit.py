"""Limit the number of keys for which a replica leads a ballot at the same time.

A membership change applies to every key, and a key cannot sign while its ballot is in progress. If hundreds of ballots
shared the event loop and the disk, each would time out with its guards closed and start over. The keys therefore take
turns, and each keeps signing until its turn comes.
"""

from collections.abc import Callable
from typing import Final

from cmkms.core.votes.names import KeyId

MAX_BALLOTS: Final = 2
PREPARING_SECONDS: Final = 1.0
"""How long a key counts toward the limit before its guard closes."""
CLOSED_SECONDS: Final = 10.0
"""How long a key counts toward the limit after its guard closes, so that it cannot hold up the others."""


class BallotLimit:
    """Tracks the keys for which this replica has recently started a ballot or closed its guard."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._counted_until: dict[KeyId, float] = {}

    def acquire(self, key_id: KeyId) -> bool:
        """Return True if a ballot for this key may start now, and count it toward the limit."""
        now = self._clock()
        self._counted_until = {key: until for key, until in self._counted_until.items() if now < until}
        if len(self._counted_until) < MAX_BALLOTS:
            self._counted_until.setdefault(key_id, now + PREPARING_SECONDS)
        return key_id in self._counted_until

    def count_closed(self, key_id: KeyId) -> None:
        """Count a key whose local guard has just closed, whichever replica leads its ballot."""
        self._counted_until[key_id] = self._clock() + CLOSED_SECONDS

    def release(self, key_id: KeyId) -> None:
        self._counted_until.pop(key_id, None)
