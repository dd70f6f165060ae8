"""The interface between a guard and the process that opened it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Protocol

from cmkms.core.guard.roster import Roster
from cmkms.core.guard.status import ObservedGuard
from cmkms.core.guard.verdict import Verdict
from cmkms.core.guard.watermark_reset import WatermarkReset


class GuardHost(Protocol):
    """The interface through which a guard reads its replica's state and reports events."""

    @property
    def peer_guards(self) -> Mapping[str, ObservedGuard]:
        """The guards of the connected peers, as reported by those peers."""

    @property
    def roster(self) -> Roster | None:
        """The current roster, which determines whose guards count."""

    @property
    def reset(self) -> WatermarkReset | None:
        """The most recent watermark reset, or None if the home has no record of one."""

    @property
    def last_issued(self) -> bytes | None:
        """The sign-bytes of the key's last known signature."""

    @property
    def node_names(self) -> Sequence[str]:
        """The nodes that are queried over RPC. Their responses are passed to `GuardVerifier.observe`."""

    def ask_nodes(self, height: int, /) -> None:
        """Query the nodes immediately for this key's signatures at `height`."""

    def status_changed(self) -> None:
        """Send the guard's new status to the other replicas immediately."""

    def decided(self, verdict: Verdict, /) -> None:
        """Report that an unverified guard has accepted or skipped a height."""

    def synced(self, seconds: float, /) -> None:
        """Record the duration of a durable write."""

    def disabled(self, reason: str, /, *, disk_failed: bool) -> None:
        """Report that the guard was permanently disabled. If `disk_failed`, no guard on that disk can be trusted."""
