"""Custody: whether this cluster may sign with a key, and how the replicas agree on it.

Every export, takeover and reclaim raises a counter, so a replica that was offline can tell which came last. A guard
follows its peers under these rules:

1. It adopts only a later custody: one with a higher counter or, at the same counter, one that stops signing.
2. It does not stop on a report while a node is being served, so a lying replica cannot stop a validator that is
   signing.
3. It adopts a reclaim only if `Roster.min_reports` peers report that reclaim or a later one, and is then unproven.
4. It ignores a counter that a single peer reports far ahead of all others, so a lying replica cannot exhaust them.

This module performs no I/O and reads no clock.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum
from typing import Final

from msgspec import Struct

MAX_COUNTER: Final = (1 << 62) - 1
MAX_COUNTER_LEAD: Final = 1 << 16
"""How far one report may be ahead. Each step costs a disk write, and it takes 2^46 of them to reach `MAX_COUNTER`."""


class Holder(IntEnum):
    """Who signs with the key. The values break ties between equal counters, and are part of the peer protocol."""

    OURS = 0
    EXPORTED = 1
    """An operator handed the key to another signer."""
    TAKEN = 2
    """Another signer was detected using the key."""

    @classmethod
    def from_flags(cls, *, is_ours: bool, is_taken: bool) -> Holder:
        """Decode a holder from the two flags that represent it in a guard's record and in its status."""
        if is_ours:
            return cls.OURS
        return cls.TAKEN if is_taken else cls.EXPORTED


class Custody(Struct, frozen=True, order=True):
    """A key's holder after `counter` transfers. A later custody compares greater."""

    counter: int = 0
    holder: Holder = Holder.OURS

    @property
    def is_ours(self) -> bool:
        return self.holder is Holder.OURS

    def transferred(self, holder: Holder, reported: Sequence[Custody] = ()) -> Custody:
        """Return the custody after a transfer on this replica, which supersedes those that its peers have `reported`.

        Reports of the same holder are left out, so that replicas which record the same transfer agree on its counter.
        """
        superseded = [other for other in _credible(self, reported) if other.holder is not holder]
        latest = max([self, *superseded])
        return Custody(min(latest.counter + 1, MAX_COUNTER), holder)


NEVER_TRANSFERRED: Final = Custody()


def next_custody(own: Custody, reported: Sequence[Custody], *, min_reports: int, is_served: bool) -> Custody:
    """Return the custody that a guard should adopt, which is `own` if nothing changes.

    Args:
        own: The custody in the guard's record.
        reported: One custody for each of the other members that is connected.
        min_reports: The number of reports that must confirm a reclaim.
        is_served: Whether any replica is connected to one of the chain's nodes.
    """
    credible = _credible(own, reported)
    # A report also confirms every earlier reclaim, so the one at index i has at least i + 1 confirmations.
    newest_reclaims_first = sorted((other for other in credible if other.is_ours), reverse=True)
    confirmed_reclaims = newest_reclaims_first[min_reports - 1 :]
    candidates = [own, *confirmed_reclaims]
    # A report must not stop a validator that is signing, because it could be a lie.
    is_signing = is_served and own.is_ours
    if not is_signing:
        candidates += [other for other in credible if not other.is_ours]
    return max(candidates)


def _credible(own: Custody, reported: Sequence[Custody]) -> list[Custody]:
    """Return the reports whose counters are not implausibly far ahead."""
    # If at most one peer lies, an honest replica has reached every reported counter but the highest.
    all_but_highest = sorted(other.counter for other in reported)[:-1]
    reached = max([own.counter, *all_but_highest])
    limit = min(reached + MAX_COUNTER_LEAD, MAX_COUNTER)
    return [other for other in reported if other.counter <= limit]
