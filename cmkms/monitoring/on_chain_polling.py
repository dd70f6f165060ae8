"""Decide when to poll RPC for a validator's on-chain statistics.

While the statistics are likely to change, we poll once per block. A validator that is voting is polled less often, only
to see that its votes are being included. Otherwise, once a minute is enough.
"""

from __future__ import annotations

import math
from collections import deque
from statistics import median
from typing import Final, NamedTuple

from cmkms.monitoring.missed_votes import HEIGHTS
from cmkms.monitoring.on_chain import OnChain

TICK_SECONDS: Final = 0.25
"""How often the schedule is consulted."""
_MIN_SECONDS: Final = 0.5
"""Minimum interval between polls, however fast the chain is."""
IDLE_SECONDS: Final = 60.0
INACTIVE_SECONDS: Final = 6.0
"""Maximum interval before activation. It is short because activation depends on the chain's current height."""
_VOTING_BLOCKS: Final = 2
_VOTING_SECONDS: Final = 1.0
_SECONDS_PER_CHAIN: Final = 0.3
"""Lower bounds on the interval while the validator is voting. The last keeps many chains from delaying the votes."""
_MAX_RETRY_SECONDS: Final = 15.0
_DEFAULT_BLOCK_SECONDS: Final = 1.0
_BLOCK_TIMES: Final = 5
"""The number of samples for the block time. We take their median, so a chain halt does not skew it."""
_SETTLING_BLOCKS: Final = 4
"""Blocks to keep polling after an event, which reaches the validator set and slashing module within three."""
_STALLED_BLOCKS: Final = 1.25
"""Block times without a vote before we poll for the cause.

A tombstoned validator votes for only one more block, so this must be short. A late block costs just one extra poll.
"""


class Activity(NamedTuple):
    """The validator activity that a replica can observe without querying the chain.

    Attributes:
        address: The address of the current key.
        is_active: Whether that key has been activated.
        is_served: Whether any replica is connected to a node.
        height: The height of the last signature.
        missed: The number of recent heights without a precommit.
    """

    address: str
    is_active: bool
    is_served: bool
    height: int
    missed: int


class RefreshSchedule:
    """The polling schedule for one chain. All times are monotonic seconds."""

    def __init__(self) -> None:
        self._polled_at = self._blocks_read_at = self._changed_at = self._voted_at = -math.inf
        self._failing_since = math.inf
        self.quiet_until = -math.inf
        """Callers can skip their turns until this time, unless there is a new signature or report."""
        self._state: object = None
        self._voted = 0
        self._newest = (0, 0.0)
        """The highest known height, and when it was first seen."""
        self._block_times: deque[float] = deque(maxlen=_BLOCK_TIMES)

    def take_turn(self, now: float, activity: Activity, report: OnChain) -> bool:
        """Record the current state, and return True if it is time to poll."""
        self._measure(now, max(activity.height, report.height + 1))
        block_seconds = self._block_seconds
        if activity.height != self._voted:
            self._voted, self._voted_at = activity.height, now
        # We may see an on-time vote one tick late.
        stalls_at = self._voted_at + max(_STALLED_BLOCKS * block_seconds, block_seconds + TICK_SECONDS)
        is_voting = now <= stalls_at
        has_returned = is_voting and not report.signed
        state = activity._replace(height=0), has_returned, report.missed, report.is_outside, report.is_jailed
        if state != self._state:
            self._state, self._changed_at = state, now
        self._failing_since = min(self._failing_since, now) if report.trouble else math.inf
        intervals = [IDLE_SECONDS if activity.is_active else INACTIVE_SECONDS]
        if now <= self._changed_at + _SETTLING_BLOCKS * block_seconds:
            intervals.append(block_seconds)
        if report.trouble:
            # Exponential backoff: waiting as long as the failure has lasted doubles the interval each time.
            intervals.append(min(max(self._polled_at - self._failing_since, 1.0), _MAX_RETRY_SECONDS))
        elif _may_change(report, has_stalled=activity.is_active and not is_voting):
            intervals.append(block_seconds)
        interval = max(min(intervals), _MIN_SECONDS) - TICK_SECONDS / 2
        if is_due := now >= self._polled_at + interval:
            self._polled_at = self._blocks_read_at = now
        self.quiet_until = min(stalls_at, self._polled_at + interval)
        return is_due

    def take_block_turn(self, now: float, chains: int, *, is_urgent: bool = False) -> bool:
        """Return True if it is time to check that recent votes were included.

        The replica serves `chains` chains. Set `is_urgent` after a miss, when the next block decides whether to alert.
        """
        usual = max(_VOTING_BLOCKS * self._block_seconds, _VOTING_SECONDS, chains * _SECONDS_PER_CHAIN)
        interval = _MIN_SECONDS if is_urgent else usual
        is_wanted = (is_urgent or self._voted_at > self._blocks_read_at) and self._failing_since == math.inf
        due_at = self._blocks_read_at + interval - TICK_SECONDS / 2 if is_wanted else math.inf
        if is_due := now >= due_at:
            self._blocks_read_at = now
        else:
            self.quiet_until = min(self.quiet_until, due_at)
        return is_due

    @property
    def _block_seconds(self) -> float:
        return median(self._block_times or [_DEFAULT_BLOCK_SECONDS])

    def _measure(self, now: float, height: int) -> None:
        before, seen_at = self._newest
        if height > before > 1:
            self._block_times.append((now - seen_at) / (height - before))
        if height != before:
            self._newest = height, now


def _may_change(report: OnChain, *, has_stalled: bool) -> bool:
    """Return True if the next block may change the statistics without any event that the replica would see."""
    if report.is_tombstoned or (report.is_outside and not report.is_jailed):
        return False
    # With a short slashing window, misses expire while the operator is still watching.
    is_recovering = report.missed > 0 and report.window <= HEIGHTS
    return report.is_jailed or has_stalled or not report.signed or is_recovering
