"""Detect HRS regressions for one key on one chain.

No new message may be signed below an HRS that has already been answered. This module only compares HRS values and
times; it does not verify signatures. Its result does not depend on the order in which exchanges are reported.

All copies of a message (same HRS, bytes and signature) count as one, dated by its *first* request: either the first
request that it answered or an earlier unanswered request for the same bytes. The message is a regression if a higher
HRS had been answered before then. A signature that was already issued may therefore be repeated at any time. A refused
request does not count as a first request.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from dataclasses import dataclass, field
from math import inf

from judge.replies import IssuedSignature
from judge.values import HRS

__all__ = ["Change", "Order"]


@dataclass(frozen=True, slots=True)
class _Mark:
    """The highest HRS answered up to a point in time."""

    answered_at: float
    highest: HRS


@dataclass(frozen=True, slots=True)
class Change:
    """The effect of one more exchange on the set of regressions.

    Attributes:
        condemned: Newly detected regressions, each with the higher HRS that preceded it.
        excused: Messages that are no longer considered regressions.
    """

    condemned: dict[IssuedSignature, HRS] = field(default_factory=dict)
    excused: tuple[IssuedSignature, ...] = ()


class Order:
    """Tracks exchanges on a single clock and reports how each one changes the set of regressions."""

    def __init__(self) -> None:
        self._marks: list[_Mark] = []
        self._asked_at: dict[IssuedSignature, float] = {}
        self._unanswered: dict[tuple[HRS, bytes], float] = {}
        self._condemned: set[IssuedSignature] = set()
        self._latest_asked = -inf

    @property
    def highest(self) -> HRS | None:
        """The highest HRS answered so far."""
        return self._marks[-1].highest if self._marks else None

    def highest_at(self, moment: float) -> HRS | None:
        """Return the highest HRS answered before `moment`."""
        before = bisect_left(self._marks, moment, key=lambda mark: mark.answered_at)
        return self._marks[before - 1].highest if before else None

    def first_above(self, moment: float) -> float | None:
        """Return the first time at or after `moment` that a new highest HRS was answered, or None."""
        return next((mark.answered_at for mark in self._marks if mark.answered_at >= moment), None)

    def unanswered(self, hrs: HRS, sign_bytes: bytes, asked_at: float) -> Change:
        """Record a request for which no reply was seen."""
        key = (hrs, sign_bytes)
        if asked_at >= self._unanswered.get(key, inf):
            return Change()
        self._unanswered[key] = asked_at
        return self._review([message for message in self._condemned if (message.hrs, message.sign_bytes) == key])

    def released(self, message: IssuedSignature, asked_at: float, answered_at: float) -> Change:
        """Record a request that was answered with `message`."""
        changed: list[IssuedSignature] = []
        if asked_at < self._asked_at.get(message, inf):
            self._asked_at[message] = asked_at
            changed.append(message)
        self._mark(_Mark(answered_at, message.hrs))
        if answered_at < self._latest_asked:
            changed += [other for other in self._asked_at if other != message and other.hrs < message.hrs]
        self._latest_asked = max(self._latest_asked, asked_at)
        return self._review(changed)

    def _mark(self, mark: _Mark) -> None:
        """Insert a mark unless an earlier mark already covers it, and drop the later marks that it covers."""
        at = bisect_right(self._marks, mark.answered_at, key=lambda known: known.answered_at)
        if at and self._marks[at - 1].highest >= mark.highest:
            return
        if at and self._marks[at - 1].answered_at == mark.answered_at:
            at -= 1
        end = at
        while end < len(self._marks) and self._marks[end].highest <= mark.highest:
            end += 1
        self._marks[at:end] = [mark]

    def _review(self, messages: list[IssuedSignature]) -> Change:
        condemned: dict[IssuedSignature, HRS] = {}
        excused: list[IssuedSignature] = []
        for message in messages:
            began = min(self._asked_at[message], self._unanswered.get((message.hrs, message.sign_bytes), inf))
            highest = self.highest_at(began)
            went_back = highest is not None and highest > message.hrs
            if highest is not None and went_back and message not in self._condemned:
                self._condemned.add(message)
                condemned[message] = highest
            elif not went_back and message in self._condemned:
                self._condemned.discard(message)
                excused.append(message)
        return Change(condemned, tuple(excused))
