"""Decide when to poll RPC about a validator, and how much to read.

While the statistics are likely to change, we poll once per block. While the validator is voting, the replicas take
turns to see that its votes are being included. Otherwise, once a minute is enough.
"""

import math
from enum import Flag, auto
from typing import Final, NamedTuple

from cmkms.monitoring.on_chain import HEIGHTS, OnChain

TICK_SECONDS: Final = 0.25
"""How often the schedule is consulted."""
_MIN_SECONDS: Final = 0.5
"""Minimum interval between polls, however fast the chain is."""
IDLE_SECONDS: Final = 60.0
INACTIVE_SECONDS: Final = 6.0
"""Maximum interval before activation. It is short because activation depends on the chain's current height."""
_MAX_TURNS: Final = 3
"""A replica reads at least every third commit itself, however many peers it has."""
_ROUTINE_SECONDS: Final = 1.0
"""Minimum interval between routine polls."""
_SECONDS_PER_CHAIN: Final = 0.3
"""The same minimum for each chain on the replica, which keeps many chains from delaying the votes."""
_MAX_RETRY_SECONDS: Final = 15.0
_RECENT_BLOCKS: Final = 6
"""How long a precommit in a block counts as recent. This covers a replica's wait for its turn, and a failed round."""
_RECENT_SECONDS: Final = 10.0
"""Lower bound on that time, however fast the chain is."""
_MAX_STANDSTILL_SECONDS: Final = 15.0
_SETTLING_BLOCKS: Final = 4
"""Blocks to keep polling after an event, which reaches the validator set and slashing module within three."""
_STALLED_BLOCKS: Final = 1.25
"""Block times without a vote before we poll for the cause.

A tombstoned validator votes for only one more block, so this must be short. A late block costs just one extra poll.
"""


class Poll(Flag):
    """What a poll reads besides the node's status and the commits that no peer has read."""

    TURN = auto()
    """The latest final commit."""
    STATISTICS = auto()
    THOROUGH = auto()
    """The statistics, the validator set and the last few commits up to the tip. Decisions rely on this kind."""
    STANDSTILL = auto()
    """The consensus state, which shows why there is no new block."""


class Pace(NamedTuple):
    """The chain's block time, the number of chains on this replica, and its position among the connected replicas."""

    block_seconds: float
    chains: int = 1
    rank: int = 0
    replicas: int = 1

    @property
    def max_age(self) -> float:
        """For how many seconds a precommit in a block counts as evidence that the validator is signing."""
        return max(_RECENT_BLOCKS * self.block_seconds, _RECENT_SECONDS) + (self.chains - 1) * _SECONDS_PER_CHAIN


class Activity(NamedTuple):
    """The validator activity that a replica can observe without querying the chain."""

    address: str
    """The address of the current key."""
    is_active: bool
    """Whether that key has been activated."""
    is_served: bool
    """Whether any replica is connected to a node."""
    height: int
    """The height of the last signature."""
    missed: int
    """The number of recent heights without a precommit."""
    is_urgent: bool = False
    """Whether a block was just missed, so that the next ones decide whether to alert."""
    height_read_by_peer: int = 0
    """The last block in which a peer has found our precommit."""
    is_unconfirmed: bool = False
    """Whether this replica has found no recent one. It then checks a peer's report out of turn."""


