"""Keep the replicas' reports of their memberships, and the results of applying `membership_rule.py` to them."""

from collections.abc import Collection, Iterator
from typing import Final, NamedTuple

from msgspec import Struct

from cmkms.nodes.relay.membership_rule import is_unchecked, newer_number
from cmkms.privval.member_report import identity_of
from cmkms.privval.memberships import KeyMembership

GATHER_SECONDS: Final = 1.5
"""How long an unchecked replica waits for the others to connect. A running replica redials within a second."""


class Outdated(NamedTuple):
    """A replica's membership, and the number of the one that a majority has reached."""

    replica: bytes
    own: KeyMembership
    newer: int


class SavedReports(Struct, frozen=True):
    """What a relay passes to its successor. An older release identifies the replicas by their public keys."""

    reports: dict[bytes, tuple[KeyMembership, ...]] = {}
    is_complete: bool = False


class MembershipReports:
    """The memberships of the listed replicas, by identity."""

    def __init__(self, listed: Collection[bytes]) -> None:
        self._listed = set(listed)
        self._awaited = set(listed)
        """The replicas that have not reported since the node connected, until the relay stops waiting for them."""
        self._reports: dict[bytes, tuple[KeyMembership, ...]] = {}
        self._suspected: set[Outdated] = set()
        self.barred: set[tuple[bytes, str, bytes]] = set()
        """The replica, chain ID and key address for which no signature may be requested or used."""
        self.confirmed: set[Outdated] = set()
        """The outdated memberships that have lasted from one call of `confirm` to the next."""

    @property
    def is_waiting(self) -> bool:
        """Whether a replica may still be about to follow the node in connecting."""
        return bool(self._awaited)

    def record(self, replica: bytes, report: tuple[KeyMembership, ...]) -> None:
        is_unchanged = replica not in self._awaited and self._reports.get(replica) == report
        if replica in self._listed and not is_unchanged:
            self._awaited.discard(replica)
            self._reports[replica] = report
            self._apply_rule()

    def use_replicas(self, listed: Collection[bytes]) -> None:
        """Switch to another list, and forget the replicas that are not in it."""
        self._listed = set(listed)
        self._awaited &= self._listed
        self._reports = {replica: report for replica, report in self._reports.items() if replica in listed}
        self._apply_rule()

    def await_all(self) -> None:
        """Wait for a new report from every replica, because the membership may change while none is connected."""
        self._awaited = set(self._listed)
        self._apply_rule()

    def stop_waiting(self) -> None:
        self._awaited.clear()
        self._apply_rule()

    def confirm(self) -> set[Outdated]:
        """Update `confirmed`, and return what is new in it. Call this once for each round of pings.

        In an ordinary change, one replica's report can be a round behind the others, which is not worth a warning.
        """
        outdated = set(self._outdated())
        previous = self.confirmed
        self.confirmed = outdated & self._suspected
        self._suspected = outdated
        return self.confirmed - previous

    def notice_for(self, replica: bytes) -> tuple[KeyMembership, ...]:
        """Return the newer memberships for which a replica is confirmed to be turned away."""
        own_entries = (entry for entry in self.confirmed if entry.replica == replica)
        return tuple(KeyMembership(entry.own.chain_id, entry.own.address, entry.newer) for entry in own_entries)

    def export(self) -> SavedReports:
        return SavedReports(self._reports, is_complete=not self._awaited)

    def resume(self, saved: SavedReports) -> None:
        """Continue with the previous relay's reports, although its list may have been different."""
        by_public_key = {identity_of(replica): report for replica, report in saved.reports.items()}
        self._reports = saved.reports | by_public_key  # Only the listed identities are kept.
        if saved.is_complete:
            self._awaited.clear()
        self.use_replicas(self._listed)

    def _apply_rule(self) -> None:
        self.barred = {(entry.replica, entry.own.chain_id, entry.own.address) for entry in self._outdated()}
        for replica, own in self._entries():
            if is_unchecked(own, self._reports, len(self._listed), self._awaited - {replica}):
                self.barred.add((replica, own.chain_id, own.address))

    def _outdated(self) -> Iterator[Outdated]:
        for replica, own in self._entries():
            if newer := newer_number(own, self._reports, len(self._listed)):
                yield Outdated(replica, own, newer)

    def _entries(self) -> Iterator[tuple[bytes, KeyMembership]]:
        return ((replica, own) for replica, report in self._reports.items() for own in report)
