"""Custody: whether this cluster may sign with a key, and how the replicas agree on it.

Every export, takeover and reclaim raises a counter. A replica that is cut off raises its counter too, so a higher one
does not prove that a command came later. A stop therefore spreads by its counter alone, but a reclaim must show more:

1. A guard adopts only a higher custody: one with a higher counter or, at the same counter, one that stops signing.
2. It does not stop on a report while a node is being served, so a lying replica cannot stop a validator that is
   signing.
3. A stopped guard resumes only on a reclaim that came after its stop. Either `Roster.min_reports` peers have shared
   that stop and resumed since, or a quorum has the reclaim, which it could not if a majority had stopped later.
4. If a quorum has stopped, it raises its counter to that of any other reclaim, so that the stop reaches that replica.
5. A guard ignores a counter that a single peer reports far ahead of all others, so a lying replica cannot exhaust them.

This module performs no I/O and reads no clock.
"""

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
    """A key's holder after `counter` transfers. At the same counter, a stop compares greater."""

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


def next_custody(
    own: Custody,
    reported: Sequence[Custody],
    *,
    resumed: Sequence[Custody] = (),
    min_reports: int = 1,
    quorum: int,
    is_served: bool,
) -> Custody:
    """Return the custody that a guard should adopt, which is `own` if nothing changes.

    Args:
        own: The custody in the guard's record.
        reported: One custody for each of the other members that is connected.
        resumed: The reports of the members that were seen to share this guard's stop, and that have resumed since.
        min_reports: The number of those reports that must confirm a reclaim.
        quorum: The number of members that it takes to sign.
        is_served: Whether any replica is connected to one of the chain's nodes.
    """
    credible = _credible(own, reported)
    reclaims = [other for other in credible if other.is_ours]
    stops = [other for other in credible if not other.is_ours]
    if own.is_ours:
        # Adopting a reclaim resumes nothing here, and only makes the guard unproven.
        return max([own, *(reclaims if is_served else credible)])

    witnessed = [other for other in resumed if other in reclaims]
    custody = max([own, *stops, *_confirmed(witnessed, min_reports), *_confirmed(reclaims, quorum)])
    has_quorum_stopped = 1 + len(stops) >= quorum
    if custody.is_ours or not has_quorum_stopped:
        return custody
    # A witnessed reclaim may still be waiting for its second report.
    unwitnessed = set(reclaims) - set(witnessed)
    return Custody(max([custody, *unwitnessed]).counter, custody.holder)


def _confirmed(reclaims: Sequence[Custody], min_reports: int) -> list[Custody]:
    """Return the reclaims that `min_reports` of these reports confirm. Each also confirms every earlier reclaim."""
    return sorted(reclaims, reverse=True)[min_reports - 1 :]


def _credible(own: Custody, reported: Sequence[Custody]) -> list[Custody]:
    """Return the reports whose counters are not implausibly far ahead."""
    # If at most one peer lies, an honest replica has reached every reported counter but the highest.
    all_but_highest = sorted(other.counter for other in reported)[:-1]
    reached = max([own.counter, *all_but_highest])
    limit = min(reached + MAX_COUNTER_LEAD, MAX_COUNTER)
    return [other for other in reported if other.counter <= limit]
