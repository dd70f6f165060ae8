"""Check that a membership change terminates even if members are offline, disruptive or disagree on who leads."""

from contextlib import suppress
from itertools import combinations

from cmkms.core.membership.rules import MAX_BALLOT_INCREMENT, OLD_BALLOT, RosterError
from cmkms.core.membership.signed_statements import PromiseRecord
from cmkms.replica.membership import ballot_leader
from tests.support.voters import first

SIZES = ((1, 1), (3, 2), (3, 3), (5, 3), (5, 4), (5, 5))
APART = ((0, 0, 0), (0, 7, 1), (3, MAX_BALLOT_INCREMENT + 200, 2), (0, 2 * MAX_BALLOT_INCREMENT + 500, 0))
"""The ballots promised by the even and the odd guards, and the number of turns by which the odd ones lag."""
TRIES = 4
"""The number of ballots that a leader starts per turn."""
ROUNDS = 5
"""The number of leader rotations allowed, in which each member leads for 1, 2, 4, 8 and 16 turns."""


def search(members, needed):
    """Try every set of connected members and every disruptor. Return the case count and the most turns needed."""
    before, tried, longest = first("abcde"[:members], needed), 0, 0
    names = tuple(member.id for member in before.members)
    for there in (some for size in range(needed, members + 1) for some in combinations(names, size)):
        for liar in ("", *(name for name in names if name not in there)):
            for *promised, late in APART:
                guards = {name: PromiseRecord(before, OLD_BALLOT + promised[at % 2]) for at, name in enumerate(there)}
                turns = next(
                    (turn for turn in range((2**ROUNDS - 1) * members) if ends(guards, names, turn, late, liar)), None
                )
                assert turns is not None, (
                    f"a change never ends: {there} of {names}, {liar or 'nobody'} disturbs, {promised}, {late}"
                )
                tried, longest = tried + 1, max(longest, turns + 1)
    return tried, longest


def ends(guards, names, turn, late, liar):
    """Play one turn, in which each guard follows only its current leader, and return True if a ballot completes."""
    led_by = {name: ballot_leader.leader(names, max(turn - late * (at % 2), 0)) for at, name in enumerate(guards)}
    return any(leads(guards, led_by, leader, liar) for leader in guards if led_by[leader] == leader)


def leads(guards, led_by, leader, liar):
    needed = next(iter(guards.values())).left.needed
    ballot = OLD_BALLOT
    for _ in range(TRIES):
        ballot = 1 + max(ballot, *(guard.promised for guard in guards.values()))
        # A leader repeats its request, because guards raise their ballot only in bounded steps.
        for _ in range(TRIES):
            for name in guards:
                if led_by[name] == liar:
                    promise(guards, name, guards[name].promised + MAX_BALLOT_INCREMENT)
                elif led_by[name] == leader:
                    promise(guards, name, ballot)
        if sum(guards[name].promised == ballot and led_by[name] == leader for name in guards) >= needed:
            return True
    return False


def promise(guards, name, ballot):
    with suppress(RosterError):
        guards[name] = guards[name].promise(ballot, None)
