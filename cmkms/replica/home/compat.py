"""Use what an earlier release has left on a host."""

from __future__ import annotations

import time
from contextlib import suppress

from cmkms.config.home import Home
from cmkms.core.errors import OperatorError
from cmkms.core.guard.liveness_marker import LivenessMarker
from cmkms.monitoring.history import read_history
from cmkms.monitoring.times import unix
from cmkms.replica.home.guard_opening import SYSTEM_CLOCKS


def open_marker(home: Home, member_id: str, file_id: bytes) -> LivenessMarker:
    """Open a liveness marker. If an earlier release left one without a time, date it by that release's last stop."""
    marker = LivenessMarker(file_id)
    if marker.found is not None and marker.found.at is None and (stopped := _stopped_at(home, member_id)):
        # Convert the Unix time of the stop to the monotonic clock.
        marker.found = marker.found._replace(at=SYSTEM_CLOCKS.monotonic() - (time.time() - stopped))
    return marker


def _stopped_at(home: Home, member_id: str) -> float | None:
    """Return the Unix time of the replica's last graceful stop, or None if it has none on record."""
    texts = {f"{member_id} stopped", f"{member_id} has stopped"}
    with suppress(OperatorError, OSError):
        stops = [entry.time for entry in read_history(home.history_file) if entry.text in texts]
        return unix(stops[-1]) if stops else None
    return None
