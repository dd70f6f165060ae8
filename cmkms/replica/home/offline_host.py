"""The `GuardHost` implementation for commands that work on a stopped replica's files."""

from collections.abc import Mapping, Sequence
from typing import Final

from cmkms.core.guard.host import Filters
from cmkms.core.guard.liveness_marker import LivenessMarker
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.roster import Roster
from cmkms.core.guard.status import ObservedGuard
from cmkms.core.guard.trust import Trust
from cmkms.core.guard.trust_transitions import Event
from cmkms.core.votes.hrs import HRS


class NoFilters:
    """The `Filters` of a guard that is never asked for a vote."""

    skipped: int | None = None
    height_to_confirm: int | None = None

    def follow(self, event: Event, trust: Trust, /) -> None:
        """Do nothing; there is no state to update."""

    def prepare(self, record: GuardRecord, asked: HRS, /) -> None:
        """Do nothing; there are no nodes to query."""

    def screen(self, record: GuardRecord, asked: HRS, /) -> None:
        """Leave every vote to the proof rule."""


class OfflineMarker(LivenessMarker):
    """A liveness marker that follows a command's changes, but still expires a minute after the replica has stopped."""

    def write(self, record: GuardRecord, now: float) -> None:  # noqa: ARG002 - a command must not renew the marker
        if self.found is not None:
            super().write(record, self.found.at)


class OfflineHost:
    """The host of a guard that a command opened while the replica is stopped. It has no peers and no nodes."""

    peer_guards: Mapping[str, ObservedGuard] = {}
    roster: Roster | None = None
    last_issued: bytes | None = None
    node_names: Sequence[str] = ()
    signs_without_proof = False
    filters: Filters = NoFilters()

    def status_changed(self) -> None:
        """Do nothing; the peers receive the status when the replica starts."""

    def synced(self, seconds: float, /) -> None:
        """Do nothing; commands do not record metrics."""

    def disabled(self, reason: str, /, *, disk_failed: bool) -> None:
        """Do nothing; the command fails with the write error."""


OFFLINE: Final = OfflineHost()
