"""The latency and the failures of recent guard writes on every replica."""

from collections.abc import Callable, Mapping
from math import inf
from statistics import median
from typing import Final

from cmkms.common.durations import Durations
from cmkms.monitoring.timeline import STALL_SECONDS

SLOW_SYNC_SECONDS: Final = 0.05
"""Write latency threshold for a slow disk, twice that of a busy host. Every signature waits for a write."""
_MIN_SYNCS: Final = 5
"""Minimum number of samples. Fewer could all be outliers, for example at startup."""
_BLOCKED_SECONDS: Final = 1.0
"""A single write that takes this long makes the peers disconnect."""
_SLOW_DISK_SECONDS: Final = 15.0
"""How long a disk counts as slow after the last evidence. A replica that has lost its peers has nothing to write."""


class RecentWrites:
    """Tracks the local disk by measurement, and the peers' disks by their reports."""

    def __init__(self, me: str, clock: Callable[[], float]) -> None:
        self._me = me
        self._clock = clock
        self.local: Final = Durations()
        self.failed_disks: Final[set[str]] = set()
        """The replicas on which a guard's write has failed."""
        self.blocked_until = -inf
        """When a local write last stalled the event loop."""
        self._stalls: dict[str, tuple[float, float]] = {}
        """The latency of each replica's disk when it last stalled the replica, and when that became known."""
        self._peer_sync_seconds: dict[str, float] = {}

    def record_local(self, seconds: float) -> None:
        self.local.record(seconds)
        if seconds >= STALL_SECONDS:
            self.blocked_until = self._clock()
            is_consistently_slow = self.local.low >= STALL_SECONDS
            if seconds >= _BLOCKED_SECONDS or is_consistently_slow:
                self.record_stall(self._me, seconds)

    def record_stall(self, member: str, seconds: float) -> None:
        self._stalls[member] = seconds, self._clock()

    def record_median(self, peer: str, seconds: float) -> None:
        self._peer_sync_seconds[peer] = seconds

    @property
    def has_local_disk_failed(self) -> bool:
        return self._me in self.failed_disks

    def stall_seconds(self, member: str) -> float:
        """Return a replica's write latency if its disk has recently stalled it, or else 0."""
        seconds, when = self._stalls.get(member, (0.0, 0.0))
        return seconds if self._clock() - when <= _SLOW_DISK_SECONDS else 0.0

    @property
    def sync_seconds(self) -> Mapping[str, float]:
        """Each replica's median guard write latency in seconds, or 0 if unknown."""
        return self._peer_sync_seconds | {self._me: median(self.local) if len(self.local) >= _MIN_SYNCS else 0.0}
