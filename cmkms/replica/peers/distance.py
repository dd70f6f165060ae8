"""Find out whether this replica is far from a majority whose members are near each other, and so should not lead.

Its own round trips cannot tell it that, because they look the same when all replicas are far apart, and no other leader
would then do better. Its peers can see the difference, so they report it. This module performs no I/O.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from cmkms.cluster.peer_state import OtherReplicas
from cmkms.cluster.peers.messages import Distant
from cmkms.core.guard.roster_id import majority
from cmkms.replica.ports import Send

_RATIO: Final = 4
"""How many times as far as the nearest majority a distant peer is, at least."""
_REPORT_SECONDS: Final = 1.5
"""The wait before each report. Links are measured up to a second apart, so if all slow down, one seems to be first."""
_VALID_SECONDS: Final = 10.0
"""How long a report counts, so that leadership does not return during a lull."""


class Distance:
    """Reports to distant peers, and counts their reports about this replica."""

    def __init__(self, others: OtherReplicas, send: Send, ttl: float) -> None:
        """Initialize the tracker. A peer whose round trip fits in `ttl`, the minimum lease, is never distant."""
        self._others = others
        self._send = send
        self._ttl = ttl
        self._due: dict[str, float] = {}
        """When each distant peer gets its next report."""
        self.round_trip = 0.0
        """The round-trip time to the nearest majority in seconds, or 0 if it is unknown."""

    def update(self, echoes: Mapping[str, float]) -> None:
        """Take the latest round-trip time to each peer, and send the reports that are due."""
        self.round_trip = self._others.majority_round_trip(echoes)
        now, limit = self._others.clock(), max(self._ttl, _RATIO * self.round_trip)
        distant = [member for member, seconds in echoes.items() if self.round_trip and seconds >= limit]
        self._due = {member: self._due.get(member, now + _REPORT_SECONDS) for member in distant}
        for member in distant:
            if now >= self._due[member]:
                self._due[member] = now + _REPORT_SECONDS
                self._send(member, Distant())

    @property
    def is_distant(self) -> bool:
        """Whether a majority of the voters have recently reported this replica as distant."""
        since = self._others.clock() - _VALID_SECONDS
        reports = sum(other.found_us_distant > since for other in self._others.voters)
        return reports >= majority(len(self._others.leadership.members))
