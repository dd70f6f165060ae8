"""Limit the number of keys for which a replica leads a ballot at the same time.

A membership change applies to every key, and a key cannot sign while its ballot is in progress. If hundreds of ballots
shared the event loop and the disk, each would time out with its guards closed and start over. The keys therefore take
turns, and each keeps signing until its turn comes.
"""

from collections.abc import Callable
from math import inf
from typing import Final

from cmkms.core.votes.names import KeyId
from cmkms.replica.ports import Environment

MAX_BALLOTS: Final = 2
PREPARING_SECONDS: Final = 1.0
"""How long a key counts toward the limit before its guard closes."""
CLOSED_SECONDS: Final = 10.0
"""How long a key counts toward the limit after its guard closes, so that it cannot hold up the others."""
_ADVANCING_SECONDS: Final = 1.0
"""How long the next ballot may take to begin after one has finished."""


class BallotLimit:
    """Tracks the keys for which this replica has recently started a ballot or closed its guard.

    `on_turn` is called with a key that was turned away, once another key's ballot has finished.
    """

    def __init__(self, environment: Environment, on_turn: Callable[[KeyId], None]) -> None:
        self._environment = environment
        self._on_turn = on_turn
        self._counted_until: dict[KeyId, float] = {}
        self._waiting: dict[KeyId, None] = {}
        """An ordered set of the keys that were turned away."""
        self.advancing_until = -inf
        """Until when the keys count as getting their turns, because a ballot has finished under any leader."""

    def acquire(self, key_id: KeyId) -> bool:
        """Return True if a ballot for this key may start now, and count it toward the limit. Otherwise, queue it."""
        if self._has_room():
            self._counted_until.setdefault(key_id, self._environment.clock() + PREPARING_SECONDS)
        if key_id in self._counted_until:
            return True
        self._waiting[key_id] = None
        return False

    def count_closed(self, key_id: KeyId) -> None:
        """Count a key whose local guard has just closed, whichever replica leads its ballot."""
        self._counted_until[key_id] = self._environment.clock() + CLOSED_SECONDS

    def release(self, key_id: KeyId) -> None:
        """Stop counting a key, and pass its turn on after the votes that it has been holding."""
        self._counted_until.pop(key_id, None)
        self.advancing_until = self._environment.clock() + _ADVANCING_SECONDS
        if self._waiting:
            self._environment.call_soon(self._pass_turn)

    def _pass_turn(self) -> None:
        # A key may have no use for its turn any more, as when another member has led its ballot.
        while self._waiting and self._has_room():
            key_id = next(iter(self._waiting))
            del self._waiting[key_id]
            self._on_turn(key_id)

    def _has_room(self) -> bool:
        now = self._environment.clock()
        self._counted_until = {key: until for key, until in self._counted_until.items() if now < until}
        return len(self._counted_until) < MAX_BALLOTS
