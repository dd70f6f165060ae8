"""The status and logging of peer connections. Repeated events are rate limited, as we redial ten times a second."""

import time
from collections import defaultdict
from enum import StrEnum
from traceback import walk_tb
from typing import Final

from msgspec import Struct

from cmkms.monitoring.logs import Log
from cmkms.monitoring.repeat_filter import RepeatFilter


class LinkState(StrEnum):
    """The state of the connection to one member."""

    CONNECTED = "connected"
    ENDED = "ended"
    """The session ended."""
    LEFT = "left"
    """One side shut down gracefully."""
    UNREACHABLE = "unreachable"
    """The dial or the TLS handshake failed."""
    REFUSED = "refused"
    """The session was declined because the hellos disagree."""
    MISUNDERSTOOD = "misunderstood"
    """The peer sent an invalid message, which was ignored. The session continues."""
    TWIN = "twin"
    """Two running processes have this member's identity."""


class PeerLinkStatus(Struct, frozen=True):
    """The status of the connection to one peer."""

    id: str
    address: str
    connected: bool
    since: float
    """When the state last changed (Unix time)."""
    last_seen: float | None
    """Seconds since the last message, or None if there has been none."""
    detail: str
    """The reason the peer is not connected."""
    release: str
    rejects_us: bool = False
    """Whether the peer is running but rejects this replica."""
    round_trip: float | None = None


MAX_DETAIL_CHARS: Final = 500
"""Upper bound on a logged detail, which may quote text from the peer."""


class PeerJournal:
    """Logs connection events, suppressing repeats."""

    def __init__(self, log: Log) -> None:
        self._log = log
        self._repeats_by_member: defaultdict[str, RepeatFilter] = defaultdict(RepeatFilter)
        self._strangers = RepeatFilter()
        self._bugs = RepeatFilter()

    def connection(self, member: str, state: str, detail: str) -> None:
        """Log a connection event unless it repeats a recent one. On connecting, `detail` is the address."""
        if state == LinkState.CONNECTED:
            is_first_event = member not in self._repeats_by_member
            was_failure_logged = self._repeats_by_member[member].resolve()
            if is_first_event or was_failure_logged:
                self._log.info("peer connected", peer=member, addr=detail)
            return
        # Include the detail in the key, so that a refusal for a new reason is logged again.
        times = self._repeats_by_member[member].should_log((state, detail), time.monotonic())
        if not times:  # The repeat is suppressed, and counted toward the next line.
            return
        log_at_level = self._log.warning
        if state in {LinkState.REFUSED, LinkState.TWIN}:
            log_at_level = self._log.error
        elif state == LinkState.LEFT:
            log_at_level = self._log.info
        log_at_level(f"peer {state}", peer=member, times=times, detail=detail[:MAX_DETAIL_CHARS])

    def stranger(self, address: str, reason: str) -> None:
        if times := self._strangers.should_log(reason, time.monotonic()):
            self._log.warning(
                "rejected an unknown client on the peer port", addr=address, times=times, why=reason[:MAX_DETAIL_CHARS]
            )

    def bug(self, member: str, error: Exception) -> None:
        """Log that a message was dropped because of a bug. Rate limited, because every message may hit the same bug."""
        # A bug is identified by the type of its exception and the line that raised it.
        frame, line = list(walk_tb(error.__traceback__))[-1]
        bug_id = (type(error), frame.f_code.co_filename, line)
        times = self._bugs.should_log(bug_id, time.monotonic())
        if times:
            message = "dropped a message because of a bug in cmkms; please report it"
            self._log.error(message, peer=member, times=times, exc_info=error)
