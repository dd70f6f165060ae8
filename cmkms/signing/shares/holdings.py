"""Track which replica holds which epoch (share set) of a key, and decide which epochs to sign with and to delete.

The local epochs come from disk, and each peer's come from its own report, so a malicious replica can lie only about
itself. These rules tolerate as many malicious replicas as lost shares:

1. An epoch is complete once each of its holders has reported storing it.
2. Signing uses the newest complete epoch that fits the roster, meaning that its holders are either all of the guards or
   a subset of at least threshold + 1. If too few replicas have that epoch, signing falls back to an epoch that enough
   replicas have. If the roster names an epoch, only that epoch and its resharings qualify.
3. An epoch is deleted only if it precedes a complete one that fits the roster. A replica that is no longer a guard
   deletes all of its epochs once every guard uses a newer epoch.
4. If an epoch needs all of its shares, a single holder can destroy the key, so it replaces only other such epochs. The
   newest epoch with a spare share is kept until a newer one has a spare too, or an operator deletes it.

This module only reads the store; `sharing.py` writes to it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from msgspec import Struct

from cmkms.core.guard.roster import IN_SHARES, Roster
from cmkms.signing.shares.epoch import Epoch
from cmkms.signing.shares.store import ShareStore

MAX_ANNOUNCED: Final = 4
"""Upper bound on the epochs in an announcement. Older releases reject longer lists."""


class StoredEpoch(Struct, frozen=True):
    """An epoch that a replica has stored. `staged` is True until all of its holders have confirmed it."""

    id: bytes
    number: int
    staged: bool


class _SigningRank(NamedTuple):
    """How suitable an epoch is for signing. Earlier fields take priority, and the highest rank wins."""

    serves_roster: bool
    """Shares for another roster must not sign."""
    can_sign_now: bool
    was_complete: bool
    """An epoch that was never complete may be deleted elsewhere."""
    fits_roster: bool
    """One that does not fit is for a planned change."""
    can_sign_later: bool
    """If nothing can sign now, wait for the replicas that could."""
    number: int
    """Older epochs are deleted first."""


class Holdings:
    """The epochs of all replicas. `guards` are the roster's members, and `peer_epochs` covers connected peers."""

    def __init__(self, me: str, store: ShareStore, guards: tuple[str, ...]) -> None:
        self._me = me
        self._store = store
        self.guards = guards
        self._roster: Roster | None = None
        """The current roster, if known."""
        self._threshold = 0
        """The roster's signing threshold, or 0 until it is known."""
        self.peer_epochs: dict[str, tuple[StoredEpoch, ...]] = {}
        self._avoided_numbers: frozenset[int] = frozenset()
        self.keeps_a_spare = True
        """Whether rule 4 applies, and a former holder keeps its share if the remaining guards could all be lying."""

    def serve(self, roster: Roster, members: tuple[str, ...], threshold: int) -> None:
        """Switch to this roster, whose `members` sign with a threshold of `threshold`."""
        self._roster = roster
        self.guards = members
        self._threshold = threshold

    def are_current_signers(self, machines: Mapping[str, bytes], threshold: int) -> bool:
        """Return True if the current signers are exactly these replicas (by ID and identity), with this threshold."""
        # Our threshold is 0 while the roster is unknown, in which case any threshold matches.
        if machines.keys() != {*self.guards} or self._threshold not in {0, threshold}:
            return False
        members = () if self._roster is None else self._roster.members
        # An empty identity means that none is listed, so it matches any.
        return all(machines.get(member.id) in {b"", member.identity} for member in members)

    @property
    def connected(self) -> list[str]:
        return sorted({self._me, *self.peer_epochs})

    def epochs_of(self, member: str) -> tuple[StoredEpoch, ...]:
        """Return a replica's epochs, or an empty tuple if it is not connected."""
        return self._summarize(self._store.epochs) if member == self._me else self.peer_epochs.get(member, ())

    def has_share(self, member: str, epoch: Epoch) -> bool:
        """Return True if a replica has its share of this epoch. A report from a non-holder is disregarded."""
        return member in epoch.holders and any(stored.id == epoch.id for stored in self.epochs_of(member))

    def connected_holders(self, epoch: Epoch) -> list[str]:
        return [member for member in self.connected if self.has_share(member, epoch)]

    def is_complete(self, epoch: Epoch) -> bool:
        """Return True if all of an epoch's holders are connected and have stored it."""
        return all(self.has_share(holder, epoch) for holder in epoch.holders)

    def was_complete(self, epoch: Epoch) -> bool:
        """Return True if the epoch has been complete at some point."""
        return epoch.id not in self._store.staged

    def dealt_to(self, members: Iterable[str], threshold: int, recipients: Iterable[str]) -> bytes:
        """Return the ID of the newest epoch dealt to these replicas with this threshold, or empty bytes.

        `recipients` are the replicas that are receiving their shares now.
        """
        wanted = {*members}
        if self._me not in wanted:
            return self._dealt_to_others(wanted, {*recipients})
        connected_recipients = {*recipients} & {*self.connected}
        if len(connected_recipients) < threshold:
            return b""
        matching = [epoch for epoch in self._store.epochs if _covers(epoch, wanted) and epoch.threshold == threshold]
        # A host that replaces a lost one has no share yet.
        delivered = [
            epoch
            for epoch in matching
            if self.was_complete(epoch) and connected_recipients <= {*self.connected_holders(epoch)}
        ]
        return max(delivered, key=lambda epoch: epoch.number).id if delivered else b""

    def _dealt_to_others(self, wanted: set[str], recipients: set[str]) -> bytes:
        """Answer `dealt_to` from the peers' reports, because this replica was only a dealer."""
        newest = max((epoch.number for epoch in self._store.epochs), default=0)
        users: dict[bytes, set[str]] = {}
        for member, reported in self.peer_epochs.items():
            for stored in reported:
                if stored.number > newest and not stored.staged:
                    users.setdefault(stored.id, set()).add(member)
        for epoch_id, holders in users.items():
            if recipients <= holders <= wanted:
                return epoch_id
        return b""

    def thresholds(self, members: tuple[str, ...]) -> list[int]:
        """Return the threshold of each epoch that has exactly these holders, oldest first."""
        return [
            stored.threshold
            for stored in self._store.epochs
            if self.was_complete(stored) and {*stored.holders} == {*members}
        ]

    def doubt(self, number: int) -> None:
        """Avoid this epoch for now, because the replicas that report it are not signing with it."""
        self._avoided_numbers |= {number}
        if all(epoch.number in self._avoided_numbers for epoch in self._store.epochs if self._has_enough_shares(epoch)):
            self._avoided_numbers = frozenset()  # No alternative is left, so try them all again.

    def may_sign_with(self, epoch: Epoch) -> bool:
        """Return True if a share of this epoch may sign for the current roster.

        Without this check, a smaller or different set of replicas could sign without a majority of the guards.
        """
        roster = self._roster
        if roster is None:
            return True
        holders = {*epoch.holders}
        members = {member.id for member in roster.members}
        if roster.epoch in {b"", IN_SHARES}:
            # Some holders may have been excluded from the first roster.
            return epoch.threshold >= self._threshold and holders >= members
        # Any number qualifies if the epoch that the roster names is not stored here.
        min_number = next((stored.number for stored in self._store.epochs if stored.id == roster.epoch), 0)
        return epoch.number >= min_number and epoch.threshold >= self._threshold and holders <= members

    def _fits_roster(self, epoch: Epoch) -> bool:
        """Return True if this epoch is for the current roster rather than a planned one."""
        return self._threshold in {0, epoch.threshold} and _covers(epoch, {*self.guards})

    @property
    def current(self) -> Epoch | None:
        """The current epoch."""
        return self._best(avoiding=frozenset())

    @property
    def for_signing(self) -> Epoch | None:
        """The current epoch, or a fallback if a request for its signature shares has timed out."""
        return self._best(avoiding=self._avoided_numbers)

    def _best(self, avoiding: frozenset[int]) -> Epoch | None:
        """Return the most suitable epoch. Those with a number in `avoiding` count as unable to sign now."""
        usable = [epoch for epoch in self._store.epochs if self._is_usable(epoch)]
        return max(usable, key=lambda epoch: self._rank(epoch, avoiding), default=None)

    def _is_usable(self, epoch: Epoch) -> bool:
        if self.was_complete(epoch):
            return True
        # Until the key is established, only a complete epoch may be used.
        return bool(self._store.marker.key) and self._has_enough_shares(epoch)

    def _rank(self, epoch: Epoch, avoiding: frozenset[int]) -> _SigningRank:
        return _SigningRank(
            serves_roster=self.may_sign_with(epoch),
            can_sign_now=self._has_enough_shares(epoch) and epoch.number not in avoiding,
            was_complete=self.was_complete(epoch),
            fits_roster=self._fits_roster(epoch),
            can_sign_later=len({*self.guards} & {*epoch.holders}) >= epoch.threshold,
            number=epoch.number,
        )

    def _has_enough_shares(self, epoch: Epoch) -> bool:
        return len({*self.guards} & {*self.connected_holders(epoch)}) >= epoch.threshold

    @property
    def resharing_source(self) -> Epoch | None:
        """The epoch to reshare from: the one used for signing, or else the newest with enough shares."""
        signing = self.for_signing

        def rank(epoch: Epoch) -> tuple[bool, bool, int]:
            # Resharing needs a threshold of holders. Beyond that, prefer the signing epoch, whose holders are known to
            # have their shares.
            return len(self.connected_holders(epoch)) >= epoch.threshold, epoch is signing, epoch.number

        return max(self._store.epochs, key=rank, default=None)

    @property
    def replaced_epochs(self) -> tuple[Epoch, ...]:
        """The epochs that precede the newest complete one that fits the roster."""
        epochs = self._store.epochs
        done = (
            stored.number
            for stored in epochs
            if self._fits_roster(stored) and self.was_complete(stored) and self.is_complete(stored)
        )
        newest = max(done, default=0)
        return tuple(epoch for epoch in epochs if epoch.number < newest)

    @property
    def retained_epoch(self) -> Epoch | None:
        """The old epoch that is retained under rule 4."""
        older = self.replaced_epochs
        if not older or not self.keeps_a_spare:
            return None
        successor = next((epoch for epoch in self._store.epochs if epoch.number > older[-1].number), None)
        if successor is None or has_a_spare(successor):
            return None
        return next((epoch for epoch in reversed(older) if has_a_spare(epoch)), None)

    @property
    def epochs_to_delete(self) -> tuple[Epoch, ...]:
        """The epochs to delete under rules 3 and 4."""
        epochs = self._store.epochs
        guards = {*self.guards}
        if self._me in guards:
            return tuple(epoch for epoch in self.replaced_epochs if epoch is not self.retained_epoch)
        # We rely on the guards' reports of a newer epoch. Assume that as many of them may lie as shares may be lost,
        # and at least one.
        liars = max([1, *(len(epoch.holders) - epoch.threshold for epoch in epochs)])
        newest = max((epoch.number for epoch in epochs), default=0)
        all_have_newer = all(
            any(stored.number > newest and not stored.staged for stored in self.epochs_of(guard)) for guard in guards
        )
        too_few = max(liars, self._threshold) if self.keeps_a_spare else 0
        return epochs if all_have_newer and len(guards) > too_few else ()

    def to_announce(self, current: Epoch | None) -> tuple[StoredEpoch, ...]:
        """Return `current`, preceded by as many of the newest other epochs as fit into an announcement."""
        others = [epoch for epoch in self._store.epochs if epoch is not current]
        used = () if current is None else (current,)
        room = MAX_ANNOUNCED - len(used)
        return self._summarize((*others[-room:], *used))

    def _summarize(self, epochs: Iterable[Epoch]) -> tuple[StoredEpoch, ...]:
        return tuple(StoredEpoch(epoch.id, epoch.number, not self.was_complete(epoch)) for epoch in epochs)


def has_a_spare(epoch: Epoch) -> bool:
    """Return True if the key would survive the loss of one share."""
    return epoch.threshold < len(epoch.holders)


def _covers(epoch: Epoch, wanted: set[str]) -> bool:
    """Return True if an epoch was dealt to all of `wanted`, or to enough replicas to tolerate one lost share."""
    holders = {*epoch.holders}
    return holders == wanted or (holders < wanted and has_a_spare(epoch))
