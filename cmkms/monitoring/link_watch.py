"""Establish when a request from a node would have reached this replica. Only then can the node be blamed for a miss."""

from __future__ import annotations

from collections.abc import Sequence
from math import inf
from typing import Final, NamedTuple

from cmkms.common.reports import Stage, Stall
from cmkms.core.votes.names import ChainId
from cmkms.monitoring.recent_activity import RecentActivity
from cmkms.monitoring.timeline import REACH_LAG_SECONDS, Period

_GAP_SECONDS: Final = 1.5
"""The longest silence of a working connection, which carries a keepalive or a relay's ping every second."""


class Pulse(NamedTuple):
    """How long a connection has been silent, and since when the node has used it. That is None in its backlog."""

    silence: float
    address: str
    served_since: float | None
    is_relay: bool = False


class LinkWatch:
    """Follows one chain's connections, and records the periods in which one was alive, or else a stall."""

    def __init__(self, chain_id: ChainId, recent: RecentActivity) -> None:
        self._chain_id = chain_id
        self._recent = recent
        self._start = self._end = -inf
        self._served: set[float | None] = set()
        self._silent: Pulse | None = None
        """The connection that fell silent, until any replica reaches a node again."""

    def tick(self, pulses: Sequence[Pulse], *, is_waiting: bool, is_ignored: bool) -> None:
        """Sample the connections.

        `is_waiting` means that a node accepts connections but uses none, and `is_ignored` that this has lasted.
        """
        recent = self._recent
        now = self._recent.clock()
        served = [pulse for pulse in pulses if pulse.served_since is not None]
        is_unbroken = now - self._end <= REACH_LAG_SECONDS
        # A hung node leaves the replicas in its backlog, but so do a hung relay and a node that has a dead connection.
        is_hung = is_waiting and (is_unbroken or is_ignored) and not (self._silent and self._silent.is_relay)
        best = min(pulses if is_hung else served, key=lambda pulse: pulse.silence, default=None)
        if best is not None and best.silence > _GAP_SECONDS:
            self._end = -inf
            self._silent = best
        elif best is not None:
            self._end = now - best.silence
            before = self._served
            self._served = {one.served_since for one in served}
            if not is_unbroken or (served and before.isdisjoint(self._served)):
                self._start = self._end
            recent.record_reach(self._chain_id, Period(max(self._start, recent.pause.end), self._end))
        if self._silent is None or recent.unreached_seconds(self._chain_id) < REACH_LAG_SECONDS:
            self._silent = None
        elif now - recent.pause.end > _GAP_SECONDS:  # After a pause, the pings may still be unread.
            stall = Stall(Stage.NODE_LINK, f"nothing arrived from {self._silent.address}")
            recent.record_span(self._chain_id, stall, REACH_LAG_SECONDS)
