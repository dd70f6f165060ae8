"""Detect HRS regressions for one key on one chain.

No new message may be signed below an HRS that has already been answered. This module only compares HRS values and
times; it does not verify signatures. Its result does not depend on the order in which exchanges are reported.

All copies of a message (same HRS, bytes and signature) count as one, dated by its *first* request: either the first
request that it answered or an earlier unanswered request for the same bytes. The message is a regression if a higher
HRS had been answered before then. A signature that was already issued may therefore be repeated at any time. A refused
request does not count as a first request.
"""

from bisect import bisect_left, bisect_right
from dataclasses import dataclass, field
from math import inf

from judge.replies import IssuedSignature
from judge.values import HRS

__all__ = ["RegressionChanges", "RegressionTracker"]


@dataclass(frozen=True, slots=True)
class _Mark:
    """The highest HRS answered up to a point in time."""

    answered_at: float
    highest: HRS


@dataclass(frozen=True, slots=True)
class RegressionChanges:
    """The effect of one more exchange on the set of regressions."""

    detected: dict[IssuedSignature, HRS] = field(default_factory=dict)
    """Newly detected regressions, each with the higher HRS that preceded it."""
    withdrawn: tuple[IssuedSignature, ...] = ()
    """Messages that are no longer considered regressions."""


class RegressionTracker:
    """Tracks exchanges on a single clock and reports how each one changes the set of regressions."""

    def __init__(self) -> None:
        self._marks: list[_Mark] = []
        self._asked_at: dict[IssuedSignature, float] = {}
        self._unanswered: dict[tuple[HRS, bytes], float] = {}
        self._regressions: set[IssuedSignature] = set()
        self._latest_asked_at = -inf

    @property
    def highest(self) -> HRS | None:
        """The highest HRS answered so far."""
        return self._marks[-1].highest if self._marks else None

    def highest_at(self, moment: float) -> HRS | None:
        """Return the highest HRS answered before `moment`."""
        earlier_marks = bisect_left(self._marks, moment, key=lambda mark: mark.answered_at)
        return self._marks[earlier_marks - 1].highest if earlier_marks else None

    def first_advance_since(self, moment: float) -> float | None:
        """Return the first time at or after `moment` that a new highest HRS was answered, or None."""
        return next((mark.answered_at for mark in self._marks if mark.answered_at >= moment), None)

    def record_unanswered(self, hrs: HRS, sign_bytes: bytes, asked_at: float) -> RegressionChanges:
        """Record a request for which no reply was seen."""
        key = (hrs, sign_bytes)
        if asked_at >= self._unanswered.get(key, inf):
            return RegressionChanges()
        self._unanswered[key] = asked_at
        return self._reevaluate([message for message in self._regressions if (message.hrs, message.sign_bytes) == key])

    def record_signed(self, message: IssuedSignature, asked_at: float, answered_at: float) -> RegressionChanges:
        """Record a request that was answered with `message`."""
        affected: list[IssuedSignature] = []
        if asked_at < self._asked_at.get(message, inf):
            self._asked_at[message] = asked_at
            affected.append(message)
        self._insert_mark(_Mark(answered_at, message.hrs))
        if answered_at < self._latest_asked_at:
            # This reply precedes a request that is already known, so lower messages may have become regressions.
            affected += [other for other in self._asked_at if other != message and other.hrs < message.hrs]
        self._latest_asked_at = max(self._latest_asked_at, asked_at)
        return self._reevaluate(affected)

    def _insert_mark(self, mark: _Mark) -> None:
        """Insert a mark unless an earlier mark already covers it, and drop the later marks that it covers."""
        start = bisect_right(self._marks, mark.answered_at, key=lambda known: known.answered_at)
        if start and self._marks[start - 1].highest >= mark.highest:
            return
        if start and self._marks[start - 1].answered_at == mark.answered_at:
            start -= 1
        end = start
        while end < len(self._marks) and self._marks[end].highest <= mark.highest:
            end += 1
        self._marks[start:end] = [mark]

    def _reevaluate(self, messages: list[IssuedSignature]) -> RegressionChanges:
        detected: dict[IssuedSignature, HRS] = {}
        withdrawn: list[IssuedSignature] = []
        for message in messages:
            higher = self._preceding_higher_hrs(message)
            if higher is not None and message not in self._regressions:
                self._regressions.add(message)
                detected[message] = higher
            elif higher is None and message in self._regressions:
                self._regressions.discard(message)
                withdrawn.append(message)
        return RegressionChanges(detected, tuple(withdrawn))

    def _preceding_higher_hrs(self, message: IssuedSignature) -> HRS | None:
        """Return the highest HRS answered before the message's first request, if it is above the message."""
        first_unanswered_at = self._unanswered.get((message.hrs, message.sign_bytes), inf)
        first_requested_at = min(self._asked_at[message], first_unanswered_at)
        highest = self.highest_at(first_requested_at)
        if highest is not None and highest > message.hrs:
            return highest
        return None
