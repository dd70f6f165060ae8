"""Keep the record of the blocks that a validator has missed, grouped into runs with one cause each.

Final commits have the last word on whether a block was missed. While no node shows the chain, the requests stand in for
it: a height counts as missed if the node moves on without a timely precommit. A miss is reported at once, but its cause
is settled only after the peers have had time to report what they saw. Only a block's time is a Unix time.
"""

from collections import deque
from collections.abc import Callable, Iterable, Mapping
from enum import StrEnum
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from cmkms.common.reports import SignEvent, SignKind
from cmkms.monitoring.miss_causes import UNPROVEN, Commit, MissCause, attribute, describe, grace_seconds
from cmkms.monitoring.on_chain import HEIGHTS, Block, OnChain, Presence, Tip, estimate_block_seconds, is_reset
from cmkms.monitoring.timeline import REACH_LAG_SECONDS, Evidence
from cmkms.monitoring.times import rfc3339

STREAK: Final = 3
"""Consecutive misses from which the validator counts as missing blocks. One or two are normal when a node restarts."""
RECENT_BLOCKS: Final = 20
_SCATTERED_MISSES: Final = 5
_SCATTERED_STREAKS: Final = 3
"""The validator also counts as missing blocks if it missed this many recent ones, in this many separate streaks."""

_SETTLE_SECONDS: Final = 1.5
"""How long a cause stays provisional. Peers report their requests and stalls once a second."""
_INFERRED_SETTLE_SECONDS: Final = 3.0
"""The same for a miss that only the requests suggest, which also leaves time for a node to contradict it."""
_NOT_ASKED: Final = frozenset({MissCause.NODE_SILENT, MissCause.NODE_LATE})
"""The causes that rest on the absence of a timely request. Until a miss is settled, a peer may have yet to report one,
so the miss keeps the cause of the block before it."""
_STALE_BLOCKS: Final = 5
_STALE_SECONDS: Final = 10.0
"""After this long without a new miss, the chain has halted or cannot be seen, and a later signature ends the streak."""
_MAX_RUNS: Final = HEIGHTS
"""Enough for every recent miss to keep its cause."""
_CLOCK_SAMPLES: Final = 20


class MissRun(Struct, frozen=True):
    """Consecutive missed blocks with the same cause."""

    first: int
    """The lowest height."""
    last: int
    """The highest height."""
    cause: MissCause
    detail: str
    """The specifics for the last block, such as the sentry or the replicas concerned."""
    since: str
    """When the first block was missed, as an RFC 3339 timestamp."""

    @property
    def count(self) -> int:
        return self.last - self.first + 1

    @property
    def is_unproven(self) -> bool:
        """Whether the node would be blamed, if its connection were known to have been alive."""
        return (self.cause, self.detail) == UNPROVEN

    @property
    def heights(self) -> str:
        return f"block {self.first}" if self.count == 1 else f"{self.count} blocks ({self.first} to {self.last})"

    @property
    def why(self) -> str:
        return describe(self.cause, self.detail)


class Missing(Struct, frozen=True):
    """The chain is advancing without this validator's votes."""

    blocks: int
    """The number of blocks missed."""
    of_last: int | None
    """The number of recent blocks among which they were missed, or None if they are consecutive."""
    is_lower_bound: bool
    """Whether the streak may have begun before the first block that this replica has seen."""
    cause: MissCause
    """The cause of the latest miss, with its `detail`."""
    detail: str
    since: str
    """When the first of them was missed, as an RFC 3339 timestamp."""

    def extent(self, report: OnChain | None) -> str:
        """Describe how many blocks were missed and, if the chain says so, how many more it tolerates."""
        if self.of_last is not None:
            missed = f"{self.blocks} of the last {self.of_last}"
        else:
            missed = f"at least {self.blocks} in a row" if self.is_lower_bound else f"{self.blocks} in a row"
        if report is None or not report.window or report.is_jailed:
            return missed
        return f"{missed}, with {report.misses_left} left until jail"

    @property
    def why(self) -> str:
        return describe(self.cause, self.detail)


class BlockState(StrEnum):
    """What became of the validator's precommit at one height."""

    SIGNED = "signed"
    MISSED = "missed"
    NOT_DUE = "not-due"
    UNCHECKED = "unchecked"


_STATES: Final = {
    Presence.SIGNED: BlockState.SIGNED,
    Presence.MISSED: BlockState.MISSED,
    Presence.OUTSIDE: BlockState.NOT_DUE,
}


