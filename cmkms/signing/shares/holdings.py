"""Which replica has which epoch of a key: this one by its disk, each other one by its own report.

So a lying replica can only lie about itself. These rules tolerate as many liars as lost shares:

1. An epoch is complete after each of its holders has reported that it stored it.
2. Signing uses the newest complete epoch that fits the roster: its holders are guards, either all, or at least one more
   than sign together. If too few have that one, another that enough replicas have. If a roster names an epoch, only
   that one and its renewals count.
3. Only epochs before a complete one that fits the roster are deleted; and all of a replica that is no guard any more,
   after all guards use a newer one.
4. If an epoch needs all its shares, one holder can destroy the key. So such an epoch replaces only others like it: the
   newest one with a spare share stays until a newer one has a spare, or an operator deletes it.

Pure: it reads the store; `sharing.py` writes to it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from msgspec import Struct

from cmkms.core.guard.roster import IN_SHARES, Roster
from cmkms.signing.shares.epoch import Epoch
from cmkms.signing.shares.store import ShareStore

MAX_ANNOUNCED: Final = 4
"""Epochs in an announcement; older releases accept no more."""


class StoredEpoch(Struct, frozen=True):
    """An epoch that a replica has stored. `staged`: its holders have not all confirmed it."""

    id: bytes
    number: int
    staged: bool


class Holdings:
    """`guards` are the members of the roster, `reported` the epochs of the connected replicas."""

    def __init__(self, me: str, store: ShareStore, guards: tuple[str, ...]) -> None:
        self._me, self._store = me, store
        self.guards = guards
        self._roster: Roster | None = None
        """The roster in force, if it is known."""
        self._needed = 0
        """How many of its members sign together."""
        self.reported: dict[str, tuple[StoredEpoch, ...]] = {}
        self._doubted: frozenset[int] = frozenset()
        self.keeps_a_spare = True
        """Whether rule 4 applies."""

    def serve(self, roster: Roster, members: tuple[str, ...], needed: int) -> None:
        """Use this roster, whose members need so many shares to sign."""
        self._roster, self.guards, self._needed = roster, members, needed

    def are_signing(self, machines: Mapping[str, bytes], needed: int) -> bool:
        """Return whether exactly these machines sign, by id and identity, so many together."""
        if machines.keys() != {*self.guards} or self._needed not in {0, needed}:
            return False
        members = () if self._roster is None else self._roster.members
        return all(machines.get(member.id) in {b"", member.identity} for member in members)

    @property
    def connected(self) -> list[str]:
        return sorted({self._me, *self.reported})

    def of(self, member: str) -> tuple[StoredEpoch, ...]:
        """Return the epochs of a replica; empty if it is not connected."""
        return self._held(self._store.epochs) if member == self._me else self.reported.get(member, ())

    def has(self, member: str, epoch: Epoch) -> bool:
        """Whether a replica has its share of this epoch. If it is no holder, its report is a lie."""
        return member in epoch.holders and any(held.id == epoch.id for held in self.of(member))

    def having(self, epoch: Epoch) -> list[str]:
        return [member for member in self.connected if self.has(member, epoch)]

    def is_complete(self, epoch: Epoch) -> bool:
        """Whether all its holders are connected, and have stored it."""
        return all(self.has(holder, epoch) for holder in epoch.holders)

    def is_used(self, epoch: Epoch) -> bool:
        """Whether it was complete once."""
        return epoch.id not in self._store.staged

    def dealt_to(self, members: Iterable[str], needed: int, takers: Iterable[str]) -> bytes:
        """Return the id of the newest epoch that was dealt to these replicas with this threshold, or an empty value.

        `takers`: those that get their share now.
        """
        wanted = {*members}
        if self._me in wanted:
            connected_takers = {*takers} & {*self.connected}
            given = [
                epoch
                for epoch in self._store.epochs
                if _are_enough(epoch, wanted)
                and epoch.threshold == needed
                and self.is_used(epoch)
                # A machine that replaces a lost one has no share yet.
                and connected_takers <= {*self.having(epoch)}
                and len(connected_takers) >= needed
            ]
            return max(given, key=lambda epoch: epoch.number).id if given else b""
        # This replica was only a dealer.
        newest = max((epoch.number for epoch in self._store.epochs), default=0)
        users: dict[bytes, set[str]] = {}
        for member, reported in self.reported.items():
            for held in reported:
                if held.number > newest and not held.staged:
                    users.setdefault(held.id, set()).add(member)
        enough = {*takers}
        return next((name for name, holders in users.items() if enough <= holders <= wanted), b"")

    def thresholds(self, members: tuple[str, ...]) -> list[int]:
        """Return the threshold of each epoch with exactly these holders, the oldest first."""
        return [held.threshold for held in self._store.epochs if self.is_used(held) and {*held.holders} == {*members}]

    def doubt(self, number: int) -> None:
        """Replicas that report this epoch do not sign with it: use another one."""
        self._doubted |= {number}
        if all(epoch.number in self._doubted for epoch in self._store.epochs if self._is_enough(epoch)):
            self._doubted = frozenset()

    def serves(self, epoch: Epoch) -> bool:
        """Return whether a share of this epoch may sign for the roster in force.

        Otherwise fewer replicas, or others, could sign without a majority of the guards.
        """
        roster = self._roster
        if roster is None:
            return True
        holders, members = {*epoch.holders}, {member.id for member in roster.members}
        if roster.epoch in {b"", IN_SHARES}:
            # Some holders may have been excluded from the first roster.
            return epoch.threshold >= self._needed and holders >= members
        named = next((epoch.number for epoch in self._store.epochs if epoch.id == roster.epoch), 0)
        return epoch.number >= named and epoch.threshold >= self._needed and holders <= members

    def _fits(self, epoch: Epoch) -> bool:
        """Return whether this epoch is for the roster in force, and not for a planned one."""
        return self._needed in {0, epoch.threshold} and _are_enough(epoch, {*self.guards})

    @property
    def current(self) -> Epoch | None:
        """The epoch in force."""
        return self._best(avoiding=frozenset())

    @property
    def for_signing(self) -> Epoch | None:
        """The current epoch, or a fallback after a request for its signature shares timed out."""
        return self._best(avoiding=self._doubted)

    def _best(self, avoiding: frozenset[int]) -> Epoch | None:
        guards = {*self.guards}

        def rank(epoch: Epoch) -> tuple[bool, bool, bool, bool, bool, int]:
            enough = self._is_enough(epoch) and epoch.number not in avoiding
            can = len(guards & {*epoch.holders}) >= epoch.threshold
            # In order of importance: another roster's shares must not sign. Too few shares sign nothing now. An epoch
            # that was never complete may be deleted elsewhere. One that does not fit is for a planned change. If no
            # replica can sign, wait for those that could. At last the newest, because older ones are deleted first.
            return self.serves(epoch), enough, self.is_used(epoch), self._fits(epoch), can, epoch.number

        # Before there is a key, only a complete epoch may be used.
        usable = [
            epoch
            for epoch in self._store.epochs
            if self.is_used(epoch) or (self._store.marker.key and self._is_enough(epoch))
        ]
        return max(usable, key=rank, default=None)

    def _is_enough(self, epoch: Epoch) -> bool:
        return len({*self.guards} & {*self.having(epoch)}) >= epoch.threshold

    @property
    def source(self) -> Epoch | None:
        """The epoch to deal from: the one that signs, or the newest with enough shares."""
        signing = self.for_signing

        def rank(epoch: Epoch) -> tuple[bool, bool, int]:
            # Too few cannot deal. Else prefer the one that signs, whose holders are known to have their shares.
            return len(self.having(epoch)) >= epoch.threshold, epoch is signing, epoch.number

        return max(self._store.epochs, key=rank, default=None)

    @property
    def replaced(self) -> tuple[Epoch, ...]:
        """The epochs before the newest complete one that fits the roster."""
        epochs = self._store.epochs
        done = (held.number for held in epochs if self._fits(held) and self.is_used(held) and self.is_complete(held))
        newest = max(done, default=0)
        return tuple(epoch for epoch in epochs if epoch.number < newest)

    @property
    def kept(self) -> Epoch | None:
        """The old epoch that rule 4 keeps."""
        older = self.replaced
        newest = next((epoch for epoch in self._store.epochs if older and epoch.number > older[-1].number), None)
        if newest is None or has_a_spare(newest) or not self.keeps_a_spare:
            return None
        return next((epoch for epoch in reversed(older) if has_a_spare(epoch)), None)

    @property
    def outdated(self) -> tuple[Epoch, ...]:
        epochs, guards = self._store.epochs, {*self.guards}
        if self._me in guards:
            return tuple(epoch for epoch in self.replaced if epoch is not self.kept)
        # The guards report a newer epoch. As many of them may lie as shares may be lost, and at least one.
        liars = max([1, *(len(epoch.holders) - epoch.threshold for epoch in epochs)])
        newest = max((epoch.number for epoch in epochs), default=0)
        all_have_newer = all(
            any(held.number > newest and not held.staged for held in self.of(guard)) for guard in guards
        )
        needed = self._needed if self.keeps_a_spare else 0
        return epochs if all_have_newer and len(guards) > max(liars, needed) else ()

    def to_announce(self, current: Epoch | None) -> tuple[StoredEpoch, ...]:
        others = [epoch for epoch in self._store.epochs if epoch is not current]
        used = () if current is None else (current,)
        return self._held((*others[len(used) - MAX_ANNOUNCED :], *used))

    def _held(self, epochs: Iterable[Epoch]) -> tuple[StoredEpoch, ...]:
        return tuple(StoredEpoch(epoch.id, epoch.number, not self.is_used(epoch)) for epoch in epochs)


def has_a_spare(epoch: Epoch) -> bool:
    """Return whether the key survives the loss of one share."""
    return epoch.threshold < len(epoch.holders)


def _are_enough(epoch: Epoch, wanted: set[str]) -> bool:
    """Return whether an epoch was dealt to all of these, or to so many that one may be lost."""
    holders = {*epoch.holders}
    return holders == wanted or (holders < wanted and has_a_spare(epoch))
