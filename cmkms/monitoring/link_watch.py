"""Establish when a request from a node would have reached this replica. Only then can the node be blamed for a miss."""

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
    """The state of one connection to a node."""

    silence: float
    """The seconds since anything arrived on it."""
    address: str
    served_since: float | None
    """When the node began to use it, or None while it waits in the node's backlog."""
    is_relay: bool = False


class LinkWatch:
    """Follows one chain's connections, and records the periods in which one was alive, or else a stall."""

    def __init__(self, chain_id: ChainId, recent: RecentActivity) -> None:
        self._chain_id = chain_id
        self._recent = recent
        self._alive_since = -inf
        self._alive_until = -inf
        """The latest period throughout which a connection was alive."""
        self._served_connections: set[float | None] = set()
        self._silent_link: Pulse | None = None
        """The connection that fell silent, until any replica reaches a node again."""

    def tick(self, pulses: Sequence[Pulse], *, is_waiting: bool, is_ignored: bool) -> None:
        """Record whether a request from the node would reach this replica right now.

        `is_waiting` means that a node accepts connections but uses none. `is_ignored` means that it has done so for
        longer than a healthy node would.
        """
        now = self._recent.clock()
        served = [pulse for pulse in pulses if pulse.served_since is not None]
        is_unbroken = now - self._alive_until <= REACH_LAG_SECONDS
        # A connection in the backlog counts only if the node itself has hung. The replicas also end up there if the
        # relay has hung, or if the node has yet to notice that its previous connection is dead.
        is_relay_silent = self._silent_link is not None and self._silent_link.is_relay
        is_node_hung = is_waiting and not is_relay_silent and (is_unbroken or is_ignored)
        candidates = pulses if is_node_hung else served
        if candidates:
            liveliest = min(candidates, key=lambda pulse: pulse.silence)
            if liveliest.silence > _GAP_SECONDS:
                self._alive_until = -inf
                self._silent_link = liveliest
            else:
                self._record_alive(now - liveliest.silence, served, is_unbroken=is_unbroken)
        self._record_silence(now)

    def _record_alive(self, until: float, served: Sequence[Pulse], *, is_unbroken: bool) -> None:
        """Extend the current period, or begin a new one after a gap or a reconnection."""
        connections = {pulse.served_since for pulse in served}  # That time identifies a connection.
        has_reconnected = bool(connections) and connections.isdisjoint(self._served_connections)
        self._served_connections = connections
        if has_reconnected or not is_unbroken:
            self._alive_since = until
        self._alive_until = until
        self._recent.record_reach(self._chain_id, Period(max(self._alive_since, self._recent.pause.end), until))

    def _record_silence(self, now: float) -> None:
        """Blame the link for as long as a connection is silent and no replica reaches a node."""
        if self._silent_link is None:
            return
        if self._recent.unreached_seconds(self._chain_id) < REACH_LAG_SECONDS:
            self._silent_link = None
        elif now - self._recent.pause.end > _GAP_SECONDS:  # After a pause, the pings may still be unread.
            stall = Stall(Stage.NODE_LINK, f"nothing arrived from {self._silent_link.address}")
            self._recent.record_span(self._chain_id, stall, REACH_LAG_SECONDS)
