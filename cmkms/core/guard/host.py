"""The interface between a guard and the process that has opened it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, Protocol

from cmkms.core.guard.roster import Roster
from cmkms.core.guard.status import ObservedGuard


class GuardHost(Protocol):
    """What a guard reads from its replica, and what it reports to it."""

    @property
    def peer_guards(self) -> Mapping[str, ObservedGuard]:
        """The guards of the connected replicas, as they report them."""

    @property
    def roster(self) -> Roster | None:
        """The members whose guards count."""

    @property
    def released(self) -> bytes | None:
        """The sign-bytes of the key's last known signature."""

    @property
    def node_names(self) -> Sequence[str]:
        """The nodes whose RPC is asked. Their answers go to `Doubts.observe`."""

    def ask_nodes(self, height: int, /) -> None:
        """Ask those nodes now what this key has signed at a height."""

    def status_changed(self) -> None:
        """The other replicas need the guard's new status at once."""

    def synced(self, seconds: float, /) -> None:
        """A durable write took this long."""

    def disabled(self, reason: str, /, *, disk_failed: bool) -> None:
        """The guard has stopped permanently. No guard on a failed disk can be trusted."""


class Offline:
    """The host of a guard that a command has opened while its replica is stopped. It has no peers and no nodes."""

    peer_guards: Mapping[str, ObservedGuard] = {}
    roster: Roster | None = None
    released: bytes | None = None
    node_names: Sequence[str] = ()

    def ask_nodes(self, height: int, /) -> None:
        """There are none."""

    def status_changed(self) -> None:
        """The peers learn it when the replica starts."""

    def synced(self, seconds: float, /) -> None:
        """Commands keep no metrics."""

    def disabled(self, reason: str, /, *, disk_failed: bool) -> None:
        """The command fails with the error of the write."""


OFFLINE: Final = Offline()
