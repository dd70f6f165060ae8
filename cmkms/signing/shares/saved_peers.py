"""The own peer list, which decides who holds key shares, and the lists of the others.

The others' lists only show whether they would take part.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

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

    def unfit(self, members: tuple[str, ...]) -> str:
        """Return why these replicas cannot get shares, or an empty string."""
        others = [member for member in members if member != self.me]
        if unknown := [other for other in others if not self.typed.get(other)]:
            return (
                f"{', '.join(unknown)} has no fingerprint in the peer list of {self.me}, and gets no share: write its "
                f"line there as `cmkms identity show` prints it"
            )
        if strangers := [name for name in others if self.proven.get(name, self.typed[name]) != self.typed[name]]:
            return f"{', '.join(strangers)} has another identity key than the list of {self.me}, and gets no share"
        return "one machine alone would have the whole key" if len(members) < FEWEST_HOLDERS else ""

    def objection_to(self, members: tuple[str, ...], needed: int) -> str:
        """Return why this replica refuses shares for these members with this threshold, or an empty string."""
        if {*members} - {*self.members}:
            return f"its list is {', '.join(self.members)}, not {', '.join(members)}: run the same command there"
        if needed != (typed := self.needed):
            return f"{typed} sign together by what was typed there, not {needed}: run the same command there"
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

    def what_to_type(self, members: tuple[str, ...]) -> str:
        """Return what to type on which of these machines, so that their lists agree; or an empty string."""
        others = [member for member in members if not self.agrees(member)]
        here = f"{', '.join(self.members)}, of whom {self.needed} sign together"
        return f"new shares wait: run the same command on {', '.join(others)}. Here it is {here}" if others else ""
