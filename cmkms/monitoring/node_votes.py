"""Judge each of a validator's several nodes by one measure: how long the others have been voting without it.

A connection says little, because a node in a crash loop keeps reconnecting, and one that rejects every block never
disconnects. A node takes part in a round if it obtains a signature there, and no other node has asked for a better
vote. Only votes count, and not the time that passes between them, so a halted chain is no node's fault.
"""

from collections.abc import Collection, Container, Iterable
from enum import Enum, auto
from math import inf
from typing import Final, NamedTuple

from msgspec import Struct, field

from cmkms.common.reports import EMPTY_EXTENSION, FULL_EXTENSION, SignEvent, SignKind

_WINDOW_SECONDS: Final = 120.0
"""How long a round is remembered, so that a crash loop adds up even if the node votes between its crashes."""
_MIN_ROUNDS: Final = 10
"""The rounds to remember however old they are, for a chain with long blocks."""
_MAX_ROUNDS: Final = 1000
"""Upper bound on the rounds of one chain, because a peer can report any height."""
_REPORTED_SECONDS: Final = 1.5
"""How long it takes until the peers have reported their requests in a round."""
_HICCUP_SECONDS: Final = 1.5
"""An absence this short is normal on a fast chain, where a node pauses to prune or to compact its database."""
_PATTERN_ROUNDS: Final = 2
"""How many rounds make a pattern. Any node can miss one proposal, and a broken one can do well once."""


class Weakness(Enum):
    """How one node's request can fall short of another's."""

    NIL_PREVOTE = auto()
    NIL_PRECOMMIT = auto()
    EMPTY_EXTENSION = auto()


class Absence(NamedTuple):
    """How the other nodes have recently voted without one node."""

    seconds: float = 0.0
    """For how long they have done so. The longest absence that has ended is left out, as maintenance."""
    weakness: Weakness | None = None
    """How the node's requests have fallen short in the latest rounds, if they have."""
    dropouts: int = 0
    """How often it has returned after making no request for longer than a hiccup."""
    restarts: int = 0
    """How often it has restarted recently, as `node_restarts.py` counts it."""


class _Round(Struct):
    """The requests in one round. `listed` holds the nodes that the validator had at the time."""

    listed: Collection[str]
    began_at: float
    askers: set[str] = field(default_factory=set)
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

    def is_inconclusive(self, node: str, avoidable: Container[Weakness]) -> bool:
        """Return True if a node's weak request went unchallenged, perhaps only because another node voted nil."""
        is_weak = any(asker == node and weakness in avoidable for asker, weakness in self.weak_requests)
        is_beside_nil_vote = any(
            asker != node and weakness is not Weakness.EMPTY_EXTENSION for asker, weakness in self.weak_requests
        )
        return is_weak and is_beside_nil_vote and not self.lacks(node)


class NodeVotes:
    """The recent rounds of one chain, in which every replica's requests count. Times are monotonic."""

    def __init__(self) -> None:
        self._rounds: dict[tuple[int, int], _Round] = {}

    def add(self, event: SignEvent, listed: Collection[str], when: float) -> None:
        """Record a request. `listed` has the addresses of the validator's nodes."""
        if event.kind == SignKind.PROPOSAL or event.who not in listed:
            return
        round_ = self._rounds.get((event.height, event.round))
        if round_ is None:
            self._drop_old_rounds(when)
            round_ = self._rounds[event.height, event.round] = _Round(listed, when)
        round_.askers.add(event.who)
        if event.is_signed:
            round_.signed_for.add(event.who)
        nil_vote = Weakness.NIL_PREVOTE if event.kind == SignKind.PREVOTE else Weakness.NIL_PRECOMMIT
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
        rounds = [each for each in reported if each.signed_for and node in each.listed]
        rounds.sort(key=lambda each: each.began_at)
        avoidable = {*each.avoided for each in rounds}
        rounds = [each for each in rounds if not each.is_inconclusive(node, avoidable)]

        latest = rounds[-_PATTERN_ROUNDS - 1 :]
        weaknesses = [weakness for each in latest if (weakness := each.weakness_of(node))]
        weakness = weaknesses[-1] if len(weaknesses) >= _PATTERN_ROUNDS else None

        absences = _absences(node, rounds)
        is_still_absent = any(each.lacks(node) for each in rounds[-1:]) and not has_current_vote
        ended = absences[:-1] if weakness or is_still_absent else absences
        return Absence(sum(absences) - max(ended, default=0.0), weakness, _count_dropouts(node, rounds))


def _absences(node: str, rounds: Iterable[_Round]) -> list[float]:
    """Return the seconds from the first round to the last of each absence. One missed round thus counts for nothing."""
    absences: list[list[float]] = []
    rounds_present = _PATTERN_ROUNDS
    for round_ in rounds:
        if not round_.lacks(node):
            rounds_present += 1
            continue
        if rounds_present >= _PATTERN_ROUNDS:
            absences.append([])
        absences[-1].append(round_.began_at)
        rounds_present = 0
    return [times[-1] - times[0] for times in absences]


def _count_dropouts(node: str, rounds: Iterable[_Round]) -> int:
    dropouts = 0
    silent_since = inf
    for round_ in rounds:
        if node in round_.askers:
            dropouts += round_.began_at - silent_since > _HICCUP_SECONDS
            silent_since = inf
        elif round_.avoided:  # A round with only nil votes may be one that a broken node has entered on its own.
            silent_since = min(silent_since, round_.began_at)
    return dropouts
