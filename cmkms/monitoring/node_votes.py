"""Judge each of a validator's several nodes by one measure: how long the others have been voting without it.

A connection says little, because a node in a crash loop keeps reconnecting, and one that rejects every block never
disconnects. A node takes part in a round if it obtains a signature there, and no other node has asked for a better
vote. Only votes count, and not the time that passes between them, so a halted chain is no node's fault.
"""

from __future__ import annotations

from collections.abc import Collection
from enum import Enum, auto
from itertools import groupby
from typing import Final, NamedTuple

from msgspec import Struct, field

from cmkms.common.reports import EMPTY_EXTENSION, FULL_EXTENSION, SignEvent

_WINDOW_SECONDS: Final = 120.0
"""How long a round is remembered, so that a crash loop adds up even if the node votes between its crashes."""
_MIN_ROUNDS: Final = 10
"""The rounds to remember however old they are, for a chain with long blocks."""
_MAX_ROUNDS: Final = 1000
"""Upper bound on the rounds of one chain, because a peer can report any height."""
_REPORTED_SECONDS: Final = 1.5
"""How long it takes until the peers have reported their requests in a round."""
_OUTDONE_ROUNDS: Final = 2
"""Consecutive weaker votes from which a node no longer counts as voting. Any node can miss one proposal."""


class Weakness(Enum):
    """How one node's request can fall short of another's."""

    NIL_PREVOTE = auto()
    NIL_PRECOMMIT = auto()
    EMPTY_EXTENSION = auto()


class Absence(NamedTuple):
    """How the other nodes have recently voted without one node.

    Attributes:
        seconds: For how long they have done so. The longest absence that has ended is left out, as maintenance.
        weakness: How the node's requests have fallen short in the latest rounds, if they have.
    """

    seconds: float = 0.0
    weakness: Weakness | None = None


class _Round(Struct):
    """The requests in one round. `listed` holds the nodes that the validator had at the time."""

    listed: Collection[str]
    began_at: float
    signed_for: set[str] = field(default_factory=set)
    weak_requests: set[tuple[str, Weakness]] = field(default_factory=set)
    avoided: set[Weakness] = field(default_factory=set)
    """The weaknesses that some node's request did not have."""

    def compare(self, node: str, weakness: Weakness, *, is_weak: bool) -> None:
        if is_weak:
            self.weak_requests.add((node, weakness))
        else:
            self.avoided.add(weakness)

    def weakness_of(self, node: str) -> Weakness | None:
        """Return how a node's request fell short of another node's, if it did."""
        return next((each for each in Weakness if each in self.avoided and (node, each) in self.weak_requests), None)

    def lacks(self, node: str) -> bool:
        return node not in self.signed_for or self.weakness_of(node) is not None

    def tells_about(self, node: str) -> bool:
        """Return True if the round shows whether a node works. Even a broken one can join the others in voting nil."""
        has_joined_nil_vote = node in self.signed_for and not self.avoided
        return bool(self.signed_for) and node in self.listed and not has_joined_nil_vote


class NodeVotes:
    """The recent rounds of one chain, in which every replica's requests count. Times are monotonic."""

    def __init__(self) -> None:
        self._rounds: dict[tuple[int, int], _Round] = {}

    def add(self, event: SignEvent, listed: Collection[str], when: float) -> None:
        """Record a request. `listed` has the addresses of the validator's nodes."""
        if event.kind == "proposal" or event.who not in listed:
            return
        round_ = self._rounds.get((event.height, event.round))
        if round_ is None:
            self._drop_old_rounds(when)
            round_ = self._rounds[event.height, event.round] = _Round(listed, when)
        if event.is_signed:
            round_.signed_for.add(event.who)
        nil_vote = Weakness.NIL_PREVOTE if event.kind == "prevote" else Weakness.NIL_PRECOMMIT
        round_.compare(event.who, nil_vote, is_weak=not event.block_hash)
        if event.reason in {EMPTY_EXTENSION, FULL_EXTENSION}:
            round_.compare(event.who, Weakness.EMPTY_EXTENSION, is_weak=event.reason == EMPTY_EXTENSION)

    def _drop_old_rounds(self, now: float) -> None:
        while len(self._rounds) >= _MIN_ROUNDS:
            key, oldest = next(iter(self._rounds.items()))
            if len(self._rounds) < _MAX_ROUNDS and now - oldest.began_at <= _WINDOW_SECONDS:
                return
            del self._rounds[key]

    def absence_of(self, node: str, now: float, *, has_current_vote: bool) -> Absence:
        """Measure a node's absence. `has_current_vote` tells of a signature that may be too new to be judged here."""
        reported = (each for each in self._rounds.values() if each.began_at <= now - _REPORTED_SECONDS)
        rounds = sorted((each for each in reported if each.tells_about(node)), key=lambda each: each.began_at)
        if not rounds:
            return Absence()
        weaknesses = [each.weakness_of(node) for each in rounds[-_OUTDONE_ROUNDS:]]
        is_outdone = len(weaknesses) == _OUTDONE_ROUNDS and all(weaknesses)
        is_back = not rounds[-1].lacks(node) or (has_current_vote and not is_outdone)

        # Measure each absence from its first round to its last, so that one missed round counts for nothing.
        runs = [[*run] for is_absent, run in groupby(rounds, key=lambda each: each.lacks(node)) if is_absent]
        absences = [run[-1].began_at - run[0].began_at for run in runs]
        ended = absences if is_back else absences[:-1]
        seconds = sum(absences) - max(ended, default=0.0)
        return Absence(seconds, weaknesses[-1] if is_outdone else None)