class RefreshSchedule:
    """The polling schedule for one chain. All times are monotonic seconds."""

    def __init__(self) -> None:
        self._statistics_polled_at = -math.inf
        self._turn_polled_at = -math.inf
        self._standstill_polled_at = -math.inf
        self._changed_at = -math.inf
        self._voted_at = -math.inf
        self._failing_since = math.inf
        """Since when the polls have been failing, or infinity if the last one succeeded."""
        self.quiet_until = -math.inf
        """Callers can skip their turns until this time, unless there is a new signature or report."""
        self._event_state: object = None
        """The values whose change counts as an event, as of `_changed_at`."""
        self._was_served: bool | None = None
        """Whether a node was being served at the last poll of the statistics, or None before the first."""
        self._voted_height = 0
        self._turn_height = 0
        self._tip_height = -1
        self._tip_seen_at = 0.0

    def take_poll(self, now: float, activity: Activity, report: OnChain, pace: Pace) -> Poll:
        """Record the current state, and return the poll that is due. It is empty if there is none."""
        self._note_activity(now, activity, report, pace.block_seconds)
        due_at = self._schedule_polls(now, activity, report, pace)
        poll = Poll(0)
        for kind, due_time in due_at.items():
            if now >= due_time - TICK_SECONDS / 2:  # Each poll runs at the tick that is nearest to its due time.
                poll |= kind
        # Before activation, or if a node has just come or gone, another signer may be or have been signing. Only a
        # thorough poll would show that.
        may_have_other_signer = not activity.is_active or activity.is_served != self._was_served
        if Poll.STATISTICS in poll and may_have_other_signer:
            poll |= Poll.THOROUGH
        self._record_poll(poll, now, activity)
        self.quiet_until = min(self.quiet_until, min(due_at.values()) - TICK_SECONDS / 2)
        return poll

    def _schedule_polls(self, now: float, activity: Activity, report: OnChain, pace: Pace) -> dict[Poll, float]:
        """Note any new tip, and return when each kind of poll that currently applies is due."""
        interval = self._statistics_interval(now, activity, report, pace.block_seconds)
        due_at = {Poll.STATISTICS: self._statistics_polled_at + interval}
        if not report.has_responded:
            return due_at
        if report.height != self._tip_height:
            self._tip_height = report.height
            self._tip_seen_at = now
        if self._is_our_turn(activity, report, pace):
            due_at[Poll.TURN] = self._turn_polled_at + max(_ROUTINE_SECONDS, pace.chains * _SECONDS_PER_CHAIN)
        should_vote = activity.is_active and not report.is_outside
        has_voted_since_poll = self._voted_at > self._statistics_polled_at
        if should_vote and not has_voted_since_poll:
            due_at[Poll.STANDSTILL | Poll.THOROUGH] = self._next_standstill_poll(report, pace)
        return due_at

    def _record_poll(self, poll: Poll, now: float, activity: Activity) -> None:
        if Poll.STATISTICS in poll:
            self._statistics_polled_at = now
            self._was_served = activity.is_served
        if Poll.TURN in poll:
            self._turn_height = activity.height
            self._turn_polled_at = now
        if Poll.STANDSTILL in poll:
            self._standstill_polled_at = now

    def _is_our_turn(self, activity: Activity, report: OnChain, pace: Pace) -> bool:
        """Return True if this replica should read the latest final commit, which the replicas take turns to do."""
        our_last_turn = self._turn_height
        # A turn at height h reads the commit of h - 2, so this is the height of the last turn that a peer reported.
        last_peer_turn = activity.height_read_by_peer + 2
        # A peer reports only commits that have our precommit, so a turn without a report may mean a missed block.
        is_turn_unreported = activity.height > max(our_last_turn, last_peer_turn) + 1
        if is_turn_unreported:
            return True
        has_report_to_check = activity.is_unconfirmed and activity.height_read_by_peer > report.signed
        if has_report_to_check and activity.height > our_last_turn:
            return True
        # Otherwise, a turn comes every `period` heights, staggered by the replica's rank.
        period = min(pace.replicas, _MAX_TURNS)
        current_cycle = (activity.height + pace.rank) // period
        cycle_of_last_turn = (our_last_turn + pace.rank) // period
        return current_cycle != cycle_of_last_turn

    def _next_standstill_poll(self, report: OnChain, pace: Pace) -> float:
        """Return when to ask the node why there is no new block.

        The first such poll comes halfway through the time for which the last block counts as recent. Later ones become
        less frequent as the standstill goes on.
        """
        is_first_poll = self._standstill_polled_at < self._tip_seen_at
        if is_first_poll:
            # A node that is behind may keep showing new tips, so time its polls from the previous one instead.
            start = self._standstill_polled_at if report.is_behind else self._tip_seen_at
            return start + pace.max_age / 2
        standstill_seconds = max(self._standstill_polled_at - self._tip_seen_at, _RECENT_SECONDS)
        return self._standstill_polled_at + min(standstill_seconds / 2, _MAX_STANDSTILL_SECONDS)

    def _vote_overdue_at(self, block_seconds: float) -> float:
        """Return when the next vote is overdue. We may see an on-time vote one tick late."""
        return self._voted_at + max(_STALLED_BLOCKS * block_seconds, block_seconds + TICK_SECONDS)

    def _note_activity(self, now: float, activity: Activity, report: OnChain, block_seconds: float) -> None:
        """Record when the validator last voted, when its state last changed, and since when polls have failed."""
        if activity.height != self._voted_height:
            self._voted_height = activity.height
            self._voted_at = now
        overdue_at = self._vote_overdue_at(block_seconds)
        self.quiet_until = overdue_at
        is_voting_but_not_in_blocks = now <= overdue_at and not report.signed
        # The fields that change from block to block are blanked, so that only events count as changes.
        state = (
            activity._replace(height=0, is_urgent=False, height_read_by_peer=0, is_unconfirmed=False),
            is_voting_but_not_in_blocks,
            report.missed,
            report.is_outside,
            report.is_jailed,
        )
        if state != self._event_state:
            self._event_state = state
            self._changed_at = now
        self._failing_since = min(self._failing_since, now) if report.trouble else math.inf

    def _statistics_interval(self, now: float, activity: Activity, report: OnChain, block_seconds: float) -> float:
        """Return the interval at which to poll the statistics: the shortest of those that apply."""
        is_voting = now <= self._vote_overdue_at(block_seconds)
        per_block_seconds = max(block_seconds, _ROUTINE_SECONDS)
        candidates = [IDLE_SECONDS if activity.is_active else INACTIVE_SECONDS]
        if now <= self._changed_at + _SETTLING_BLOCKS * per_block_seconds:
            candidates.append(per_block_seconds)
        if report.trouble:
            # Exponential backoff: waiting as long as the failure has lasted doubles the interval each time.
            failing_seconds = self._statistics_polled_at - self._failing_since
            candidates.append(min(max(failing_seconds, 1.0), _MAX_RETRY_SECONDS))
        elif activity.is_urgent:
            candidates.append(block_seconds / 4)
        elif _may_change(report, has_stalled=activity.is_active and not is_voting):
            candidates.append(per_block_seconds)
        return max(min(candidates), _MIN_SECONDS)


def _may_change(report: OnChain, *, has_stalled: bool) -> bool:
    """Return True if the next block may change the statistics, although the replica would notice nothing locally."""
    is_inactive_validator = report.is_outside and not report.is_jailed
    if report.is_tombstoned or is_inactive_validator:
        return False
    # With a short slashing window, old misses soon drop out of it, so the count keeps falling.
    is_recovering = report.missed > 0 and report.window <= HEIGHTS
    return report.is_jailed or has_stalled or not report.signed or is_recovering
