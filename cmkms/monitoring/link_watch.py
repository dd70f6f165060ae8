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
        now = self._recent.clock()
        served = [pulse for pulse in pulses if pulse.served_since is not None]
        is_unbroken = now - self._end <= REACH_LAG_SECONDS
        # A hung node leaves the replicas in its backlog, but so do a hung relay and a node that has a dead connection.
        is_relay_silent = self._silent is not None and self._silent.is_relay
        is_node_hung = is_waiting and not is_relay_silent and (is_unbroken or is_ignored)
        candidates = pulses if is_node_hung else served
        if candidates:
            liveliest = min(candidates, key=lambda pulse: pulse.silence)
            if liveliest.silence > _GAP_SECONDS:
                self._end = -inf
                self._silent = liveliest
            else:
                self._record_alive(now - liveliest.silence, served, is_unbroken=is_unbroken)
        self._record_silence(now)

    def _record_alive(self, until: float, served: Sequence[Pulse], *, is_unbroken: bool) -> None:
        """Extend the current period, or begin a new one after a gap or a reconnection."""
        connections = {pulse.served_since for pulse in served}  # That time identifies a connection.
        has_reconnected = bool(connections) and connections.isdisjoint(self._served)
        self._served = connections
        if has_reconnected or not is_unbroken:
            self._start = until
        self._end = until
        self._recent.record_reach(self._chain_id, Period(max(self._start, self._recent.pause.end), until))

    def _record_silence(self, now: float) -> None:
        """Blame the link for as long as a connection is silent and no replica reaches a node."""
        if self._silent is None:
            return
        if self._recent.unreached_seconds(self._chain_id) < REACH_LAG_SECONDS:
            self._silent = None
        elif now - self._recent.pause.end > _GAP_SECONDS:  # After a pause, the pings may still be unread.
            stall = Stall(Stage.NODE_LINK, f"nothing arrived from {self._silent.address}")
            self._recent.record_span(self._chain_id, stall, REACH_LAG_SECONDS)
