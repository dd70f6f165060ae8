"""Check that a membership change terminates even if members are offline, disruptive or far apart in their promises.

`tests/sim/cluster/test_membership_turns.py` covers members that disagree on whose turn it is.
"""

from contextlib import suppress
from itertools import combinations

from cmkms.core.membership.rules import FIRST_BALLOT, LEGACY_BALLOT, MAX_BALLOT_INCREMENT, RosterError
from cmkms.core.membership.signed_statements import PromiseRecord
from cmkms.replica.membership import ballot_leader
from tests.support.voters import first

SIZES = ((1, 1), (3, 2), (3, 3), (5, 3), (5, 4), (5, 5))
APART = ((0, 0), (0, 7), (3, MAX_BALLOT_INCREMENT + 200), (0, 2 * MAX_BALLOT_INCREMENT + 500))
"""The ballots promised by the even and the odd guards."""
TRIES = 4
"""The number of times that a leader asks for a promise per turn."""


def search(members, needed):
    """Try every set of connected members and every disruptor. Return the case count and the most turns needed."""
    before = first("abcde"[:members], needed)
    tried = 0
    longest = 0
    names = tuple(member.id for member in before.members)
    for there in (some for size in range(needed, members + 1) for some in combinations(names, size)):
        for liar in ("", *(name for name in names if name not in there)):
            for promised in APART:
                guards = {
                    name: PromiseRecord(before, LEGACY_BALLOT + promised[at % 2]) for at, name in enumerate(there)
                }
                turns = next((turn for turn in range(members) if ends(guards, names, FIRST_BALLOT + turn, liar)), None)
                assert turns is not None, (
                    f"a change never ends: {there} of {names}, {liar or 'nobody'} disturbs, {promised}"
                )
                tried = tried + 1
                longest = max(longest, turns + 1)
    return tried, longest


def ends(guards, names, turn, liar):
    """Play the turn of the member that owns ballot `turn`, and return True if a quorum promises its ballot."""
    leader = min(names, key=lambda name: ballot_leader.next_ballot(names, name, turn))
    if leader == liar:
        promise(guards, 2**40)
    if leader not in guards:
        return False
    ballot = ballot_leader.next_ballot(names, leader, 1 + max(guard.promised for guard in guards.values()))
    promise(guards, ballot)
    return sum(guard.promised == ballot for guard in guards.values()) >= guards[leader].outgoing.needed


def promise(guards, ballot):
    """Ask repeatedly, because guards raise their promises only in bounded steps."""
    for name in [*guards] * TRIES:
        with suppress(RosterError):
            guards[name] = guards[name].promise(ballot, None)
