"""The own peer list, which decides who holds key shares, and the lists of the others.

The others' lists only show whether they would take part.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from cmkms.problems import Problem
from cmkms.problems.shares import (
    FingerprintMissing,
    IdentityMismatch,
    OtherListsDiffer,
    RecipientsNotListed,
    SingleHolder,
    ThresholdDiffers,
)
from cmkms.signing.shares.shamir import usual_threshold
from cmkms.signing.shares.store import ShareStore

FEWEST_HOLDERS: Final = 2
"""One replica alone would have the whole key."""


class SavedPeers:
    """This machine's own peer list."""

    def __init__(self, me: str, typed: Mapping[str, bytes], store: ShareStore) -> None:
        """`typed`: the SHA-256 of each identity key by id, or nothing. The store has the threshold."""
        self.me: Final = me
        self.typed = typed
        self.members = tuple(sorted(typed))
        self.proven: Final[dict[str, bytes]] = {}
        """The last authenticated identity of each replica."""
        self.lists: Final[dict[str, dict[str, bytes]]] = {}
        """The lists of the others, in the form of `typed`."""
        self.numbers: Final[dict[str, int]] = {}
        """The thresholds of the others."""
        self._store = store

    def change(self, typed: Mapping[str, bytes]) -> None:
        self.typed, self.members = typed, tuple(sorted(typed))

    @property
    def needed(self) -> int:
        """How many of the list sign together."""
        return self.threshold(len(self.members))

    def identity_of(self, member: str) -> bytes:
        """Return the identity of a replica in the list; empty without one."""
        return self.typed.get(member, b"")

    def threshold(self, count: int) -> int:
        wanted = self._store.marker.threshold
        return wanted if count // 2 < wanted <= count else usual_threshold(count)

    def is_typed(self, machines: Mapping[str, bytes], needed: int) -> bool:
        return {**self.typed} == {**machines} and self.threshold(len(machines)) == needed

    def unfit(self, members: tuple[str, ...]) -> Problem | None:
        """Return why these replicas cannot get shares."""
        others = [member for member in members if member != self.me]
        if unknown := tuple(other for other in others if not self.typed.get(other)):
            return FingerprintMissing(unknown, self.me)
        if strangers := tuple(name for name in others if self.proven.get(name, self.typed[name]) != self.typed[name]):
            return IdentityMismatch(strangers, self.me)
        return SingleHolder() if len(members) < FEWEST_HOLDERS else None

    def objection_to(self, members: tuple[str, ...], needed: int) -> Problem | None:
        """Return why this replica refuses shares for these members with this threshold."""
        if {*members} - {*self.members}:
            return RecipientsNotListed(self.members, members)
        if needed != self.needed:
            return ThresholdDiffers(self.needed, needed)
        return self.unfit(members)

    def agrees(self, member: str) -> bool:
        """Return whether a replica has the same list, as far as it has reported it."""
        if member == self.me or member not in self.lists:
            return True
        reported, sure, number = self.lists[member], {member, self.me}, self.needed
        return (
            reported.keys() == {*self.members}
            and all(name in sure or reported[name] == self.typed[name] for name in reported)
            and self.numbers.get(member, number) == number
        )

    def takers(self, connected: Iterable[str]) -> tuple[str, ...]:
        """Return who gets a share during a change: the connected replicas if one may be lost, else the whole list."""
        willing = tuple(member for member in self.members if member in {*connected} and self.agrees(member))
        return willing if len(willing) > self.needed else self.members

    def disagreement(self, members: tuple[str, ...]) -> Problem | None:
        """Return the problem if any of these machines has a list that differs from the local one."""
        others = tuple(member for member in members if not self.agrees(member))
        return OtherListsDiffer(others, self.members, self.needed) if others else None
