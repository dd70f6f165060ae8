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
    """No leader is known. `exited_leader` names the previous leader if its process has exited."""

    exited_leader: str = ""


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
    confirmed_at: float = -inf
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
        self._random_fraction = chance
        self._connected_voters: set[str] = set()
        self._closed_ports: set[str] = set()
        """The voters whose ports were found closed."""
        self.role: Leaderless | Follower | Leader = Leaderless()
        may_have_granted_lease = restarted and len(members) > 1
        self._startup_wait_until = now + timing.election_min if may_have_granted_lease else now
        """Until then, this member grants no votes, because it may have acknowledged a leader just before it started."""
        self._campaign_at = inf
        """When the next campaign is scheduled, or infinity if none is."""
        self._no_campaign_before = now
        self._pre_vote_term = 0
        """The term of the pre-vote in progress, or 0 if there is none."""
        self._pre_vote_started_at = -inf
        self._pre_votes_granted_at: dict[str, float] = {}
        """When each member granted its pre-vote for that term."""
        self._successor: str | None = None
        self.delays: dict[str, float] = {}
        """How long each member's latest acknowledgments took, as of the last time that it followed this one."""
        if self._reaches_majority():
            self._schedule_by_rank(now)

    @property
    def connected_voters(self) -> tuple[str, ...]:
        """The connected voters, sorted by ID."""
        return tuple(sorted(self._connected_voters))

    @property
    def gone(self) -> str:
        """The previous leader if it is known to be gone, or an empty string."""
        return self.role.exited_leader if isinstance(self.role, Leaderless) else ""

    @property
    def _followed_leader(self) -> str | None:
        return self.role.leader if isinstance(self.role, Follower) else None

    @property
    def _is_campaign_scheduled(self) -> bool:
        return self._campaign_at != inf

    # ----------------------------------------------------------------------------------------------------------- events

    def set_voters(self, members: Iterable[str], now: float, *, is_new: bool = False) -> None:
        """Replace the set of voters, which includes this member. Set `is_new` if it was not a voter before."""
        if is_new:
            # A leader that this member has not heard from yet may hold a lease, so wait as after a restart.
            self._startup_wait_until = now + self.timing.election_min
        previous_members = self._members
        self._members = tuple(sorted(members))
        self._majority = majority(len(self._members))
        self._connected_voters.intersection_update(self._members)
        if isinstance(self.role, Leader):
            self._update_acknowledgments(self.role, previous_members, now)
        is_leader_removed = self._followed_leader is not None and self._followed_leader not in self._members
        if is_leader_removed:
            self.role = Leaderless()
            self._schedule_by_rank(now)
        elif not self._is_campaign_scheduled and self._reaches_majority():
            self._schedule_by_rank(now)

    def _update_acknowledgments(self, role: Leader, previous_members: tuple[str, ...], now: float) -> None:
        """Adapt a leader's acknowledgments to a change of voters."""
        # A new voter knows of no other leader and waits longer than a lease before campaigning, so treat it as having
        # just acknowledged. Otherwise the lease would lapse when several members join at once.
        new_voters = set(self._members) - set(previous_members)
        acknowledged = role.acknowledged | dict.fromkeys(new_voters, now)
        role.acknowledged = {member: sent for member, sent in acknowledged.items() if member in self._members}
        self._update_confirmed_at(role)

    def link_up(self, member: str, now: float) -> None:
        """Handle a voter's connection, and schedule a campaign if there is none and a majority is now connected."""
        self._connected_voters.add(member)
        self._closed_ports.discard(member)
        if self.gone == member:  # The leader that had exited is back, so stop telling the others that it is gone.
            self.role = Leaderless()
        if not self._is_campaign_scheduled and self._reaches_majority():
            self._schedule_by_rank(now)

    def link_down(self, member: str, now: float, *, goodbye: bool) -> None:
        """Handle a voter's disconnection. A goodbye implies that its port is closed too."""
        self._connected_voters.discard(member)
        if member == self._successor:
            # We handed over to this member, which may never have taken over. There may be no leader, so campaign now.
            self._successor = None
            self._no_campaign_before = now
            self._campaign_at = now
        if goodbye:
            self._closed_ports.add(member)
        self._check_leader_gone(now)

    def port_closed(self, member: str, now: float) -> None:
        """Record that a voter's port is closed, which means that its process has exited."""
        if member not in self._connected_voters:
            self._closed_ports.add(member)
            self._check_leader_gone(now)

    def leader_heartbeat(self, leader: str, term: int, now: float) -> bool:
        """Handle a message from the leader of the current term, and return True if the leader or term is new."""
        previous_role = self.role
        self.role = Follower(leader, term, now)
        self._closed_ports.discard(leader)
        self._startup_wait_until = now
        self._pre_votes_granted_at.clear()
        self._campaign_at = now + self._random_between(self.timing.election_min, self.timing.election_max)
        if not isinstance(previous_role, Follower):
            return True
        return (previous_role.leader, previous_role.term) != (leader, term)

    def leader_resigned(self) -> None:
        """Record that the leader has asked another member to take over."""
        if isinstance(self.role, Follower):
            self.role.has_resigned = True

    def voted(self, now: float) -> None:
        """Record that this member granted a vote, and defer its own campaign in favor of the candidate."""
        self._defer_campaign(now, _VOTE_STEPS)

    def won(self, term: int, now: float) -> None:
        """Become the leader of `term`. The lease starts once a majority has acknowledged a message."""
        self.role = Leader(term, since=now)
        self._update_confirmed_at(self.role)
        self._startup_wait_until = now
        self._pre_votes_granted_at.clear()

    def lost(self, now: float) -> None:
        """Record that this member lost leadership without a known successor, and schedule a new campaign."""
        self.role = Leaderless()
        self._campaign_at = now + self._retry_delay()

    def deposed(self, now: float) -> None:
        """Campaign immediately, because this leader was deposed by a non-leader with a newer term."""
        self._campaign_at = now

    def handed_over(self, successor: str, now: float) -> None:
        """Record a leadership transfer, and temporarily suspend campaigning unless the successor disconnects."""
        self._successor = successor
        self._no_campaign_before = now + _HANDED_OVER_LEASES * self.timing.lease
        self._campaign_at = now + self._random_between(self.timing.election_min, self.timing.election_max)

    # ------------------------------------------------------------------------------------------------------------ lease

    def acknowledge(self, member: str, term: int, sent_at: float, now: float) -> None:
        """Count `member`'s acknowledgment of a message from `term` that was sent at `sent_at` on the local clock."""
        role = self.role
        if not isinstance(role, Leader) or term != role.term:
            return
        delay = now - sent_at
        if member not in self._members or delay < 0:
            return
        previous_sent_at = role.acknowledged.get(member, sent_at)
        role.acknowledged[member] = max(sent_at, previous_sent_at)
        self._update_confirmed_at(role)
        # Keep a decaying maximum, so that one quick acknowledgment does not hide a recent slow one.
        decayed_delay = self.delays.get(member, 0.0) * _LONGEST_DECAY
        self.delays[member] = max(delay, decayed_delay)

    def _update_confirmed_at(self, role: Leader) -> None:
        """Recompute the send time of the newest message that a majority has acknowledged, from which the lease runs."""
        newest_first = sorted(role.acknowledged.values(), reverse=True)
        followers_needed = self._majority - 1  # The leader itself completes the majority.
        if followers_needed == 0:
            role.confirmed_at = inf  # A lone leader's lease never expires.
        elif len(newest_first) >= followers_needed:
            role.confirmed_at = newest_first[followers_needed - 1]
        else:
            role.confirmed_at = -inf  # There is no lease yet.

    def leads(self, now: float) -> bool:
        """Return True if this member holds the lease."""
        return isinstance(self.role, Leader) and now < self.role.confirmed_at + self.timing.lease

    def lease(self, now: float) -> Lease | None:
        """Return the lease of this member or of the leader that it follows, or None if there is none."""
        match self.role:
            case Leader(term=term, confirmed_at=confirmed_at) if self.leads(now):
                return Lease(self._me, term, min(confirmed_at, now) + self.timing.lease)
            case Follower(leader, term, heard_at, has_resigned=False) if now < heard_at + self.timing.lease:
                return Lease(leader, term, heard_at + self.timing.lease)
            case _:
                return None

    def defends_lease(self, now: float) -> bool:
        """Return True if this leader must deny votes to others: it holds the lease or may be about to acquire it."""
        role = self.role
        return isinstance(role, Leader) and now < max(role.since, role.confirmed_at) + self.timing.lease

    def has_lost_majority(self, now: float) -> bool:
        """Return True if no majority has acknowledged this leader for the maximum election timeout.

        It must then step down, because its heartbeats may still reach the others and keep them from campaigning.
        """
        role = self.role
        if not isinstance(role, Leader):
            return False
        # The first unacknowledged heartbeat was sent one tick after the last acknowledged one.
        unconfirmed_since = max(role.since, role.confirmed_at + self.timing.tick)
        return now > unconfirmed_since + self.timing.election_max

    @property
    def followers(self) -> list[str]:
        """The members that have acknowledged a message in this leader's term."""
        return sorted(self.role.acknowledged) if isinstance(self.role, Leader) else []

    # ------------------------------------------------------------------------------------------------------------ votes

    def may_have_leader(self, now: float, candidate: str = "") -> bool:
        """Return True if a leader other than `candidate` may still hold a lease that this member has acknowledged."""
        return now < self._leader_presumed_until(candidate)

    @property
    def campaign_due_at(self) -> float:
        """When this member should request pre-votes, unless it is the leader."""
        if not self._reaches_majority():
            return inf
        return max(self._campaign_at, self._no_campaign_before, self._leader_presumed_until())

    def decide_pre_vote(self, candidate: str, closed_port_member: str, now: float) -> bool:
        """Decide whether to grant `candidate` a pre-vote, and if so, defer this member's own campaign.

        `closed_port_member` is a member whose port the candidate found closed, or empty. If that is our leader, the
        candidate's finding counts as our own.
        """
        if self.defends_lease(now):
            return False
        if closed_port_member == self._followed_leader:
            self.port_closed(closed_port_member, now)
        if self.may_have_leader(now, candidate):
            return False
        # If two members campaign at once, the lower ID wins. Log length is irrelevant, because the log holds nothing
        # that is not also in the view.
        is_campaigning = now < self._pre_vote_started_at + self.timing.stagger
        if is_campaigning and candidate > self._me:
            return False
        self._defer_campaign(now, steps=1)
        return True

    # -------------------------------------------------------------------------------------------------------- pre-votes

    def start_pre_vote(self, term: int, now: float) -> bool:
        """Start a pre-vote for `term`. Return True if it is already won, as when this member alone is a majority."""
        if term != self._pre_vote_term:
            self._pre_votes_granted_at.clear()
        self._pre_vote_term = term
        self._pre_vote_started_at = now
        self._campaign_at = now + self._retry_delay()
        return self._tally_pre_votes(now)

    def count_pre_vote(self, member: str, term: int, now: float) -> bool:
        """Count a pre-vote, and return True if it completes a majority.

        Pre-votes for the same term remain valid for one election timeout, because on a slow network they may arrive
        after the next attempt has started.
        """
        if term != self._pre_vote_term or member not in self._members or self.may_have_leader(now):
            return False
        self._pre_votes_granted_at[member] = now
        return self._tally_pre_votes(now)

    def _tally_pre_votes(self, now: float) -> bool:
        """End the pre-vote and return True if a majority, including this member, has granted it recently."""
        recent_voters = {
            member
            for member, granted_at in self._pre_votes_granted_at.items()
            if now < granted_at + self.timing.election_min
        }
        if len(recent_voters | {self._me}) < self._majority:
            return False
        self._pre_votes_granted_at.clear()
        self._pre_vote_term = 0
        # Schedule another attempt, in case the election that follows elects nobody.
        self._campaign_at = now + _CANDIDACY_STEPS * self.timing.stagger * (1 + self._random_fraction())
        return True

    # ----------------------------------------------------------------------------------------------------------- timing

    def _leader_presumed_until(self, candidate: str = "") -> float:
        """Return until when a leader other than `candidate` must be presumed to hold a lease."""
        role = self.role
        if isinstance(role, Follower) and role.leader != candidate:
            return max(self._startup_wait_until, role.heard_at + self.timing.election_min)
        return self._startup_wait_until

    def _reaches_majority(self) -> bool:
        return len(self._connected_voters) + 1 >= self._majority

    def _schedule_by_rank(self, now: float) -> None:
        """Schedule a campaign one stagger step later for each member with a lower ID, so that none collide."""
        rank = self._members.index(self._me)
        self._campaign_at = max(now, self._startup_wait_until) + rank * self.timing.stagger

    def _check_leader_gone(self, now: float) -> None:
        """Drop a leader whose process has exited, and campaign without waiting for the election timeout."""
        leader = self._followed_leader
        if leader is None:
            return
        has_exited = leader not in self._connected_voters and leader in self._closed_ports
        if not has_exited:
            return
        self.role = Leaderless(exited_leader=leader)
        # All followers notice this at about the same time, so they campaign in the order of their IDs.
        survivors = [member for member in self._members if member != leader]
        rank = survivors.index(self._me)
        self._campaign_at = min(self._campaign_at, now + rank * self.timing.stagger)

    def _defer_campaign(self, now: float, steps: int) -> None:
        self._no_campaign_before = max(self._no_campaign_before, now + steps * self.timing.stagger)

    def _retry_delay(self) -> float:
        return self._random_between(self.timing.stagger, 3 * self.timing.stagger)

    def _random_between(self, least: float, most: float) -> float:
        return least + (most - least) * self._random_fraction()
