"""Election timeouts, the heartbeat interval and the leader lease duration, all derived from `default_ttl`.

The ordering is essential: tick < lease < minimum election timeout.
"""

from __future__ import annotations

from math import ceil
from typing import Final

from msgspec import Struct

_TICK: Final = 1 / 4
"""The heartbeat interval as a fraction of the lease. Two heartbeats can be late before the lease expires."""

_ELECTION_MIN: Final = 1.125
"""The minimum election timeout in leases. It outlasts any lease granted by a follower's last acknowledgment."""

_ELECTION_MAX: Final = 1.75
"""The maximum election timeout in leases. Followers rarely time out together, yet failover takes under a second."""

_STAGGER: Final = 3 / 40
"""The stagger step as a fraction of the lease: 30 ms at the default of 400 ms, or several round trips."""


_ROUND_TRIPS: Final = 10
"""How many round trips should fit in a lease, so that acknowledgments arrive in time and candidates rarely collide."""
_USUAL_TTL: Final = 0.4


def fitting_ttl(round_trip: float) -> str:
    """Return a suitable `default_ttl` setting for replicas with the given round-trip time in seconds."""
    ttl = _ROUND_TRIPS * round_trip
    return "400ms" if ttl <= _USUAL_TTL else f"{ceil(ttl)}s"


def too_short(ttl: float, round_trip: float) -> str:
    """Return the warning that `default_ttl` is too short for a round-trip time. Both arguments are in seconds."""
    return (
        f"default_ttl ({ttl:g} s) is too short for a round-trip time of {round_trip:.2g} s between replicas, so votes "
        f'may take two round trips; set default_ttl = "{fitting_ttl(round_trip)}" on all replicas and restart them '
        "together"
    )


class Timing(Struct, frozen=True):
    """Election timings in seconds. `stagger` separates the campaigns of members that detect a dead leader together."""

    lease: float
    election_min: float
    election_max: float
    tick: float
    stagger: float

    def __post_init__(self) -> None:
        if not 0 < self.tick < self.lease < self.election_min < self.election_max:
            raise ValueError("expected 0 < tick < lease < election_min < election_max")

    @classmethod
    def of(cls, default_ttl_seconds: float) -> Timing:
        """Return the timings for a lease of the given duration."""
        ttl = default_ttl_seconds
        return cls(
            lease=ttl,
            election_min=ttl * _ELECTION_MIN,
            election_max=ttl * _ELECTION_MAX,
            tick=ttl * _TICK,
            stagger=ttl * _STAGGER,
        )
