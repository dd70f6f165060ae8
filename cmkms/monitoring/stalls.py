"""Remember when and why a chain's votes could not be signed, so that a missed block can be explained afterward.

A node waits for its signer before it does anything else. One stalled vote therefore also costs every block that the
chain commits in the meantime, although the node never requests those votes.
"""

from __future__ import annotations

from collections import deque
from typing import Final, NamedTuple

from cmkms.common.reports import MissCause

STALL_SECONDS: Final = 0.25
"""The delay from which a request or a disk write counts as stalled. A signature normally takes a few milliseconds."""

_CONTINUES_SECONDS: Final = 1.5
"""The longest gap between two sightings of one stall. Replicas report their stalls once a second."""
_LONG_SECONDS: Final = 2.0
_CATCH_UP_SECONDS: Final = 2.0
"""How long a node still misses blocks after a long stall, while it catches up with the chain."""
_MAX_STALLS: Final = 64

_PRECEDENCE: Final = (
    MissCause.DISK,
    MissCause.VERIFICATION,
    MissCause.KEY_STORE,
    MissCause.CONFLICT,
    MissCause.NO_QUORUM,
    MissCause.NO_NODE,
    MissCause.UNKNOWN,
)
"""Root causes first. Each of them can look like those after it, to a replica that sees less."""
_DISK_SYMPTOMS: Final = frozenset({MissCause.NO_QUORUM, MissCause.UNKNOWN})
"""A replica that waits for its disk responds to nothing, so it cannot report the cause until afterward."""


class Finding(NamedTuple):
    """A cause, with the human-readable specifics, such as the replicas or the sentry concerned."""

    cause: MissCause
    detail: str = ""


class _Stall(NamedTuple):
    finding: Finding
    start: float
    end: float
    is_local: bool
    """Whether the detail comes from this replica. That is preferred, because a peer's text is shown as a quotation."""

    @property
    def felt_until(self) -> float:
        return self.end + (_CATCH_UP_SECONDS if self.end - self.start >= _LONG_SECONDS else 0.0)


class Stalls:
    """The recent periods in which something was stalled, as seen by any replica. All times are Unix times."""

    def __init__(self) -> None:
        self._stalls: deque[_Stall] = deque(maxlen=_MAX_STALLS)
        """Ordered by when each was last recorded."""

    def record(self, finding: Finding, start: float, end: float, *, is_local: bool = True) -> None:
        """Record a stall, or extend the one that it continues."""
        for stall in reversed(self._stalls):
            if stall.finding.cause is finding.cause and stall.start <= end and start <= stall.end + _CONTINUES_SECONDS:
                self._stalls.remove(stall)
                if not finding.detail or (stall.is_local and stall.finding.detail and not is_local):
                    finding, is_local = stall.finding, stall.is_local
                start, end = min(start, stall.start), max(end, stall.end)
                break
        self._stalls.append(_Stall(finding, start, end, is_local))

    def seconds_between(self, start: float, end: float) -> float:
        """Return for how much of a period at least one stall was felt."""
        total, reached = 0.0, start
        for stall in sorted(self._between(start, end), key=lambda stall: stall.start):
            until = max(reached, min(stall.felt_until, end))
            total += max(0.0, until - max(stall.start, reached))
            reached = until
        return total

    def blame(self, start: float, end: float, slow_writes: Stalls | None = None) -> Finding | None:
        """Return the root cause of the stalls in a period, or None if there were none.

        One slow disk need not delay any vote, so `slow_writes` count only if a vote stalled for no better reason.
        """

        def rank(stall: _Stall) -> tuple[bool, bool, int]:
            # A stall that is already over is to blame only if no other with a known cause has begun.
            cause = stall.finding.cause
            return cause is MissCause.UNKNOWN, stall.end < start, _PRECEDENCE.index(cause)

        found = [stall for stall in self._between(start, end) if stall.finding.cause in _PRECEDENCE]
        finding = min(found, key=rank).finding if found else None
        if finding is not None and finding.cause in _DISK_SYMPTOMS and slow_writes is not None:
            return slow_writes.blame(start, end) or finding
        return finding

    def current(self, now: float, slow_writes: Stalls) -> Finding | None:
        """Return the root cause of the stalls that are still going on, if any."""
        start = now - _CONTINUES_SECONDS
        return self.blame(start, now, slow_writes) if any(stall.end >= start for stall in self._stalls) else None

    def _between(self, start: float, end: float) -> list[_Stall]:
        return [stall for stall in self._stalls if stall.start <= end and stall.felt_until >= start]
