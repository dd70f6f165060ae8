"""The election state of one member: its role, when it campaigns, and for whom it votes. Time and chance are passed in.

| role | becomes | when |
|---|---|---|
| `Leaderless` | `Follower` | a leader of the current term sends a message |
| `Follower` | `Leaderless` | its leader is gone, or is no voter any more |
| `Leaderless`, `Follower` | `Leader` | it wins the pre-vote, and then the votes, which pysyncobj counts |
| `Leader` | `Leaderless` | it steps down |

A **pre-vote** first asks whether a majority would vote, without raising the term. So a member that was cut off, or that
alone does not hear the leader, disturbs nobody.

A leader has the **lease** while a majority, itself included, has acknowledged a message of its term that was *sent*
less than a lease ago. Safety does not depend on it: it keeps two leaders from wasting each other's votes.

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

from msgspec import Struct, field

from cmkms.cluster.timing import Timing
from cmkms.core.guard.roster_id import majority

_VOTE_STEPS: Final = 2
"""Stagger steps that a member waits after its vote; after a pre-vote it waits one."""

_CANDIDACY_STEPS: Final = 2
"""Stagger steps from a candidacy to the next attempt, and as many again by chance."""

_HANDED_OVER_STEPS: Final = 34
"""Stagger steps (1 s at a lease of 400 ms) in which a member does not campaign after it transferred the leadership."""

_PROMPT: Final = 1 / 4
"""Of a lease: a slower follower could hardly keep a lease as leader."""

_SHORTEST_GROWTH: Final = 1.1
"""Growth of the remembered shortest delay at each acknowledgement, so that a short load does not count as distance."""

_LONGEST_DECAY: Final = 0.8
"""Decay of the remembered longest delay at each acknowledgement, of which there are four per lease."""

_MAX_UNSTEADY_LEASES: Final = 2.5
"""A leader may be without a steady lease for so many leases: longer than an election or a short network problem."""

_TOO_SLOW_SECONDS: Final = 60.0
"""If all members are too slow, each steps down at most once in this time."""


class Lease(Struct, frozen=True):
    """The leader, its term, and the end of its lease (CLOCK_BOOTTIME, seconds)."""

    holder: str
    term: int
    until: float


class Leaderless(Struct, frozen=True):
    """No leader is known. `gone`: the last one, if its process has ended."""

    gone: str = ""


class Follower(Struct):
    """`has_resigned`: the leader has asked another member to lead, which ends its lease."""

    leader: str
    term: int
    heard_at: float
    has_resigned: bool = False


class Leader(Struct):
    """This member won `term` at `since`. `acknowledged`: when the newest message was sent that each follower got."""

    term: int
    since: float
    steady_at: float
    """When it last had the lease for a whole lease without a gap."""
    lapsed_at: float
    """When it last had no lease."""
    acknowledged: dict[str, float] = field(default_factory=dict)
    confirmed: float = -inf
    """When the newest message was sent that a majority acknowledged. Cached, because each signature reads it."""


class Election:
    """The state machine of one member. `chance()` returns numbers from 0 to 1; `now` is in seconds."""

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
        self.role: Leaderless | Follower | Leader = Leaderless()
        self._quiet_until = now + timing.election_min if restarted and len(members) > 1 else now
        self._due_at = inf
        self._not_before = now
        self._asked_term = 0
        self._asked_at = -inf
        self._granted: dict[str, float] = {}
        self._successor: str | None = None
        self._slow_until = 0.0
        self._longest_delays: dict[str, float] = {}
        self._shortest_delays: dict[str, float] = {}
        if self._connected():
            self._schedule_first(now)

    @property
    def linked(self) -> tuple[str, ...]:
        """The connected voters, in order."""
        return tuple(sorted(self._linked))

    @property
    def gone(self) -> str:
        """The last leader, if it is known to be gone; else empty."""
        return self.role.gone if isinstance(self.role, Leaderless) else ""

    @property
    def _followed(self) -> str | None:
        return self.role.leader if isinstance(self.role, Follower) else None

    # ----------------------------------------------------------------------------------------------------------- events

    def set_voters(self, members: Iterable[str], now: float, *, is_new: bool = False) -> None:
        """Change the voters; this member is one of them. `is_new`: it was none before."""
        if is_new:
            self._quiet_until = now + self._timing.election_min
        before, self._members = self._members, tuple(sorted(members))
        self._majority = majority(len(self._members))
        self._linked.intersection_update(self._members)
        if isinstance(role := self.role, Leader):
            # A new voter knows no other leader, and waits longer than a lease before it campaigns. So it counts as if
            # it had just acknowledged. Otherwise the lease would end when many join at once.
            known = role.acknowledged | dict.fromkeys({*self._members} - {*before}, now)
            role.acknowledged = {member: sent for member, sent in known.items() if member in self._members}
            self._confirm(role)
        if self._followed not in {None, *self._members}:
            self.role = Leaderless()
            self._schedule_first(now)
        elif self._due_at == inf and self._connected():
            self._schedule_first(now)

    def link_up(self, member: str, now: float) -> None:
        self._linked.add(member)
        self._refused.discard(member)
        if self.gone == member:
            self.role = Leaderless()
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
        before, self.role = self.role, Follower(leader, term, now)
        self._refused.discard(leader)
        self._quiet_until = now
        self._granted.clear()
        self._due_at = now + self._random_between(self._timing.election_min, self._timing.election_max)
        return not isinstance(before, Follower) or (before.leader, before.term) != (leader, term)

    def leader_resigned(self) -> None:
        """The leader has asked another member to lead."""
        if isinstance(self.role, Follower):
            self.role.has_resigned = True

    def voted(self, now: float) -> None:
        """This member voted: the candidate goes first."""
        self._defer(now, _VOTE_STEPS)

    def won(self, term: int, now: float) -> None:
        self.role = Leader(term, since=now, steady_at=now, lapsed_at=now)
        self._confirm(self.role)
        self._quiet_until = now
        self._granted.clear()

    def lost(self, now: float) -> None:
        """This member leads no more, and no other leader is known: it may campaign a little later."""
        self.role = Leaderless()
        self._due_at = now + self._retry_delay()

    def deposed(self, now: float) -> None:
        """This member led, and another has a newer term without leading: it campaigns immediately."""
        self._due_at = now

    def handed_over(self, successor: str, now: float) -> None:
        """This member transferred the leadership: it does not campaign for a while, if the successor stays."""
        self._successor = successor
        self._not_before = now + _HANDED_OVER_STEPS * self._timing.stagger
        self._due_at = now + self._random_between(self._timing.election_min, self._timing.election_max)

    # ------------------------------------------------------------------------------------------------------------ lease

    def acknowledge(self, member: str, term: int, sent: float, now: float) -> None:
        """Count an acknowledgement by `member` for a message of `term`, sent at `sent` by this replica's clock."""
        role, delay = self.role, now - sent
        if not isinstance(role, Leader) or term != role.term or member not in self._members or delay < 0:
            return
        role.acknowledged[member] = max(sent, role.acknowledged.get(member, sent))
        self._confirm(role)
        self._longest_delays[member] = max(delay, self._longest_delays.get(member, 0.0) * _LONGEST_DECAY)
        self._shortest_delays[member] = min(delay, self._shortest_delays.get(member, delay) * _SHORTEST_GROWTH)

    def _confirm(self, role: Leader) -> None:
        sent = [inf, *sorted(role.acknowledged.values(), reverse=True)]  # The leader has its own messages at once.
        role.confirmed = sent[self._majority - 1] if len(sent) >= self._majority else -inf

    def leads(self, now: float) -> bool:
        """Whether this member has the lease."""
        return isinstance(self.role, Leader) and now < self.role.confirmed + self._timing.lease

    def lease(self, now: float) -> Lease | None:
        """Return the lease of this member, or of the leader that it hears; None if there is none."""
        match self.role:
            case Leader(term=term, confirmed=confirmed) if self.leads(now):
                return Lease(self._me, term, min(confirmed, now) + self._timing.lease)
            case Follower(leader, term, heard_at, has_resigned=False) if now < heard_at + self._timing.lease:
                return Lease(leader, term, heard_at + self._timing.lease)
            case _:
                return None

    def defends_lease(self, now: float) -> bool:
        """Whether to refuse votes for others: there is a lease, or the term is so young that one may follow."""
        role = self.role
        return isinstance(role, Leader) and now < max(role.since, role.confirmed) + self._timing.lease

    def check_lease(self, now: float) -> bool:
        """Return whether a leader keeps its lease well enough; called at each tick.

        If acknowledgements come too late, there is no lease; but the heartbeats still arrive, so no other replica
        campaigns.
        """
        role, timing = self.role, self._timing
        if not isinstance(role, Leader):
            return True
        if not self.leads(now):
            role.lapsed_at = now
        elif now >= role.lapsed_at + timing.lease:
            role.steady_at = now
        is_slow = now > max(role.steady_at + _MAX_UNSTEADY_LEASES * timing.lease, self._slow_until)
        if is_slow or now > max(role.since, role.confirmed) + timing.election_max:
            self._slow_until = now + _TOO_SLOW_SECONDS
            return False
        return True

    @property
    def followers(self) -> list[str]:
        """The members that have acknowledged anything in this member's term, the one with the newest message first."""
        acknowledged = self.role.acknowledged if isinstance(self.role, Leader) else {}
        return sorted(acknowledged, key=lambda member: (acknowledged[member], member), reverse=True)

    def is_prompt(self, member: str) -> bool:
        """Whether this follower has acknowledged quickly for a while, so that it can lead as well."""
        return self._longest_delays.get(member, self._timing.lease) <= self._timing.lease * _PROMPT

    @property
    def too_far(self) -> float:
        """The longest round trip to a follower (s), if the lease is too short for it; else 0."""
        longest = max((self._shortest_delays.get(member, 0.0) for member in self.followers), default=0.0)
        return longest if longest > self._timing.lease * _PROMPT else 0.0

    # ------------------------------------------------------------------------------------------------------------ votes

    def hears_leader(self, now: float, candidate: str = "") -> bool:
        """Whether there may be a leader other than `candidate` (rules 1 and 3)."""
        return now < self._heard_until(candidate)

    @property
    def due_at(self) -> float:
        """When to request pre-votes, if this member does not lead."""
        if not self._connected():
            return inf
        return max(self._due_at, self._not_before, self._heard_until())

    def grants(self, candidate: str, refused: str, now: float) -> bool:
        """Decide on a pre-vote for `candidate`, which found the port of `refused` closed (empty: none)."""
        if self.defends_lease(now):
            return False
        if refused == self._followed:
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
        role = self.role
        if isinstance(role, Follower) and role.leader != candidate:
            return max(self._quiet_until, role.heard_at + self._timing.election_min)
        return self._quiet_until

    def _connected(self) -> bool:
        return len(self._linked) + 1 >= self._majority

    def _schedule_first(self, now: float) -> None:
        self._due_at = max(now, self._quiet_until) + self._members.index(self._me) * self._timing.stagger

    def _check_leader_gone(self, now: float) -> None:
        leader = self._followed
        if leader is None or leader in self._linked or leader not in self._refused:
            return
        self.role = Leaderless(gone=leader)
        rank = [member for member in self._members if member != leader].index(self._me)
        self._due_at = min(self._due_at, now + rank * self._timing.stagger)

    def _defer(self, now: float, steps: int) -> None:
        self._not_before = max(self._not_before, now + steps * self._timing.stagger)

    def _retry_delay(self) -> float:
        return self._random_between(self._timing.stagger, 3 * self._timing.stagger)

    def _random_between(self, least: float, most: float) -> float:
        return least + (most - least) * self._chance()
