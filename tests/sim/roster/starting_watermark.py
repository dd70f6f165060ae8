"""Check a new roster's starting watermark for every combination of true and false statements from up to five guards."""

from itertools import combinations_with_replacement, product

from cmkms.core.guard.roster import Watermark
from cmkms.core.membership import rules
from cmkms.core.membership.rules import MAX_HEIGHT_LEAD, RosterError
from cmkms.core.votes.hrs import NEVER, end_of
from tests.support.guard_records import hrs

PLACES = (hrs(1, 0, 2), hrs(1, 0, 3), hrs(1, 1, 1))
"""HRS values that include a round change, because the step just below a proposal is never signed."""
STANDS = (Watermark(NEVER), *(Watermark(place, held) for place in PLACES for held in (b"x", b"y", None)))
LIES = (*STANDS, Watermark(end_of(10 * MAX_HEIGHT_LEAD), b"x"))
SIZES = (
    *((1, 1, 0), (2, 2, 1), (3, 2, 0), (3, 3, 0), (3, 3, 1), (4, 3, 1)),
    *((5, 3, 0), (5, 4, 0), (5, 4, 1), (5, 5, 0), (5, 5, 1)),
)
"""(members, threshold, liars). There are always fewer liars than members shared by any two quorums."""


def judge(members, needed, liars):
    """Try every set of statements and return their number, raising `AssertionError` if a signature is missed."""
    # new guard files report nothing
    tried = 0
    new_files = rules.max_false_statements(members, needed, needed)
    for heard in range(needed - new_files, members + 1):
        for true in combinations_with_replacement(STANDS, heard - liars):
            silent = members - heard + liars
            signed = [at for at in product(PLACES, (b"x", b"y")) if may_be_signed(true, *at, silent, needed)]
            top = max((stand.hrs for stand in true), default=NEVER)
            for lies in combinations_with_replacement(LIES, liars):
                tried += 1
                try:
                    begins = rules.starting_watermark(members, needed, (*true, *lies))
                except RosterError:
                    continue  # one more guard must reply first
                story = f"{needed} of {members}: {true}, and false: {lies}: it begins at {begins}"
                assert all(is_kept(begins, *at) for at in signed), f"a signature is missed by {story}"
                moves_nothing = 0 < liars <= rules.max_false_statements(members, needed, heard)
                assert begins.hrs <= top or not moves_nothing, f"a liar moves where it begins by {story}"
                assert begins.hrs.height <= top.height + MAX_HEIGHT_LEAD, (
                    f"a liar moves where it begins, and far, by {story}"
                )
    return tried


def may_be_signed(true, place, held, silent, needed):
    """Return True if a quorum could have accepted this vote.

    A guard that is further ahead may have accepted it earlier, and a silent or lying one may accept it at any time.
    """
    may = sum(stand.hrs > place or (stand.hrs == place and stand.sign_bytes in {held, None}) for stand in true)
    return may + silent >= needed


def is_kept(begins, place, held):
    return begins.hrs > place or (begins.hrs == place and begins.sign_bytes in {held, None})
