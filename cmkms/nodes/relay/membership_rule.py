"""Decide which replicas sign under too old a membership for the relay to use them.

A host that is restored to before a membership change still has the old membership. If that was small enough, as with a
standalone replica, the host signs without the current members, and none of their guards can object. The relay is the
one place where both meet, so each replica reports its membership numbers there.

- A replica is *outdated* for a key if a majority of the listed replicas report a higher number for that key. One liar
  is no majority, so it can shut out no replica that is up to date.
- A replica that reports nothing for a key is not outdated and counts against nobody.
- A report stands until the same replica replaces it, even while that replica is disconnected. A lower number replaces a
  higher one, so that a cluster can be rebuilt from scratch.

When the node connects, so do all replicas, and an outdated one may be the first. A replica is therefore *unchecked*
while those that have yet to report could still show it to be outdated. That is impossible if its quorum leaves out less
than a majority of the list, so nothing is held up while the list matches the members.
"""

from collections.abc import Collection, Mapping

from cmkms.core.guard.roster_id import majority
from cmkms.privval.memberships import KeyMembership

Reports = Mapping[bytes, tuple[KeyMembership, ...]]
"""The latest report of each listed replica that has sent one, by its identity."""


def newer_number(own: KeyMembership, reports: Reports, listed: int) -> int | None:
    """Return the highest number that a majority of the `listed` replicas have reached, if `own` is outdated."""
    numbers = sorted(_higher_numbers(own, reports).values(), reverse=True)
    return numbers[majority(listed) - 1] if len(numbers) >= majority(listed) else None


def is_unchecked(own: KeyMembership, reports: Reports, listed: int, awaited: Collection[bytes]) -> bool:
    """Return True if the reports of the `awaited` replicas could still show that `own` is outdated."""
    outside_quorum = listed - own.needed
    possibly_higher = {*_higher_numbers(own, reports), *awaited}
    return min(outside_quorum, len(possibly_higher)) >= majority(listed)


def _higher_numbers(own: KeyMembership, reports: Reports) -> dict[bytes, int]:
    """Return the replicas that report a higher number for the same key, with one number for each."""
    return {
        replica: other.number
        for replica, report in reports.items()
        for other in report
        if (other.chain_id, other.address) == (own.chain_id, own.address) and other.number > own.number
    }
