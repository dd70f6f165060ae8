"""Decides when a member campaigns, and for whom it votes. Pure: time and chance are passed in.

pysyncobj only counts votes. A **pre-vote** first asks whether a majority would vote, without raising the term. So a
member that was cut off, or that alone does not hear the leader, disturbs nobody.

These rules also prevent two leases at the same time:

1. No vote and no pre-vote while the leader is heard: it sent something less than the shortest election timeout ago,
   which is longer than any lease that the last acknowledgement can have given.
2. Exceptions: the leader is gone (its connection ended *and* its port is closed, or it said goodbye), it is itself the
   candidate, or it has asked the candidate to take over.
3. After a restart, or as a new voter, a member assumes that it heard a leader just now.
4. Attempts are spread: by rank if all learn at once that a leader died, else randomly, and later after a vote.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from math import inf
from typing import Final

from cmkms.cluster.lease import Lease
from cmkms.cluster.timing import Timing
from cmkms.core.guard.roster_id import majority

_VOTE_STEPS: Final = 2
"""Stagger steps that a member waits after its vote; after a pre-vote it waits one."""

_CANDIDACY_STEPS: Final = 2
"""Stagger steps from a candidacy to the next attempt, and as many again by chance."""

_HANDED_OVER_STEPS: Final = 34
"""Stagger steps (1 s at a lease of 400 ms) in which a member does not campaign after it transferred the leadership."""


class LeaderElection:
    """The election state of one member. `chance()` returns numbers from 0 to 1; `now` is in seconds."""

    def __init__(
        self,
        me: str,
        members: tuple[str, ...],
        timing: Timing,
        chance: Callable[[], float],
        now: float,
        *,
        restarted: bool,
    ) -> None:
        self._me = me
        self._members = tuple(sorted(members))
        self._majority = majority(len(members))
        self._timing = timing
        self._chance = chance
        self._linked: set[str] = set()
        self._refused: set[str] = set()
        self._leader: str | None = None
        self._term = 0
        """The term of the last leader that was heard."""
        self._gone: str | None = None
        self._heard_at = 0.0
        self._resigned = False
        """Whether the leader has asked another member to lead, which ends its lease."""
        self._quiet_until = now + timing.election_min if restarted and len(members) > 1 else now
        self._due_at = inf
        self._not_before = now
        self._asked_term = 0
        self._asked_at = -inf
        self._granted: dict[str, float] = {}
        self._successor: str | None = None
        if self._connected():
            self._schedule_first(now)

    @property
    def linked(self) -> tuple[str, ...]:
        """The connected voters, in order."""
        return tuple(sorted(self._linked))

    @property
    def gone(self) -> str:
        """The last leader, if it is known to be gone; else empty."""
        return self._gone or ""

    # ----------------------------------------------------------------------------------------------------------- events

    def set_voters(self, members: Iterable[str], now: float, *, is_new: bool = False) -> None:
        """Change the voters; this member is one of them. `is_new`: it was none before."""
        if is_new:
            self._quiet_until = now + self._timing.election_min
        self._members = tuple(sorted(members))
        self._majority = majority(len(self._members))
        self._linked.intersection_update(self._members)
        if self._leader is not None and self._leader not in self._members:
            self._leader = None
            self._schedule_first(now)
        elif self._due_at == inf and self._connected():
            self._schedule_first(now)

    def link_up(self, member: str, now: float) -> None:
        self._linked.add(member)
        self._refused.discard(member)
        if self._gone == member:
            self._gone = None
        if self._due_at == inf and self._connected():
            self._schedule_first(now)

    def link_down(self, member: str, now: float, *, goodbye: bool) -> None:
        """A voter is disconnected; after a goodbye its port is closed, too."""
        self._linked.discard(member)
        if member == self._successor:
            # It never led, and the others may not know yet that there is no leader.
            self._successor = None
            self._not_before = self._due_at = now
        if goodbye:
            self._refused.add(member)
        self._check_leader_gone(now)

    def refuse(self, member: str, now: float) -> None:
        """A voter's port is closed: its process has ended."""
        if member not in self._linked:
            self._refused.add(member)
            self._check_leader_gone(now)

    def leader_heartbeat(self, leader: str, term: int, now: float) -> bool:
        """The leader of the current term sent a message. Returns whether it is a new one."""
        is_new = (leader, term) != (self._leader, self._term)
        self._leader, self._term, self._heard_at, self._resigned = leader, term, now, False
        self._gone = None
        self._refused.discard(leader)
        self._quiet_until = now
        self._granted.clear()
        self._due_at = now + self._random_between(self._timing.election_min, self._timing.election_max)
        return is_new

    def leader_resigned(self) -> None:
        """The leader has asked another member to lead."""
        self._resigned = True

    def voted(self, now: float) -> None:
        """This member voted: the candidate goes first."""
        self._defer(now, _VOTE_STEPS)

    def won(self, now: float) -> None:
        self._leader = self._gone = None
        self._quiet_until = now
        self._granted.clear()

    def lost(self, now: float) -> None:
        """This member leads no more, and no other leader is known: it may campaign a little later."""
        self._due_at = now + self._retry_delay()

    def deposed(self, now: float) -> None:
        """This member led, and another has a newer term without leading: it campaigns immediately."""
        self._due_at = now

    def handed_over(self, successor: str, now: float) -> None:
        """This member transferred the leadership: it does not campaign for a while, if the successor stays."""
        self._successor = successor
        self._not_before = now + _HANDED_OVER_STEPS * self._timing.stagger
        self._due_at = now + self._random_between(self._timing.election_min, self._timing.election_max)

    # --------------------------------------------------------------------------------------------------- questions

    def hears_leader(self, now: float, candidate: str = "") -> bool:
        """Whether there may be a leader other than `candidate` (rules 1 and 3)."""
        return now < self._heard_until(candidate)

    def lease(self, now: float) -> Lease | None:
        """Return the lease of the leader that is heard; None if there is none."""
        until = self._heard_at + self._timing.lease
        if self._leader is None or self._resigned or now >= until:
            return None
        return Lease(self._leader, self._term, until)

    @property
    def due_at(self) -> float:
        """When to request pre-votes, if this member does not lead."""
        if not self._connected():
            return inf
        return max(self._due_at, self._not_before, self._heard_until())

    def grants(self, candidate: str, refused: str, now: float) -> bool:
        """Decide on a pre-vote for `candidate`, which found the port of `refused` closed (empty: none)."""
        if refused and refused == self._leader:
            self.refuse(refused, now)
        if self.hears_leader(now, candidate):
            return False
        # If two members campaign at once, the first by id goes on. The length of their logs does not matter: a log has
        # no more than the view.
        if now < self._asked_at + self._timing.stagger and candidate > self._me:
            return False
        self._defer(now, 1)
        return True

    # -------------------------------------------------------------------------------------------------------- pre-votes

    def ask(self, term: int, now: float) -> bool:
        """Start to request pre-votes for `term`. Returns True if this member alone is a majority."""
        if term != self._asked_term:
            self._granted.clear()
        self._asked_term, self._asked_at = term, now
        self._due_at = now + self._retry_delay()
        return self._has_won(now)

    def granted(self, member: str, term: int, now: float) -> bool:
        """Count a pre-vote. Returns True if it makes a majority.

        Pre-votes for the same term stay valid for an election timeout: on a slow network they arrive after the next
        attempt.
        """
        if term != self._asked_term or member not in self._members or self.hears_leader(now):
            return False
        self._granted[member] = now
        return self._has_won(now)

    def _has_won(self, now: float) -> bool:
        fresh = {member for member, at in self._granted.items() if now < at + self._timing.election_min}
        if len(fresh - {self._me}) + 1 < self._majority:
            return False
        self._granted.clear()
        self._asked_term = 0
        self._due_at = now + _CANDIDACY_STEPS * self._timing.stagger * (1 + self._chance())
        return True

    # ------------------------------------------------------------------------------------------------------- times

    def _heard_until(self, candidate: str = "") -> float:
        leading = self._leader not in {None, candidate}
        return max(self._quiet_until, self._heard_at + self._timing.election_min if leading else -inf)

    def _connected(self) -> bool:
        return len(self._linked) + 1 >= self._majority

    def _schedule_first(self, now: float) -> None:
        self._due_at = max(now, self._quiet_until) + self._members.index(self._me) * self._timing.stagger

    def _check_leader_gone(self, now: float) -> None:
        leader = self._leader
        if leader is None or leader in self._linked or leader not in self._refused:
            return
        self._leader, self._gone = None, leader
        rank = [member for member in self._members if member != leader].index(self._me)
        self._due_at = min(self._due_at, now + rank * self._timing.stagger)

    def _defer(self, now: float, steps: int) -> None:
        self._not_before = max(self._not_before, now + steps * self._timing.stagger)

    def _retry_delay(self) -> float:
        return self._random_between(self._timing.stagger, 3 * self._timing.stagger)

    def _random_between(self, least: float, most: float) -> float:
        return least + (most - least) * self._chance()