class StripBlock(NamedTuple):
    """One of the recent heights."""

    height: int
    state: BlockState
    run: MissRun | None = None
    """The run that a missed block belongs to, if its cause is known."""
    is_confirmed: bool = False
    """Whether a final commit shows the state. Otherwise it is inferred from the requests."""


class _Streak(NamedTuple):
    """An unbroken series of misses, whatever their causes."""

    first: int
    last: int
    since: str

    @property
    def length(self) -> int:
        return self.last - self.first + 1


class _Provisional(NamedTuple):
    """A miss whose cause is not settled yet. `run` has the cause so far, or is None until one has been sought."""

    seen_at: float
    run: MissRun | None = None


class MissedBlocks:
    """One chain's missed blocks. Every `now` is a monotonic time, and `wall` returns the Unix time."""

    def __init__(self, wall: Callable[[], float]) -> None:
        self._wall = wall
        self._tip_delays: deque[float] = deque(maxlen=_CLOCK_SAMPLES)
        """For each recent tip, this host's time when it was first seen minus the block's time."""
        self.block_seconds = estimate_block_seconds({})
        self._forget_requests()
        self.forget_blocks()
        self.was_reset = False
        """Whether the blocks have shown the chain starting over, and nothing has been signed since."""
        self.advanced_at = 0.0
        """When the key last signed a new height. The requests cannot tell, because a peer could invent them."""
        self.was_missing_at = 0.0
        """The Unix time at which a streak of misses last grew, or 0 if there has been none."""

    def _forget_requests(self) -> None:
        self._in_time: dict[int, bool] = {}
        """Whether each recent height got its precommit in time. Heights that we did not observe are omitted."""
        self._signed_at: deque[tuple[int, float]] = deque(maxlen=_CLOCK_SAMPLES)
        self._proposed: deque[tuple[int, int]] = deque(maxlen=RECENT_BLOCKS)
        self._newest_requested = 0
        self._newest_precommitted = 0
        """The highest height that got its precommit in time."""
        self.skip_unseen()

    def forget_blocks(self) -> None:
        self.shown: Mapping[int, Block] = {}
        """The blocks of the last poll, by height, without those that say nothing about this validator."""
        self._tip = Tip()
        self._observed_at = 0.0
        self.included = Tip()
        """The latest block in which this replica itself has found our precommit, dated by the monotonic clock."""
        self.lost_proposals: set[int] = set()
        """The heights since our last block at which we voted, but our turn to propose came to nothing."""
        self.maintained_through = 0
        """The last height of the latest maintenance window."""
        self._settled: list[MissRun] = []
        self._provisional: dict[int, _Provisional] = {}
        self._ignored_through = 0
        """The height up to which misses are not recorded again, for example because their run was dropped."""
        self._newest_not_missed = 0
        """The highest block known not to have been missed."""
        self._newest_confirmed_miss = 0
        """The highest block that the chain has shown to be missed."""
        self._missed_at = 0.0

    # ------------------------------------------------------------------------------------------------------------ input

    def start_after(self, height: int) -> None:
        """Ignore the misses up to `height`, which an earlier process has recorded."""
        self._ignored_through = max(self._ignored_through, height)

    def note_maintenance(self) -> None:
        self.maintained_through = max(self._newest_requested, self._tip.height)

    def skip_unseen(self) -> None:
        """Resume counting at the next requested height, because peers may have signed without reporting it."""
        if self._in_time.get(self._newest_requested) is False:
            del self._in_time[self._newest_requested]  # Its precommit may be among the unreported signatures.
        self._has_seen_every_request = False
        self._nil_height = 0
        self.nil_heights = 0

    def requested(self, height: int) -> None:
        """Record a request at `height`. That height counts as missed until it gets a timely precommit."""
        if height <= self._newest_requested:
            return
        if self._has_seen_every_request:
            never_requested = range(max(self._newest_requested + 1, height - HEIGHTS), height)
            self._in_time |= dict.fromkeys(never_requested, False)
        if self._newest_requested:  # The very first height may have been signed before we were watching.
            self._in_time[height] = False
        # Keep this height, and the `HEIGHTS` before it.
        for old in [*self._in_time][: -(HEIGHTS + 1)]:
            del self._in_time[old]
        self._newest_requested = height
        self._has_seen_every_request = True

    def signed(self, event: SignEvent, waited: float, now: float, *, is_hearsay: bool = False) -> None:
        """Record a signature for which a node waited `waited` seconds. `is_hearsay` means that a peer reported it."""
        if is_reset(Tip(self._newest_requested), Tip(event.height)):
            self._forget_requests()
            # A peer's report must not erase blocks that we have seen. If the reset is real, they will show it.
            has_seen_blocks = self._tip.height > 0
            if not (is_hearsay and has_seen_blocks):
                self.forget_blocks()
        self.was_reset = False
        self.requested(event.height)
        if event.kind == SignKind.PROPOSAL:
            self._proposed.append((event.height, event.round))
        if event.kind != SignKind.PRECOMMIT:
            return
        self._signed_at.append((event.height, now))
        if waited < grace_seconds(block_seconds=None) and event.height in self._in_time:
            self._in_time[event.height] = True
            self._newest_precommitted = max(self._newest_precommitted, event.height)
        if event.height == self._newest_requested:
            self._count_nil_heights(event)

    def _count_nil_heights(self, event: SignEvent) -> None:
        """Update the number of consecutive heights whose precommit was for no block."""
        if event.block_hash:
            self.nil_heights = 0
        elif event.height > self._nil_height:  # Several nil rounds at one height count once.
            self._nil_height = event.height
            self.nil_heights += 1

    def observe(self, blocks: Mapping[int, Block], now: float, max_age: float) -> None:
        """Record the blocks from a poll.

        If the previous poll was at most `max_age` seconds ago, a block above its tip is known to be new.
        """
        if not blocks:
            return
        times = {height: block.time for height, block in blocks.items() if block.time is not None}
        newest = max(times or blocks)  # Prefer a block whose time is known.
        tip = Tip(newest, times.get(newest))
        if is_reset(self._tip, tip):
            self._forget_requests()
            self.forget_blocks()
            self.was_reset = True
        if tip != self._tip and tip.time is not None:
            self._tip_delays.append(now - tip.time)
        self.block_seconds = estimate_block_seconds(times)
        signed = {height: block for height, block in blocks.items() if block.presence is Presence.SIGNED}
        included_height = max((height for height, block in signed.items() if not block.is_hearsay), default=0)
        if included_height > self.included.height:
            was_watching = self._tip.height > 0 and now - self._observed_at <= max_age
            if was_watching and included_height > self._tip.height:
                # We saw the block appear, so we can date it without this host's clock, which may be wrong.
                age = (newest - included_height) * self.block_seconds
            else:
                age = abs(self._wall() - times.get(included_height, 0.0))  # Without a time, it counts as very old.
            self.included = Tip(included_height, now - age)
        self._note_proposals(signed)
        self.shown = {height: block for height, block in blocks.items() if block.presence is not Presence.UNKNOWN}
        self._tip = tip
        self._observed_at = now
        self._note_misses(blocks, now)

    def _note_misses(self, blocks: Mapping[int, Block], now: float) -> None:
        """Add the misses that these commits show, and withdraw any provisional ones that they disprove."""
        for height, block in blocks.items():
            if block.presence is Presence.MISSED:
                self._newest_confirmed_miss = max(self._newest_confirmed_miss, height)
                self._add_miss(height, now)
            elif block.presence in {Presence.SIGNED, Presence.OUTSIDE}:
                self._newest_not_missed = max(self._newest_not_missed, height)
                self._provisional.pop(height, None)

    def _note_proposals(self, signed: Mapping[int, Block]) -> None:
        """Update `lost_proposals`. A turn to propose succeeded if the block was committed in that round."""
        has_succeeded = {height: False for height, block in signed.items() if block.lost_turn}
        for height, round_ in self._proposed:
            if height in signed:
                has_succeeded[height] = signed[height].round == round_
        last_success = max((height for height, succeeded in has_succeeded.items() if succeeded), default=0)
        turns = sorted({*self.lost_proposals, *has_succeeded})[-HEIGHTS:]
        self.lost_proposals = {height for height in turns if height > last_success}

    def infer(self, now: float, *, is_blind: bool) -> None:
        """Infer misses from the requests if no node shows the chain (`is_blind`), and withdraw outdated inferences."""
        inferred = set()
        if is_blind:
            self.block_seconds = estimate_block_seconds(dict(self._signed_at))
            unsigned = (height for height, is_in_time in self._in_time.items() if not is_in_time)
            inferred = {height for height in unsigned if self._tip.height < height < self._newest_requested}
        without_evidence = self._provisional.keys() - inferred - self.shown.keys()
        for height in without_evidence:
            if height > self._newest_confirmed_miss:
                del self._provisional[height]  # A peer has reported the signature, or a node is responding again.
        for height in inferred:
            self._add_miss(height, now)

    def _add_miss(self, height: int, now: float) -> None:
        is_settled = height <= self._ignored_through or any(run.first <= height <= run.last for run in self._settled)
        if not is_settled and height not in self._provisional:
            self._provisional[height] = _Provisional(now)
            self._missed_at = now

    @property
    def is_settled(self) -> bool:
        return not self._provisional

    def settle(self, evidence: Evidence) -> list[MissRun]:
        """Reconsider each provisional cause, and return the blocks whose causes are now final, lowest first."""
        offset = self._clock_offset(evidence)
        now = evidence.now
        settled = []
        previous = self._settled[-1] if self._settled else None
        for height, (seen_at, _) in sorted(self._provisional.items()):
            is_confirmed = height <= self._newest_confirmed_miss
            is_final = now - seen_at >= (_SETTLE_SECONDS if is_confirmed else _INFERRED_SETTLE_SECONDS)
            if not (is_confirmed or is_final):
                continue  # Nothing shows its cause yet, and finding one on every tick would delay votes.
            run = self._attribute(height, offset, evidence)
            # A report that the node was reachable may still be on its way.
            awaits_reach = is_confirmed and run.is_unproven and now - seen_at < REACH_LAG_SECONDS
            if is_final and not awaits_reach:
                del self._provisional[height]
                settled.append(run)
            else:
                if awaits_reach or run.cause in _NOT_ASKED:  # A peer's report may still change such a cause.
                    run = _with_cause_of_previous(run, previous)
                self._provisional[height] = _Provisional(seen_at, run)
            previous = run
        self._store_settled(settled)
        return settled

    def _store_settled(self, settled: list[MissRun]) -> None:
        """Add blocks to the settled runs, and drop the oldest runs beyond the limit."""
        runs = _joined([*self._settled, *settled])
        for dropped in runs[:-_MAX_RUNS]:
            self._ignored_through = max(self._ignored_through, dropped.last)
        self._settled = runs[-_MAX_RUNS:]
        if settled and _streaks(runs)[-1].length >= STREAK:
            self.was_missing_at = self._wall()

    def _attribute(self, height: int, offset: float | None, evidence: Evidence) -> MissRun:
        """Return one missed block with its cause. `offset` is the result of `_clock_offset`."""
        block = self.shown.get(height)
        commit = None
        if block is not None and block.time is not None and offset is not None:
            commit = Commit(block.round, block.time + offset, self.block_seconds)
        age = evidence.now - commit.time if commit else 0.0
        cause, detail = attribute(height, commit, evidence)
        return MissRun(height, height, cause, detail, since=rfc3339(self._wall() - age))

    def _clock_offset(self, evidence: Evidence) -> float | None:
        """Return this host's time minus the chain's, or None if unknown.

        A sample is the time at which we first saw a block, or were asked to precommit it, minus the block's own time.
        Both events can be late, but never much too early, so the smallest sample is the best estimate.
        """
        offsets = [*self._tip_delays]
        for request in evidence.requests:
            event = request.event
            if event.kind != SignKind.PRECOMMIT or not event.is_signed:
                continue
            block = self.shown.get(event.height)
            if block is not None and block.time is not None and block.round == event.round:
                offsets.append(request.asked_at - block.time)
        return min(offsets, default=None)

    # ---------------------------------------------------------------------------------------------------------- queries

    @property
    def runs(self) -> list[MissRun]:
        """The recent runs, lowest first. They include provisional causes, but not unconfirmed misses."""
        if not self._provisional:
            return self._settled
        provisional = (
            run for _, run in self._provisional.values() if run is not None and run.last <= self._newest_confirmed_miss
        )
        return _joined([*self._settled, *provisional])

    def strip(self) -> list[StripBlock]:
        """Return the last `HEIGHTS` heights, oldest first. A new chain has fewer, and one not yet seen has none."""
        end = max(self._newest_requested, self._tip.height, *self.shown) + 1
        start = max(end - HEIGHTS, 1)
        run_at: dict[int, MissRun] = {}
        for run in self.runs:
            for height in range(max(run.first, start), run.last + 1):
                run_at[height] = run
        return [self._strip_block(height, run_at.get(height)) for height in range(start, end)]

    def _strip_block(self, height: int, run: MissRun | None) -> StripBlock:
        if (block := self.shown.get(height)) is not None:
            state = _STATES[block.presence]
            return StripBlock(height, state, run if state is BlockState.MISSED else None, is_confirmed=True)
        if run is not None:
            return StripBlock(height, BlockState.MISSED, run)
        # A timely signature stands in for the commit only if no node has ever shown the chain.
        is_signed = not self._tip.height and self._in_time.get(height)
        return StripBlock(height, BlockState.SIGNED if is_signed else BlockState.UNCHECKED)

    def tally(self, report: OnChain | None) -> tuple[int, int]:
        """Return `(missed, counted)` heights, reconciled with the chain's own count.

        The chain resets its count when it jails a validator, and also covers heights from before this process started.
        """
        if report is not None and 0 < report.window <= HEIGHTS:
            return report.missed, report.window  # The chain's window is no longer than ours, so use its count.
        # Start from what the requests suggest, and let the commits override that.
        was_missed = {
            height: not is_in_time for height, is_in_time in self._in_time.items() if height not in self.shown
        }
        was_missed.pop(self._newest_requested, None)  # Its precommit may still come.
        for height, block in self.shown.items():
            if block.presence.is_due:
                was_missed[height] = block.presence is Presence.MISSED
        counted = sorted(was_missed)[-HEIGHTS:]
        missed = sum(was_missed[height] for height in counted)
        if report is not None and report.window:
            missed = min(missed, report.missed)
        return missed, len(counted)

    def missing(self, now: float) -> Missing | None:
        """Return the misses that are going on, if any."""
        if not (runs := self.runs):
            return None
        is_stale = now - self._missed_at > max(_STALE_SECONDS, _STALE_BLOCKS * self.block_seconds)
        has_signed_since = self._newest_precommitted > runs[-1].last
        if is_stale and has_signed_since:
            return None
        streaks = _streaks(runs)
        return self._ongoing_streak(streaks[-1], runs[-1]) or self._scattered_misses(streaks, runs[-1])

    def _ongoing_streak(self, streak: _Streak, latest: MissRun) -> Missing | None:
        """Return the last streak, if it is long enough and has not ended. `latest` is its last run."""
        if streak.length < STREAK or self._newest_not_missed > streak.last:
            return None
        is_confirmed = streak.last <= self._newest_confirmed_miss
        if not is_confirmed and self._newest_precommitted > streak.last:
            return None  # Only the requests suggested this streak, so a later signature ends it.
        # If we have not seen the block before the streak, that one may have been missed too.
        is_lower_bound = is_confirmed and self._newest_not_missed < streak.first - 1
        return Missing(streak.length, None, is_lower_bound, latest.cause, latest.detail, streak.since)

    def _scattered_misses(self, streaks: Iterable[_Streak], latest: MissRun) -> Missing | None:
        """Return the misses among the recent blocks, if there are enough of them in enough separate streaks."""
        # A precommit at one height shows that the block before it has been committed.
        last_block = max(self._newest_not_missed, self._newest_precommitted - 1, latest.last)
        start = last_block - RECENT_BLOCKS + 1
        recent = [streak for streak in streaks if streak.last >= start]
        count = sum(streak.last - max(streak.first, start) + 1 for streak in recent)
        if len(recent) < _SCATTERED_STREAKS or count < _SCATTERED_MISSES:
            return None
        return Missing(
            count, RECENT_BLOCKS, is_lower_bound=False, cause=latest.cause, detail=latest.detail, since=recent[0].since
        )


def _with_cause_of_previous(run: MissRun, previous: MissRun | None) -> MissRun:
    """Give a missed block the cause of the block just before it, if that was missed for a known reason."""
    if previous is None or previous.last != run.first - 1 or previous.is_unproven:
        return run
    return replace(run, cause=previous.cause, detail=previous.detail)


def _joined(runs: Iterable[MissRun]) -> list[MissRun]:
    """Sort runs by height, and join the adjacent ones that have the same cause."""
    joined: list[MissRun] = []
    for run in sorted(runs, key=lambda run: run.first):
        previous = joined[-1] if joined else None
        if previous is not None and previous.last + 1 == run.first and previous.cause == run.cause:
            joined[-1] = replace(previous, last=run.last, detail=run.detail or previous.detail)
        else:
            joined.append(run)
    return joined


def _streaks(runs: Iterable[MissRun]) -> list[_Streak]:
    streaks: list[_Streak] = []
    for run in runs:
        if streaks and streaks[-1].last + 1 == run.first:
            streaks[-1] = streaks[-1]._replace(last=run.last)
        else:
            streaks.append(_Streak(run.first, run.last, run.since))
    return streaks
