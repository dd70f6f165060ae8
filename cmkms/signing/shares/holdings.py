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

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from msgspec import Struct

from cmkms.core.guard.roster import IN_SHARES, Roster
from cmkms.signing.shares.epoch import Epoch
from cmkms.signing.shares.store import ShareStore

MAX_ANNOUNCED: Final = 4
"""Upper bound on the epochs in an announcement. It is part of the wire format."""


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
        self.keeps_fallback = True
        """Whether rule 4 applies, and a former holder keeps its share if the remaining guards could all be lying."""

    def serve(self, roster: Roster, members: tuple[str, ...], threshold: int) -> None:
        """Switch to this roster, whose `members` sign with a threshold of `threshold`."""
        self._roster = roster
        self.guards = members
        self._threshold = threshold

    def are_current_signers(self, machines: Mapping[str, bytes], threshold: int) -> bool:
        """Return True if the current signers are exactly these replicas (by ID and identity), with this threshold."""
        if machines.keys() != set(self.guards) or not self._matches_threshold(threshold):
            return False
        members = () if self._roster is None else self._roster.members
        # A peer entry without a fingerprint has an empty identity, which matches any.
        return all(machines.get(member.id) in {b"", member.identity} for member in members)

    def _matches_threshold(self, threshold: int) -> bool:
        """Return True if this is the roster's threshold, or if that is not known yet."""
        return not self._threshold or self._threshold == threshold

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
        """Return the ID of the newest complete epoch that was dealt to these members, or empty bytes if there is none.

        `recipients` are those of the members that are getting their shares now. Others may be offline, and get theirs
        at the next resharing.
        """
        intended_holders = set(members)
        if self._me not in intended_holders:
            return self._dealt_to_others(intended_holders, set(recipients))
        connected_recipients = set(recipients).intersection(self.connected)
        if len(connected_recipients) < threshold:
            return b""

        def is_delivered(epoch: Epoch) -> bool:
            if not _covers(epoch, intended_holders) or epoch.threshold != threshold:
                return False
            # The holders' IDs are not enough. A host that replaces a lost one has the same ID, but no share yet.
            return self.was_complete(epoch) and connected_recipients.issubset(self.connected_holders(epoch))

        delivered = [epoch for epoch in self._store.epochs if is_delivered(epoch)]
        return max(delivered, key=lambda epoch: epoch.number).id if delivered else b""

    def _dealt_to_others(self, intended_holders: set[str], recipients: set[str]) -> bytes:
        """Answer `dealt_to` on a replica that is leaving. It gets no new epoch, so it relies on the peers."""
        own_newest = self._newest_number
        holders_by_epoch: dict[bytes, set[str]] = {}
        for member, reported_epochs in self.peer_epochs.items():
            for stored in reported_epochs:
                if stored.number > own_newest and not stored.staged:
                    holders_by_epoch.setdefault(stored.id, set()).add(member)
        # Look for a newer epoch that every recipient has, and that no outsider has.
        for epoch_id, holders in holders_by_epoch.items():
            if recipients <= holders <= intended_holders:
                return epoch_id
        return b""

    @property
    def _newest_number(self) -> int:
        """The number of the newest local epoch, or 0 if there is none."""
        return max((epoch.number for epoch in self._store.epochs), default=0)

    def thresholds(self, members: tuple[str, ...]) -> list[int]:
        """Return the threshold of each completed epoch that has exactly these holders, oldest first."""
        completed = [epoch for epoch in self._store.epochs if self.was_complete(epoch)]
        return [epoch.threshold for epoch in completed if set(epoch.holders) == set(members)]

    def doubt(self, number: int) -> None:
        """Avoid this epoch for now, because the replicas that report it are not signing with it."""
        self._avoided_numbers |= {number}
        candidates = [epoch for epoch in self._store.epochs if self._has_enough_shares(epoch)]
        if all(epoch.number in self._avoided_numbers for epoch in candidates):
            self._avoided_numbers = frozenset()  # No alternative is left, so try them all again.

    def may_sign_with(self, epoch: Epoch) -> bool:
        """Return True if a share of this epoch may sign for the current roster.

        Without this check, a smaller or different set of replicas could sign without a majority of the guards.
        """
        roster = self._roster
        if roster is None:
            return True
        if epoch.threshold < self._threshold:
            return False
        holders = set(epoch.holders)
        members = {member.id for member in roster.members}
        if roster.epoch in {b"", IN_SHARES}:
            # The roster names no particular epoch. All of its members must be holders, but there may be further
            # holders, which were left out of the activation.
            return holders >= members
        # Otherwise, only the named epoch and its resharings qualify. If it is not stored here, any number will do.
        named_number = next((stored.number for stored in self._store.epochs if stored.id == roster.epoch), 0)
        return epoch.number >= named_number and holders <= members

    def _fits_roster(self, epoch: Epoch) -> bool:
        """Return True if this epoch is for the current roster rather than a planned one."""
        return self._matches_threshold(epoch.threshold) and _covers(epoch, set(self.guards))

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
        """Return True if an epoch was once complete or, failing that, enough guards have it to sign."""
        if self.was_complete(epoch):
            return True
        # A new key must not be used until one of its epochs is complete. Only then does the marker record the key.
        is_key_established = bool(self._store.marker.key)
        return is_key_established and self._has_enough_shares(epoch)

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
        """Return True if enough of the roster's members are connected and have their shares to sign with it now."""
        return len({*self.guards} & {*self.connected_holders(epoch)}) >= epoch.threshold

    @property
    def resharing_source(self) -> Epoch | None:
        """The epoch to reshare from: the one used for signing, or else the newest with enough shares."""
        signing = self.for_signing

        def rank(epoch: Epoch) -> tuple[bool, bool, int]:
            # Resharing needs a threshold of holders. Beyond that, prefer the signing epoch, whose holders are known to
            # have their shares.
            has_enough_dealers = len(self.connected_holders(epoch)) >= epoch.threshold
            is_signing_epoch = epoch is signing
            return has_enough_dealers, is_signing_epoch, epoch.number

        return max(self._store.epochs, key=rank, default=None)

    @property
    def replaced_epochs(self) -> tuple[Epoch, ...]:
        """The epochs that a newer one has replaced. The newer one must fit the roster, and be complete right now."""
        epochs = self._store.epochs
        successors = [
            epoch
            for epoch in epochs
            if self._fits_roster(epoch) and self.was_complete(epoch) and self.is_complete(epoch)
        ]
        newest_number = max((epoch.number for epoch in successors), default=0)
        return tuple(epoch for epoch in epochs if epoch.number < newest_number)

    @property
    def retained_epoch(self) -> Epoch | None:
        """The replaced epoch that is kept as a fallback, because its successor would not survive the loss of a share.

        After a change from 2 of 3 to 3 of 3, for example, the 2-of-3 shares are kept.
        """
        replaced = self.replaced_epochs
        if not replaced or not self.keeps_fallback:
            return None
        last_replaced = replaced[-1]
        successor = next((epoch for epoch in self._store.epochs if epoch.number > last_replaced.number), None)
        if successor is None or survives_lost_share(successor):
            return None
        return next((epoch for epoch in reversed(replaced) if survives_lost_share(epoch)), None)

    @property
    def epochs_to_delete(self) -> tuple[Epoch, ...]:
        """The local epochs that are no longer needed."""
        if self._me in self.guards:
            return tuple(epoch for epoch in self.replaced_epochs if epoch is not self.retained_epoch)
        # This replica has been removed, so it gets no new share. It deletes all of its old ones, or none.
        return self._store.epochs if self._can_guards_do_without_us() else ()

    def _can_guards_do_without_us(self) -> bool:
        """Return True if a removed replica can be sure that the remaining guards have the key in newer shares."""
        guards = set(self.guards)
        if not guards or not all(self._reports_newer_epoch(guard) for guard in guards):
            return False
        if not self.keeps_fallback:
            return True  # Deleting the share promptly matters more here than either of the precautions below.
        # We have only the guards' word for it, so at least one of them must be honest. The rules tolerate as many liars
        # as lost shares, and here always at least one.
        spare_shares = max((len(epoch.holders) - epoch.threshold for epoch in self._store.epochs), default=0)
        max_liars = max(spare_shares, 1)
        has_honest_guard = len(guards) > max_liars
        # If signing needs every guard, one lost disk would destroy the key, so our share remains as a fallback.
        has_spare_guard = len(guards) > self._threshold
        return has_honest_guard and has_spare_guard

    def _reports_newer_epoch(self, member: str) -> bool:
        """Return True if a replica reports a complete epoch that is newer than any of ours."""
        own_newest = self._newest_number
        return any(stored.number > own_newest and not stored.staged for stored in self.epochs_of(member))

    def to_announce(self, current: Epoch | None) -> tuple[StoredEpoch, ...]:
        """Return `current`, preceded by as many of the newest other epochs as fit into an announcement."""
        other_epochs = [epoch for epoch in self._store.epochs if epoch is not current]
        current_epochs = [] if current is None else [current]
        room = MAX_ANNOUNCED - len(current_epochs)
        return self._summarize([*other_epochs[-room:], *current_epochs])

    def _summarize(self, epochs: Iterable[Epoch]) -> tuple[StoredEpoch, ...]:
        return tuple(StoredEpoch(epoch.id, epoch.number, staged=not self.was_complete(epoch)) for epoch in epochs)


def survives_lost_share(epoch: Epoch) -> bool:
    """Return True if the key would survive the loss of one share."""
    return epoch.threshold < len(epoch.holders)


def _covers(epoch: Epoch, members: set[str]) -> bool:
    """Return True if an epoch was dealt to exactly these members, or to a subset that can afford to lose a share."""
    holders = set(epoch.holders)
    return holders == members or (holders < members and survives_lost_share(epoch))
