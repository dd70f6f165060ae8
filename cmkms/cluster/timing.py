"""The leader lease, the election timeouts and the heartbeat interval.

`default_ttl` is the minimum lease. Each replica stretches its own timeouts to cover the delays that it has measured,
so replicas need not agree on them. The ordering is essential: tick < lease < minimum election timeout.
"""

from math import inf
from typing import Final

from msgspec import Struct

MAX_ROUND_TRIP_SECONDS: Final = 1.0
"""The longest supported round trip between replicas. The timeouts stretch no further."""

STANDARD_TTL_SECONDS: Final = 0.4
"""The default lease. A longer one does not slow the heartbeats down, because a follower's may be shorter."""

_ROUND_TRIPS: Final = 4
"""How many round trips fit in a lease. An acknowledgment takes one, and the rest absorb jitter and retransmissions."""

_WRITES: Final = 3
"""How many disk writes fit in a lease. A write blocks its replica, and the leader's may delay a follower's."""

_TICK: Final = 1 / 4
"""The heartbeat interval as a fraction of the lease. Two heartbeats can be late before the lease expires."""

_ELECTION_MIN: Final = 1.125
"""The minimum election timeout in leases. It outlasts any lease granted by a follower's last acknowledgment."""

_ELECTION_MAX: Final = 1.75
"""The maximum election timeout in leases. Followers rarely time out together, yet failover takes under a second."""

_STAGGER: Final = 3 / 40
"""The minimum stagger step as a fraction of `default_ttl`: 30 ms by default."""


class Timing(Struct, frozen=True):
    """Election timings in seconds."""

    lease: float
    election_min: float
    election_max: float
    tick: float
    stagger: float
    """Separates the campaigns of members that detect a dead leader together."""
    stretch: float
    """The lease that this replica's own delays call for."""

    def __post_init__(self) -> None:
        if not 0 < self.tick < self.lease < self.election_min < self.election_max:
            raise ValueError("expected 0 < tick < lease < election_min < election_max")

    @classmethod
    def of(cls, ttl: float, round_trip: float = 0.0, write: float = 0.0, limit: float = inf) -> Timing:
        """Return the timings for a minimum lease, a round-trip time to a majority, and the duration of a disk write.

        The lease is stretched beyond `ttl` if the network or the disk is slow. A follower passes the lease that its
        leader needs as `limit`, because waiting any longer than that would only delay a failover.
        """
        needed_for_delays = max(_ROUND_TRIPS * round_trip, _WRITES * write)
        longest_stretch = _ROUND_TRIPS * MAX_ROUND_TRIP_SECONDS
        stretch = min(needed_for_delays, longest_stretch)
        lease = max(ttl, min(stretch, limit))
        return cls(
            lease=lease,
            election_min=lease * _ELECTION_MIN,
            election_max=lease * _ELECTION_MAX,
            tick=min(ttl, STANDARD_TTL_SECONDS) * _TICK,
            stagger=max(ttl * _STAGGER, stretch / _ROUND_TRIPS),
            stretch=stretch,
        )
