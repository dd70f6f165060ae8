"""The leader's lease: how long it may assume that it leads alone. Pure; the clock is passed in.

Safety does not depend on it: it keeps two leaders from wasting each other's votes. It starts when the leader *sent*
what a majority acknowledged, not when the acknowledgements arrived.
"""

from __future__ import annotations

from collections.abc import Collection
from math import inf
from typing import Final

from msgspec import Struct

from cmkms.cluster.timing import Timing

_PROMPT: Final = 1 / 4
"""Of a lease: a slower follower could hardly keep a lease as leader."""

_SHORTEST_GROWTH: Final = 1.1
"""Growth of the remembered shortest delay at each acknowledgement, so that a short load does not count as distance."""

_LONGEST_DECAY: Final = 0.8
"""Decay of the remembered longest delay at each acknowledgement, of which there are four per lease."""


class Lease(Struct, frozen=True):
    """The leader, its term, and the end of its lease (CLOCK_BOOTTIME, seconds)."""

    holder: str
    term: int
    until: float


class OwnLease:
    """The lease of this replica.

    1. It is valid while this replica leads and a majority, itself included, has acknowledged a message of this term
       that was sent less than a lease ago.
    2. Acknowledgements of an earlier term do not count.
    3. Once given up, it does not come back in the same term.
    """

    def __init__(self, me: str, members: Collection[str], timing: Timing) -> None:
        self._me = me
        self._timing = timing
        self.term: int | None = None
        """The term in which this replica leads, or None."""
        self._since = 0.0
        self._acknowledged: dict[str, float] = {}
        self._latest = -inf
        """When the newest message was sent that a majority acknowledged. Cached, because each signature reads it."""
        self._delays: dict[str, float] = {}
        self._round_trips: dict[str, float] = {}
        """The shortest recent delay."""
        self._others: frozenset[str] = frozenset()
        self.set_voters(members, 0.0)

    def set_voters(self, members: Collection[str], now: float) -> None:
        """Change the voters, this replica included.

        A new voter counts as if it had just acknowledged: it knows no other leader, and waits longer than a lease
        before it campaigns. Otherwise the lease would end when many join at once.
        """
        before, self._others = self._others, frozenset(members) - {self._me}
        self._needed = len(members) // 2  # of others, beside this replica: that makes a majority
        known = self._acknowledged | (dict.fromkeys(self._others - before, now) if self.term is not None else {})
        self._acknowledged = {member: sent for member, sent in known.items() if member in self._others}
        self._update_latest()

    def begin(self, term: int, now: float) -> None:
        """This replica was elected in `term`."""
        self.term, self._since = term, now
        self._acknowledged.clear()
        self._update_latest()

    def end(self) -> None:
        self.term = None
        self._acknowledged.clear()
        self._update_latest()

    def acknowledge(self, member: str, term: int, sent: float, now: float) -> None:
        """Count an acknowledgement by `member` for a message of `term`, sent at `sent` by this replica's clock."""
        if term != self.term or member not in self._others or sent > now:
            return
        self._acknowledged[member] = max(sent, self._acknowledged.get(member, sent))
        self._update_latest()
        self._delays[member] = max(now - sent, self._delays.get(member, 0.0) * _LONGEST_DECAY)
        self._round_trips[member] = min(now - sent, self._round_trips.get(member, now - sent) * _SHORTEST_GROWTH)

    def is_prompt(self, member: str) -> bool:
        """Whether all recent acknowledgements of this follower were quick."""
        return self._delays.get(member, self._timing.lease) <= self._timing.lease * _PROMPT

    @property
    def too_far(self) -> float:
        """The longest round trip to a follower (s), if the lease is too short for it; else 0."""
        if self.term is None:
            return 0.0
        longest = max((self._round_trips.get(member, 0.0) for member in self._acknowledged), default=0.0)
        return longest if longest > self._timing.lease * _PROMPT else 0.0

    @property
    def freshest_follower(self) -> str | None:
        """The follower whose last acknowledged message is the newest; None if none has acknowledged any."""
        return max(self._acknowledged, key=lambda member: (self._acknowledged[member], member), default=None)

    def has_heard(self, member: str) -> bool:
        """Whether this follower has acknowledged anything in this term."""
        return member in self._acknowledged

    def has_lost_majority(self, now: float) -> bool:
        """Whether no majority has acknowledged a message of the last election timeout."""
        return self.term is not None and now > max(self._since, self._latest) + self._timing.election_max

    def lease(self, now: float) -> Lease | None:
        """Return the lease if this replica has it at `now`."""
        if self.term is None or not self.holds(now):
            return None
        return Lease(self._me, self.term, min(self._latest, now) + self._timing.lease)

    def holds(self, now: float) -> bool:
        return self.term is not None and now < self._latest + self._timing.lease

    def defended(self, now: float) -> bool:
        """Whether to refuse votes for others: there is a lease, or the term is so young that one may follow."""
        return self.term is not None and now < max(self._since, self._latest) + self._timing.lease

    def _update_latest(self) -> None:
        """Update `_latest`. A replica that is the only voter always has a majority."""
        newest = sorted(self._acknowledged.values(), reverse=True)
        self._latest = inf if self._needed == 0 else newest[self._needed - 1] if len(newest) >= self._needed else -inf
