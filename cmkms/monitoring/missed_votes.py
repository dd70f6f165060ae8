"""Count the recent heights at which the validator's precommit did not reach the chain."""

from __future__ import annotations

from typing import Final

from cmkms.common.reports import SignEvent
from cmkms.monitoring.missed_blocks import MissedBlocks
from cmkms.monitoring.on_chain import OnChain, Presence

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
        self.blocks: Final = MissedBlocks()
        self._reset()

    def _reset(self) -> None:
        self._in_time: dict[int, bool] = {}
        """Whether each recent height got its precommit in time. Heights that we did not observe are omitted."""
        self._newest = 0
        self.precommitted = 0
        """The last height that got its precommit in time."""
        self._has_no_gap = False
        self._nil_height = 0
        self.nil_heights = 0
        """The number of consecutive recent heights at which every precommit was nil."""

    @property
    def suspected(self) -> list[int]:
        """The heights that the requests alone suggest were missed."""
        return [height for height, in_time in self._in_time.items() if not in_time and height != self._newest]

    @property
    def _counted(self) -> dict[int, bool]:
        """Whether each counted height was missed, according to the chain or else to the requests."""
        shown = self.blocks.shown
        missed = {height: not in_time for height, in_time in self._in_time.items() if height not in shown}
        missed.pop(self._newest, None)
        missed |= {
            height: block.presence is Presence.MISSED for height, block in shown.items() if block.presence.is_due
        }
        return dict(sorted(missed.items())[-HEIGHTS:])

    def tally(self, report: OnChain | None) -> tuple[int, int]:
        """Return `(missed, counted)` heights, reconciled with the chain's own count.

        The chain resets its count when it jails a validator, and also covers heights from before this process started.
        """
        if report is not None and 0 < report.window <= HEIGHTS:
            return report.missed, report.window
        counted = self._counted
        missed = sum(counted.values())
        return min(missed, report.missed) if report is not None and report.window else missed, len(counted)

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
            self.blocks.reset()
        self.requested(event.height)
        if event.kind != "precommit":
            return
        if waited < IN_TIME_SECONDS and event.height in self._in_time:
            self._in_time[event.height] = True
            self.precommitted = max(self.precommitted, event.height)
        if event.height == self._newest:
            if event.block_hash:
                self.nil_heights = 0
            elif self._nil_height < event.height:
                self._nil_height = event.height
                self.nil_heights += 1
