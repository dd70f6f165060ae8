"""The `GuardHost` implementation for commands that work on a stopped replica's files."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from cmkms.core.guard.roster import Roster
from cmkms.core.guard.status import ObservedGuard
from cmkms.core.guard.verdict import Verdict
from cmkms.core.guard.watermark_reset import WatermarkReset


class OfflineHost:
    """The host of a guard that a command opened while the replica is stopped. It has no peers and no nodes."""

    peer_guards: Mapping[str, ObservedGuard] = {}
    roster: Roster | None = None
    reset: WatermarkReset | None = None
    last_issued: bytes | None = None
    node_names: Sequence[str] = ()

    def ask_nodes(self, height: int, /) -> None:
        """Do nothing; there are no nodes to query."""

    def status_changed(self) -> None:
        """Do nothing; the peers receive the status when the replica starts."""

    def decided(self, verdict: Verdict, /) -> None:
        """Do nothing; commands request no votes."""

    def synced(self, seconds: float, /) -> None:
        """Do nothing; commands do not record metrics."""

    def disabled(self, reason: str, /, *, disk_failed: bool) -> None:
        """Do nothing; the command fails with the write error."""


OFFLINE: Final = OfflineHost()
