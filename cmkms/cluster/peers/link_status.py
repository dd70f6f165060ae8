"""Logs the state of the connections to the other replicas. Repeated events are logged rarely: dials repeat ten times a
second.
"""

from __future__ import annotations

import time
from collections import defaultdict
from enum import StrEnum
from traceback import walk_tb
from typing import Final

from msgspec import Struct

from cmkms.monitoring.logs import Log
from cmkms.monitoring.rate_limit import RepeatFilter


class LinkState(StrEnum):
    """The state of the connection to one member."""

    CONNECTED = "connected"
    ENDED = "ended"
    """The session ended."""
    LEFT = "left"
    """One side stopped cleanly."""
    UNREACHABLE = "unreachable"
    """The dial failed, or the TLS handshake did."""
    REFUSED = "refused"
    """The hellos do not agree."""
    MISUNDERSTOOD = "misunderstood"
    """It sent an invalid message, which was ignored. The session continues."""
    TWIN = "twin"
    """Two running processes have this member's identity."""


class PeerLinkStatus(Struct, frozen=True):
    """The connection to one other member.

    `since`: Unix seconds of the last change. `last_seen`: seconds since the last message, None if there was none.
    `detail`: why there is no connection. `turns_away`: the member is running and refuses this replica.
    """

    id: str
    address: str
    connected: bool
    since: float
    last_seen: float | None
    detail: str
    release: str
    turns_away: bool = False


MAX_DETAIL_CHARS: Final = 500
"""A detail may quote the other side."""


class PeerJournal:
    """Logs what happens to the connections."""

    def __init__(self, log: Log) -> None:
        self._log = log
        self._links: defaultdict[str, RepeatFilter] = defaultdict(RepeatFilter)
        self._strangers = RepeatFilter()
        self._bugs = RepeatFilter()

    def connection(self, member: str, state: str, detail: str) -> None:
        if state == LinkState.CONNECTED:
            if member not in self._links or self._links[member].resolve():
                self._log.info("peer connected", peer=member, addr=detail)
            self._links[member].resolve()
            return
        # The text counts too: a peer that refuses for a new reason is logged again.
        times = self._links[member].should_log((state, detail), time.monotonic())
        if not times:
            return
        write = self._log.warning
        if state in {LinkState.REFUSED, LinkState.TWIN}:
            write = self._log.error
        elif state == LinkState.LEFT:
            write = self._log.info
        write(f"peer {state}", peer=member, times=times, detail=detail[:MAX_DETAIL_CHARS])

    def stranger(self, address: str, why: str) -> None:
        if times := self._strangers.should_log(why, time.monotonic()):
            self._log.warning("a stranger at the peer address", addr=address, times=times, why=why[:MAX_DETAIL_CHARS])

    def bug(self, member: str, error: Exception) -> None:
        """Log that a bug dropped a message. Each message may meet the same bug."""
        *_, (frame, line) = walk_tb(error.__traceback__)
        times = self._bugs.should_log((type(error), frame.f_code.co_filename, line), time.monotonic())
        if times:
            what = "a message is dropped because of a bug in cmkms; please report it"
            self._log.error(what, peer=member, times=times, exc_info=error)
