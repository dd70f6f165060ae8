"""Count the recent heights at which the validator's precommit did not reach the chain."""

from __future__ import annotations

import math
from typing import Final

from cmkms.common.reports import SignEvent
from cmkms.monitoring.on_chain import SEARCHED_COMMITS, OnChain

HEIGHTS: Final = 100
"""The number of recent heights tracked, which is about ten minutes on most chains."""

IN_TIME_SECONDS: Final = 5.0
"""Deadline for a precommit. Most chains wait this long after +2/3 precommits (Cosmos SDK `timeout_commit`)."""


class MissedVotes:
    """Tracks one chain's missed heights, using both node requests and RPC.

    The nodes' requests reveal a miss once a higher height is requested, because the precommit was either late or never
    requested. Replicas take up to a second to report signatures to each other, so a precommit may be counted after a
    delay. There may be no requests at all during an outage, and there are none while the validator is outside the set.
    Only RPC can tell those two cases apart.
    """

    def __init__(self) -> None:
        self._reset()

    def _reset(self) -> None:
        self._in_time: dict[int, bool] = {}
        """Whether each recent height got its precommit in time. Heights that we did not observe are omitted."""
        self._newest = 0
        self._absent: set[int] = set()
        """Heights that the chain committed without our signature while the validator was in the set."""
        self._last_present = 0
        self._last_outside = 0
        self._in_set_from = 1.0
        self._has_no_gap = False
        self._nil_height = 0
        self.nil_heights = 0
        """The number of consecutive recent heights at which every precommit was nil."""

    @property
    def heights(self) -> int:
        return len(self._counted)

    @property
    def missed(self) -> int:
        """The number of counted heights with a missing or late precommit."""
        return sum(height in self._absent or not self._in_time[height] for height in self._counted)

    @property
    def _counted(self) -> list[int]:
        return sorted((self._in_time.keys() - {self._newest}) | self._absent)[-HEIGHTS:]

    def tally(self, report: OnChain | None) -> tuple[int, int]:
        """Return `(missed, counted)` heights, reconciled with the chain's own count.

        The chain resets its count when it jails a validator, and also covers heights from before this process started.
        """
        if report is None or not report.window:
            return self.missed, self.heights
        if report.window <= HEIGHTS:
            return report.missed, report.window
        return min(self.missed, report.missed), self.heights

    def observe_chain(self, report: OnChain, last_signed: int) -> None:
        """Count the blocks since the validator's last signature, which the cluster issued at `last_signed`."""
        if report.trouble:
            return
        if report.is_outside or report.is_jailed:
            self._last_outside, self._in_set_from = report.height, math.inf
            self.skip_unseen()
        elif report.height != self._last_outside:
            self._in_set_from = min(self._in_set_from, report.height + 1)
        self._last_present = max(self._last_present, report.signed)
        # The latest commit is not final, so the chain does not count it either.
        searched_from = report.height - SEARCHED_COMMITS + 1
        since = max(last_signed, self._last_present) or searched_from
        first = report.signed + 1 if report.signed else min(since + 1, searched_from)
        most = min(report.missed, HEIGHTS) if report.window else HEIGHTS
        first = int(min(max(first, self._in_set_from, report.height - most), report.height))
        self._absent = {height for height in self._absent if abs(height - report.height) <= HEIGHTS}
        self._absent.update(range(first, report.height))

    def skip_unseen(self) -> None:
        """Resume counting at the next requested height, because peers may have signed without reporting it."""
        if not self._in_time.get(self._newest, True):
            del self._in_time[self._newest]
        self._has_no_gap, self._nil_height, self.nil_heights = False, 0, 0

    def requested(self, height: int) -> None:
        if height <= self._newest:
            return
        if self._has_no_gap:
            self._in_time |= dict.fromkeys(range(max(self._newest + 1, height - HEIGHTS), height), False)
        if self._newest:
            self._in_time[height] = False
        for old in [*self._in_time][: -HEIGHTS - 1]:
            del self._in_time[old]
        self._newest, self._has_no_gap = height, True

    def signed(self, event: SignEvent, waited: float) -> None:
        """Record a signature for which a node waited `waited` seconds."""
        if event.height < self._newest - HEIGHTS:
            # A testnet was reset with the same chain ID.
            self._reset()
        self.requested(event.height)
        if event.kind != "precommit":
            return
        if event.height in self._in_time:
            self._in_time[event.height] |= waited < IN_TIME_SECONDS
        if event.height == self._newest:
            if event.block_hash:
                self.nil_heights = 0
            elif self._nil_height < event.height:
                self._nil_height = event.height
                self.nil_heights += 1
