"""Estimate the round-trip time to a node or relay. The privval protocol does not let a signer send a ping.

The kernel measures the path to the other end of the TCP connection, which is enough unless that is a proxy, a tunnel or
a relay. A delay beyond it shows in the requests. A node sends one at a time, so the pause between a response and the
next request is an upper bound. The link is blamed for that pause only on further evidence: votes are already old when
they arrive, or all pauses are equal although the node does different work in each.
"""

from collections import deque
from typing import Final

from cmkms.privval.messages import Request, SignVoteRequest

_NOISE_SECONDS: Final = 0.1
"""A smaller estimate from the requests may be only clock skew, or the node's own work."""
PAUSES: Final = 4
"""The number of requests that an estimate rests on, which covers a whole height."""
_EQUAL_RATIO: Final = 1.1
"""The factor by which two durations may differ and still count as equal."""
_HISTORY: Final = 256
_VALID_SECONDS: Final = 30.0
"""How long after the last request an estimate is still reported."""


class RequestTiming:
    """The timing of one connection's requests, excluding pings. Times are monotonic, from the Unix time `epoch`."""

    def __init__(self, epoch: float) -> None:
        self._epoch = epoch
        self._responded_at: float | None = None
        self._pauses = deque[float](maxlen=_HISTORY)
        """The time from each response to the next request, which includes one round trip."""
        self._vote_ages = deque[float](maxlen=_HISTORY)
        """How old each vote was on arrival, which includes the skew between the two clocks."""
        self._vote_types = deque[int | None](maxlen=PAUSES)
        self._greeting_delay = 0.0
        self._measured_at = 0.0

    def responded(self, now: float) -> None:
        self._responded_at = now

    def greeted(self, now: float) -> None:
        """Time a relay's first message. It is sent as soon as our handshake arrives, so it takes one round trip."""
        self._greeting_delay = now - (self._responded_at or now)
        self._measured_at = now

    def received(self, request: Request, now: float) -> None:
        """Record the pause before a request and, for a vote, how long ago the node created it."""
        vote = request.vote if isinstance(request, SignVoteRequest) else None
        if self._responded_at is not None:
            self._pauses.append(now - self._responded_at)
        if vote is not None and vote.timestamp.nanos:  # A timestamp in whole seconds is too coarse.
            unix_now = self._epoch + now
            self._vote_ages.append(unix_now - vote.timestamp.seconds - vote.timestamp.nanos / 1e9)
        self._vote_types.append(vote.type if vote else None)
        self._measured_at = now

    def round_trip(self, now: float) -> float:
        """Return the round-trip time that the recent requests show, or 0 if they show none."""
        if now - self._measured_at > _VALID_SECONDS:
            return 0.0
        seconds = self._estimate()
        return seconds if seconds >= _NOISE_SECONDS else 0.0

    def _estimate(self) -> float:
        """Estimate the round-trip time from the pauses between a response and the next request.

        Each pause is one round trip plus the node's own work, so the shortest one is an upper bound.
        """
        pauses = list(self._pauses)[-PAUSES:]
        if len(pauses) < PAUSES:  # There are too few to compare, so rely on a relay's greeting. Without one, this is 0.
            return min([self._greeting_delay, *pauses])
        shortest = min(pauses)
        vote_types = set(self._vote_types) - {None}
        # The node does different work before each type of vote, so equal pauses are due to the link.
        are_pauses_equal = max(pauses) <= _EQUAL_RATIO * shortest
        if len(vote_types) > 1 and are_pauses_equal:
            return shortest
        one_way = self._one_way_delay()
        if one_way > _EQUAL_RATIO * shortest:
            return 0.0  # One direction cannot take longer than the round trip, so a clock must have been adjusted.
        return min(2 * one_way, shortest)

    def _one_way_delay(self) -> float:
        """Estimate the delay from the node to this replica, from how old its votes are when they arrive.

        That age includes any offset between the two clocks. If even the lowest age is negative, or too high for the
        shortest pause, there is such an offset, and only the growth since that lowest age counts.
        """
        lowest_age = min(self._vote_ages, default=0.0)
        latest_age = min(list(self._vote_ages)[-2:], default=0.0)  # The lower of two ignores a single slow vote.
        clocks_agree = 0 <= 2 * lowest_age <= _EQUAL_RATIO * min(self._pauses)
        return latest_age if clocks_agree else latest_age - lowest_age
