"""The interface between a guard and the process that opened it."""

from collections.abc import Mapping, Sequence
from typing import Protocol

from msgspec import Struct

from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.roster import Roster
from cmkms.core.guard.status import ObservedGuard
from cmkms.core.guard.trust import Trust
from cmkms.core.guard.trust_transitions import Event
from cmkms.core.votes.hrs import HRS


class Objection(Struct, frozen=True):
    """A filter's objection to a vote, which the guard refuses if `is_final` and holds otherwise."""

    rule: str
    is_final: bool


class Filters(Protocol):
    """Best-effort checks that can hold or refuse a vote. The guarantee does not depend on them.

    They receive only immutable values, and nothing that they return can admit a vote or count as evidence.
    """

    @property
    def skipped(self) -> int | None:
        """The height that was given up so that the next one can be signed, for the guard's status."""

    @property
    def height_to_confirm(self) -> int | None:
        """The height that an operator would have to confirm, for the guard's status."""

    def follow(self, event: Event, trust: Trust, /) -> None:
        """Take note of an event, and of the guard's trust after it."""

    def prepare(self, record: GuardRecord, asked: HRS, /) -> None:
        """Take note of a request at any HRS, before the guard does anything else with it."""

    def screen(self, record: GuardRecord, asked: HRS, /) -> Objection | None:
        """Return an objection to a vote above the watermark, or None to leave the decision to the proof rule."""


class GuardHost(Protocol):
    """The interface through which a guard reads its replica's state and reports events."""

    @property
    def peer_guards(self) -> Mapping[str, ObservedGuard]:
        """The guards of the connected peers, as reported by those peers."""

    @property
    def roster(self) -> Roster | None:
        """The current roster, which determines whose guards count."""

    @property
    def last_issued(self) -> bytes | None:
        """The sign-bytes of the key's last known signature."""

    @property
    def node_names(self) -> Sequence[str]:
        """The nodes that are queried over RPC. Their responses are passed to `GuardVerifier.observe`."""

    @property
    def signs_without_proof(self) -> bool:
        """Whether the operator has turned the proof rule off, because no stake is at risk."""

    @property
    def filters(self) -> Filters:
        """The checks that a vote must pass in addition to the proof rule."""

    def status_changed(self) -> None:
        """Send the guard's new status to the other replicas immediately."""

    def synced(self, seconds: float, /) -> None:
        """Record the duration of a durable write."""

    def disabled(self, reason: str, /, *, disk_failed: bool) -> None:
        """Report that the guard was permanently disabled. If `disk_failed`, no guard on that disk can be trusted."""
