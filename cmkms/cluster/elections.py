"""Leader election and the leader lease: one member's role, when it campaigns and whom it votes for.

| From | To | When |
|---|---|---|
| `Leaderless` | `Follower` | A leader of the current term sends a message |
| `Follower` | `Leaderless` | Its leader is gone or is no longer a voter |
| `Leaderless`, `Follower` | `Leader` | It wins the pre-vote and then the election, which pysyncobj tallies |
| `Leader` | `Leaderless` | It steps down |

A **pre-vote** checks whether a majority would vote for the member without incrementing the term. A member that was
partitioned, or is the only one that cannot reach the leader, therefore does not disrupt the others.

A leader holds the **lease** while a majority, including itself, has acknowledged a message from its term that was
*sent* less than one lease duration ago. Safety does not depend on the lease; it keeps two leaders from splitting the
guards' votes.

These rules also prevent overlapping leases, unless the leader's lease is longer than its followers' (see `timing.py`):

1. A member grants no votes or pre-votes until the minimum election timeout has passed since it last heard from the
   leader. This timeout outlasts any lease that its last acknowledgment could have granted.
2. The exceptions are when the leader is gone (its connection ended *and* its port is closed, or it sent a goodbye), is
   itself the candidate, or has asked the candidate to take over.
3. After a restart, or on becoming a voter, a member acts as if it had just heard from a leader.
4. Campaigns are staggered: by rank if all members detect a dead leader at once, and randomly otherwise. A member that
   has just voted waits longer.

This module performs no I/O; time and randomness are passed in.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from math import inf
from typing import Final

from msgspec import Struct, field

from cmkms.cluster.timing import Timing
from cmkms.core.guard.roster_id import majority

_VOTE_STEPS: Final = 2
"""How many stagger steps a member waits after granting a vote. After a pre-vote, it waits one step."""

_CANDIDACY_STEPS: Final = 2
"""Stagger steps between one candidacy and the next attempt, plus random jitter of up to the same amount."""

_HANDED_OVER_LEASES: Final = 2.55
"""Lease durations (1 s by default) during which a member does not campaign after a leadership transfer."""

_LONGEST_DECAY: Final = 0.8
"""How fast the tracked maximum delay decays per acknowledgment. There is one acknowledgment per tick."""


class Lease(Struct, frozen=True):
    """A lease: its leader, its term and its expiry time (seconds on `CLOCK_BOOTTIME`)."""

    leader: str
    term: int
    until: float


class Leaderless(Struct, frozen=True):
    """No leader is known. `gone` names the previous leader if its process has exited."""

    gone: str = ""


class Follower(Struct):
    """This member follows `leader`. `has_resigned` means that the leader started a handover, ending its lease."""

    leader: str
    term: int
    heard_at: float
    has_resigned: bool = False


class Leader(Struct):
    """This member won `term` at time `since`.

    `acknowledged` maps each follower to the send time of the newest message that it acknowledged.
    """

    term: int
    since: float
    acknowledged: dict[str, float] = field(default_factory=dict)
    confirmed: float = -inf
    """The send time of the newest message that a majority acknowledged. Cached because every signature reads it."""


class Election:
    """One member's election state machine. `chance()` returns a random number from 0 to 1; times are in seconds."""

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
        self.timing = timing
        self._chance = chance
        self._linked: set[str] = set()
        self._refused: set[str] = set()
        """The voters whose ports were found closed."""
        self.role: Leaderless | Follower | Leader = Leaderless()
        self._quiet_until = now + timing.election_min if restarted and len(members) > 1 else now
        """Until then, this member acts as if it had just heard from a leader (rule 3)."""
        self._due_at = inf
        """When the next campaign is scheduled, or infinity if none is."""
        self._not_before = now
        self._asked_term = 0
        """The term of the pre-vote in progress, or 0 if there is none."""
        self._asked_at = -inf
        self._granted: dict[str, float] = {}
        """When each member granted its pre-vote for that term."""
        self._successor: str | None = None
        self.delays: dict[str, float] = {}
        """How long each member's latest acknowledgments took, as of the last time that it followed this one."""
        if self._reaches_majority():
            self._schedule_by_rank(now)

    @property
    def linked(self) -> tuple[str, ...]:
        """The connected voters, sorted by ID."""
        return tuple(sorted(self._linked))

    @property
    def gone(self) -> str:
        """The previous leader if it is known to be gone, or an empty string."""
        return self.role.gone if isinstance(self.role, Leaderless) else ""

    @property
    def _followed(self) -> str | None:
        return self.role.leader if isinstance(self.role, Follower) else None

    # ----------------------------------------------------------------------------------------------------------- events

    def set_voters(self, members: Iterable[str], now: float, *, is_new: bool = False) -> None:
        """Replace the set of voters, which includes this member. Set `is_new` if it was not a voter before."""
        if is_new:
            self._quiet_until = now + self.timing.election_min
        before = self._members
        self._members = tuple(sorted(members))
        self._majority = majority(len(self._members))
        self._linked.intersection_update(self._members)
        if isinstance(role := self.role, Leader):
            # A new voter knows of no other leader and waits longer than a lease before campaigning, so treat it as
            # having just acknowledged. Otherwise the lease would lapse when several members join at once.
            new_voters = {*self._members} - {*before}
            acknowledged = role.acknowledged | dict.fromkeys(new_voters, now)
            role.acknowledged = {member: sent for member, sent in acknowledged.items() if member in self._members}
            self._confirm(role)
        is_leader_removed = self._followed is not None and self._followed not in self._members
        if is_leader_removed:
            self.role = Leaderless()
            self._schedule_by_rank(now)
        elif self._due_at == inf and self._reaches_majority():
            self._schedule_by_rank(now)

    def link_up(self, member: str, now: float) -> None:
        self._linked.add(member)
        self._refused.discard(member)
        if self.gone == member:  # It is back, so stop telling the others that it has exited.
            self.role = Leaderless()
        if self._due_at == inf and self._reaches_majority():
            self._schedule_by_rank(now)

    def link_down(self, member: str, now: float, *, goodbye: bool) -> None:
        """Handle a voter's disconnection. A goodbye implies that its port is closed too."""
        self._linked.discard(member)
        if member == self._successor:
            # The successor never took over, and the others may not know yet that there is no leader.
            self._successor = None
            self._not_before = self._due_at = now
        if goodbye:
            self._refused.add(member)
        self._check_leader_gone(now)

    def refuse(self, member: str, now: float) -> None:
        """Record that a voter's port is closed, which means that its process has exited."""
        if member not in self._linked:
            self._refused.add(member)
            self._check_leader_gone(now)

    def leader_heartbeat(self, leader: str, term: int, now: float) -> bool:
        """Handle a message from the leader of the current term, and return True if the leader or term is new."""
        before = self.role
        self.role = Follower(leader, term, now)
        self._refused.discard(leader)
        self._quiet_until = now
        self._granted.clear()
        self._due_at = now + self._random_between(self.timing.election_min, self.timing.election_max)
        return not isinstance(before, Follower) or (before.leader, before.term) != (leader, term)

    def leader_resigned(self) -> None:
        """Record that the leader has asked another member to take over."""
        if isinstance(self.role, Follower):
            self.role.has_resigned = True

    def voted(self, now: float) -> None:
        """Record that this member granted a vote, and defer its own campaign in favor of the candidate."""
        self._defer(now, _VOTE_STEPS)

    def won(self, term: int, now: float) -> None:
        self.role = Leader(term, since=now)
        self._confirm(self.role)
        self._quiet_until = now
        self._granted.clear()

    def lost(self, now: float) -> None:
        """Record that this member lost leadership without a known successor, and schedule a new campaign."""
        self.role = Leaderless()
        self._due_at = now + self._retry_delay()

    def deposed(self, now: float) -> None:
        """Campaign immediately, because this leader was deposed by a non-leader with a newer term."""
        self._due_at = now

    def handed_over(self, successor: str, now: float) -> None:
        """Record a leadership transfer, and temporarily suspend campaigning unless the successor disconnects."""
        self._successor = successor
        self._not_before = now + _HANDED_OVER_LEASES * self.timing.lease
        self._due_at = now + self._random_between(self.timing.election_min, self.timing.election_max)

    # ------------------------------------------------------------------------------------------------------------ lease

    def acknowledge(self, member: str, term: int, sent: float, now: float) -> None:
        """Count `member`'s acknowledgment of a message from `term` that was sent at `sent` on the local clock."""
        role = self.role
        if not isinstance(role, Leader) or term != role.term:
            return
        delay = now - sent
        if member not in self._members or delay < 0:
            return
        role.acknowledged[member] = max(sent, role.acknowledged.get(member, sent))
        self._confirm(role)
        self.delays[member] = max(delay, self.delays.get(member, 0.0) * _LONGEST_DECAY)

    def _confirm(self, role: Leader) -> None:
        sent = [inf, *sorted(role.acknowledged.values(), reverse=True)]  # the leader acknowledges instantly
        role.confirmed = sent[self._majority - 1] if len(sent) >= self._majority else -inf

    def leads(self, now: float) -> bool:
        """Return True if this member holds the lease."""
        return isinstance(self.role, Leader) and now < self.role.confirmed + self.timing.lease

    def lease(self, now: float) -> Lease | None:
        """Return the lease of this member or of the leader that it follows, or None if there is none."""
        match self.role:
            case Leader(term=term, confirmed=confirmed) if self.leads(now):
                return Lease(self._me, term, min(confirmed, now) + self.timing.lease)
            case Follower(leader, term, heard_at, has_resigned=False) if now < heard_at + self.timing.lease:
                return Lease(leader, term, heard_at + self.timing.lease)
            case _:
                return None

    def defends_lease(self, now: float) -> bool:
        """Return True if this leader must deny votes to others: it holds the lease or may be about to acquire it."""
        role = self.role
        return isinstance(role, Leader) and now < max(role.since, role.confirmed) + self.timing.lease

    def has_lost_majority(self, now: float) -> bool:
        """Return True if this leader must step down, since its heartbeats may keep the others from campaigning."""
        role = self.role
        if not isinstance(role, Leader):
            return False
        unconfirmed_since = max(role.since, role.confirmed + self.timing.tick)
        return now > unconfirmed_since + self.timing.election_max

    @property
    def followers(self) -> list[str]:
        """The members that have acknowledged a message in this leader's term."""
        return sorted(self.role.acknowledged) if isinstance(self.role, Leader) else []

    # ------------------------------------------------------------------------------------------------------------ votes

    def hears_leader(self, now: float, candidate: str = "") -> bool:
        """Return True if a leader other than `candidate` may still hold a lease (rules 1 and 3)."""
        return now < self._heard_until(candidate)

    @property
    def due_at(self) -> float:
        """When this member should request pre-votes, unless it is the leader."""
        if not self._reaches_majority():
            return inf
        return max(self._due_at, self._not_before, self._heard_until())

    def grants(self, candidate: str, refused: str, now: float) -> bool:
        """Decide whether to grant `candidate` a pre-vote, and if so, defer this member's own campaign.

        `refused` is a member whose port the candidate found closed, if any.
        """
        if self.defends_lease(now):
            return False
        if refused == self._followed:
            self.refuse(refused, now)
        if self.hears_leader(now, candidate):
            return False
        # If two members campaign at once, the lower ID wins. Log length is irrelevant, because the log holds nothing
        # that is not also in the view.
        is_campaigning = now < self._asked_at + self.timing.stagger
        if is_campaigning and candidate > self._me:
            return False
        self._defer(now, steps=1)
        return True

    # -------------------------------------------------------------------------------------------------------- pre-votes

    def ask(self, term: int, now: float) -> bool:
        """Start a pre-vote for `term`. Return True if it is already won, as when this member alone is a majority."""
        if term != self._asked_term:
            self._granted.clear()
        self._asked_term = term
        self._asked_at = now
        self._due_at = now + self._retry_delay()
        return self._tally_pre_votes(now)

    def granted(self, member: str, term: int, now: float) -> bool:
        """Count a pre-vote, and return True if it completes a majority.

        Pre-votes for the same term remain valid for one election timeout, because on a slow network they may arrive
        after the next attempt has started.
        """
        if term != self._asked_term or member not in self._members or self.hears_leader(now):
            return False
        self._granted[member] = now
        return self._tally_pre_votes(now)

    def _tally_pre_votes(self, now: float) -> bool:
        """End the pre-vote and return True if a majority, including this member, has granted it recently."""
        fresh = {member for member, granted_at in self._granted.items() if now < granted_at + self.timing.election_min}
        if len(fresh | {self._me}) < self._majority:
            return False
        self._granted.clear()
        self._asked_term = 0
        self._due_at = now + _CANDIDACY_STEPS * self.timing.stagger * (1 + self._chance())
        return True

    # ----------------------------------------------------------------------------------------------------------- timing

    def _heard_until(self, candidate: str = "") -> float:
        role = self.role
        if isinstance(role, Follower) and role.leader != candidate:
            return max(self._quiet_until, role.heard_at + self.timing.election_min)
        return self._quiet_until

    def _reaches_majority(self) -> bool:
        return len(self._linked) + 1 >= self._majority

    def _schedule_by_rank(self, now: float) -> None:
        self._due_at = max(now, self._quiet_until) + self._members.index(self._me) * self.timing.stagger

    def _check_leader_gone(self, now: float) -> None:
        """Bring the campaign forward if the leader has disconnected and its port is closed (rules 2 and 4)."""
        leader = self._followed
        if leader is None or leader in self._linked or leader not in self._refused:
            return
        self.role = Leaderless(gone=leader)
        rank = [member for member in self._members if member != leader].index(self._me)
        self._due_at = min(self._due_at, now + rank * self.timing.stagger)

    def _defer(self, now: float, steps: int) -> None:
        self._not_before = max(self._not_before, now + steps * self.timing.stagger)

    def _retry_delay(self) -> float:
        return self._random_between(self.timing.stagger, 3 * self.timing.stagger)

    def _random_between(self, least: float, most: float) -> float:
        return least + (most - least) * self._chance()
