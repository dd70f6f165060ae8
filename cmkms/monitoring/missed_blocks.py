"""Keep the record of the blocks that a validator has missed, grouped into runs with one cause each.

The chain has the last word on whether a block was missed. While no node shows the chain, the nodes' requests stand in
for it (`missed_votes.py`). A miss is reported at once, but its cause is settled only after the peers have had time to
report what they saw. All times are Unix times.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Mapping
from itertools import pairwise
from statistics import median
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from cmkms.common.reports import MissCause
from cmkms.monitoring.miss_causes import Commit, Evidence, attribute, describe
from cmkms.monitoring.on_chain import Block, OnChain, Presence
from cmkms.monitoring.times import rfc3339

STREAK: Final = 3
"""Consecutive misses from which the validator counts as missing blocks. One or two are normal when a node restarts."""
_RECENT_BLOCKS: Final = 20
_SCATTERED_MISSES: Final = 5
_SCATTERED_STREAKS: Final = 3
"""The validator also counts as missing blocks if it missed this many recent ones, in this many separate streaks."""

_SETTLE_SECONDS: Final = 1.5
"""How long a cause stays provisional. Peers report their requests and stalls once a second."""
_INFERRED_SETTLE_SECONDS: Final = 3.0
"""The same for a miss that only the requests suggest, which also leaves time for a node to contradict it."""
_STALE_BLOCKS: Final = 5
_STALE_SECONDS: Final = 10.0
"""After this long without a new miss, the chain has halted or cannot be seen, and a later signature ends the streak."""
_DEFAULT_BLOCK_SECONDS: Final = 1.0
_MAX_RUNS: Final = 20
_CLOCK_SAMPLES: Final = 20


class MissRun(Struct, frozen=True):
    """Consecutive missed blocks with the same cause.

    Attributes:
        first: The lowest height.
        last: The highest height.
        detail: The specifics for the last block, such as the sentry or the replicas concerned.
        since: When the first block was missed, as an RFC 3339 timestamp.
    """

    first: int
    last: int
    cause: MissCause
    detail: str
    since: str

    @property
    def count(self) -> int:
        return self.last - self.first + 1

    @property
    def heights(self) -> str:
        return f"block {self.first}" if self.count == 1 else f"{self.count} blocks ({self.first} to {self.last})"

    @property
    def why(self) -> str:
        return describe(self.cause, self.detail)


class Missing(Struct, frozen=True):
    """The chain is advancing without this validator's votes.

    Attributes:
        blocks: The number of blocks missed.
        of_last: The number of recent blocks among which they were missed, or None if they are consecutive.
        is_lower_bound: Whether the streak may have begun before the first block that this replica has seen.
        cause: The cause of the latest miss, with its `detail`.
        since: When the first of them was missed, as an RFC 3339 timestamp.
    """

    blocks: int
    of_last: int | None
    is_lower_bound: bool
    cause: MissCause
    detail: str
    since: str

    def extent(self, report: OnChain | None) -> str:
        """Describe how many blocks were missed and, if the chain says so, how many more it tolerates."""
        streak = f"{'at least ' * self.is_lower_bound}{self.blocks} in a row"
        missed = streak if self.of_last is None else f"{self.blocks} of the last {self.of_last}"
        is_counting = report is not None and report.window and not report.is_jailed
        return f"{missed}, with {report.misses_left} left until jail" if report and is_counting else missed

    @property
    def why(self) -> str:
        return describe(self.cause, self.detail)


class _Provisional(NamedTuple):
    seen_at: float
    run: MissRun | None = None


class MissedBlocks:
    """One chain's missed blocks."""

    def __init__(self) -> None:
        self._delays: deque[float] = deque(maxlen=_CLOCK_SAMPLES)
        """For each recent tip, this host's time when it was first seen minus the block's time."""
        self.reset()

    def reset(self) -> None:
        """Forget all misses, because the chain has restarted from a lower height."""
        self._blocks: Mapping[int, Block] = {}
        self._tip: tuple[int, float | None] = 0, None
        """The latest block that a node has shown, and its time."""
        self._settled: list[MissRun] = []
        self._provisional: dict[int, _Provisional] = {}
        self._forgotten = 0
        """The height up to which misses are not recorded again, for example because their run was dropped."""
        self._not_missed = 0
        """The highest block known not to have been missed."""
        self._confirmed = 0
        """The highest block that the chain has shown to be missed."""
        self._missed_at = 0.0

    # ------------------------------------------------------------------------------------------------------------ input

    def start_after(self, height: int) -> None:
        """Ignore the misses up to `height`, which an earlier process has recorded."""
        self._forgotten = max(self._forgotten, height)

    def observe(self, blocks: Mapping[int, Block], now: float) -> None:
        """Take note of the recent blocks that a node has shown."""
        if not blocks:
            return
        (before, before_time), tip = self._tip, max(blocks)
        time = blocks[tip].time
        if tip < before and time is not None and before_time is not None and time > before_time:
            self.reset()
        if tip != before and time is not None:
            self._delays.append(now - time)
        known = {height: block for height, block in blocks.items() if block.presence is not Presence.UNKNOWN}
        self._blocks, self._tip = known, (tip, time)
        for height, block in blocks.items():
            if block.presence is Presence.MISSED:
                self._confirmed = max(self._confirmed, height)
                self._add(height, now)
            elif block.presence in {Presence.SIGNED, Presence.OUTSIDE}:
                self._not_missed = max(self._not_missed, height)
                self._provisional.pop(height, None)

    def infer(self, missed: Iterable[int], now: float) -> None:
        """Replace the misses that the requests suggest. They count only above the last block that a node has shown."""
        suggested = {height for height in missed if height > self._tip[0]}
        for height in self._provisional.keys() - suggested - self._blocks.keys():
            if height > self._confirmed:
                del self._provisional[height]  # A peer has reported the signature, or a node is responding again.
        for height in suggested:
            self._add(height, now)

    def _add(self, height: int, now: float) -> None:
        is_settled = height <= self._forgotten or any(run.first <= height <= run.last for run in self._settled)
        if not is_settled and height not in self._provisional:
            self._provisional[height], self._missed_at = _Provisional(now), now

    @property
    def is_settled(self) -> bool:
        return not self._provisional

    def settle(self, evidence: Evidence) -> list[MissRun]:
        """Reconsider each provisional cause, and return the blocks whose causes are now final, lowest first."""
        offset, now, settled = self._clock_offset(evidence), evidence.now, []
        for height, (seen_at, _) in sorted(self._provisional.items()):
            block, commit = self._blocks.get(height), None
            if block is not None and block.time is not None and offset is not None:
                commit = Commit(block.round, block.time + offset, self._block_seconds)
            run = MissRun(height, height, *attribute(height, commit, evidence), rfc3339(commit.time if commit else now))
            self._provisional[height] = _Provisional(seen_at, run)
            if abs(now - seen_at) >= (_SETTLE_SECONDS if height <= self._confirmed else _INFERRED_SETTLE_SECONDS):
                del self._provisional[height]
                settled.append(run)
        runs = _joined([*self._settled, *settled])
        self._forgotten = max([self._forgotten, *(run.last for run in runs[:-_MAX_RUNS])])
        self._settled = runs[-_MAX_RUNS:]
        return settled

    def _clock_offset(self, evidence: Evidence) -> float | None:
        """Return this host's time minus the chain's, or None if unknown.

        Neither a poll nor our own precommit comes much before the other validators' precommits, so the smallest recent
        difference is the best estimate. This holds however wrong the host's clock is.
        """
        asked = (
            request.asked_at - block.time
            for request in evidence.requests
            if request.event.kind == "precommit"
            and (block := self._blocks.get(request.event.height)) is not None
            and block.time is not None
            and block.round == request.event.round
            and request.event.is_signed
        )
        return min((*self._delays, *asked), default=None)

    @property
    def _block_seconds(self) -> float:
        times = sorted((height, block.time) for height, block in self._blocks.items() if block.time is not None)
        gaps = [(later - earlier) / (high - low) for (low, earlier), (high, later) in pairwise(times[-_RECENT_BLOCKS:])]
        return max(0.0, median(gaps or [_DEFAULT_BLOCK_SECONDS]))

    # ---------------------------------------------------------------------------------------------------------- queries

    @property
    def runs(self) -> list[MissRun]:
        """The recent runs, lowest first. They include provisional causes, but not unconfirmed misses."""
        if not self._provisional:
            return self._settled
        provisional = (run for _, run in self._provisional.values() if run is not None and run.last <= self._confirmed)
        return _joined([*self._settled, *provisional])

    @property
    def shown(self) -> Mapping[int, Block]:
        """The recent blocks that a node has shown."""
        return self._blocks

    def missing(self, now: float, precommitted: int) -> Missing | None:
        """Return the misses that are going on, if any. `precommitted` is the last height with a timely precommit."""
        if not (runs := self.runs):
            return None
        last, streaks = runs[-1], _streaks(runs)
        is_stale = abs(now - self._missed_at) > max(_STALE_SECONDS, _STALE_BLOCKS * self._block_seconds)
        if precommitted > last.last and is_stale:
            return None
        first = streaks[-1][0]
        has_ended = self._not_missed > last.last or precommitted > last.last > self._confirmed
        # The latest block's commit is not final, so it counts toward the streak, but not toward the number shown.
        following = self._blocks.get(last.last + 1)
        is_next_absent = following is not None and following.presence is Presence.ABSENT
        if not has_ended and (count := last.last - first.first + 1) + is_next_absent >= STREAK:
            is_lower_bound = self._not_missed < first.first - 1 and last.last <= self._confirmed
            return Missing(count, None, is_lower_bound, last.cause, last.detail, first.since)
        start = max(self._not_missed, precommitted - 1, last.last) - _RECENT_BLOCKS + 1
        recent = [(first, end - max(first.first, start) + 1) for first, end in streaks if end >= start]
        if len(recent) >= _SCATTERED_STREAKS and (count := sum(size for _, size in recent)) >= _SCATTERED_MISSES:
            return Missing(count, _RECENT_BLOCKS, False, last.cause, last.detail, recent[0][0].since)  # noqa: FBT003
        return None


def _joined(runs: Iterable[MissRun]) -> list[MissRun]:
    """Sort runs by height, and join the adjacent ones that have the same cause."""
    joined: list[MissRun] = []
    for run in sorted(runs, key=lambda run: run.first):
        if joined and (joined[-1].last + 1, joined[-1].cause) == (run.first, run.cause):
            joined[-1] = replace(joined[-1], last=run.last, detail=run.detail or joined[-1].detail)
        else:
            joined.append(run)
    return joined


def _streaks(runs: Iterable[MissRun]) -> list[tuple[MissRun, int]]:
    """Return the first run and the last height of each unbroken series of misses, whatever their causes."""
    streaks: list[tuple[MissRun, int]] = []
    for run in runs:
        first = streaks.pop()[0] if streaks and streaks[-1][1] + 1 == run.first else run
        streaks.append((first, run.last))
    return streaks
