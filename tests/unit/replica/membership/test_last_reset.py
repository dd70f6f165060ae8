"""How a guard dates the last watermark reset. It disregards the blocks and the precommits from before that time."""

import pytest
from msgspec.structs import replace

from cmkms.core.guard.roster import Watermark
from cmkms.core.membership.signed_statements import Approval, MembershipProof
from cmkms.core.votes.hrs import end_of
from cmkms.replica.filters.watermark_reset import WatermarkReset
from cmkms.replica.membership.history import last_reset
from tests.support.guard_records import record
from tests.support.voters import first, machines, sign

RESET_TO = end_of(2)
WRITTEN_AT = 900
RECORD = replace(record(RESET_TO), member_id="a", sign_bytes=None, accepted_at=WRITTEN_AT)


def elected(names, number=2, *, lowered=True, **approved_at):
    before = first(names, len(names) // 2 + 1)
    roster = replace(before, number=number, begins=Watermark(RESET_TO), lowered=lowered)
    approvals = tuple(
        sign(name)(Approval(before.id.hash, machines(names), roster.needed, at, RESET_TO))
        for name, at in approved_at.items()
    )
    return MembershipProof(before, roster, ballot=1, votes=(), approvals=approvals)


def test_latest_reset_is_dated_by_the_local_operators_approval():
    proofs = [elected("abc", 2, a=100), elected("abc", 3, a=200, b=250), elected("abc", 4, lowered=False)]
    assert last_reset(proofs, RECORD) == WatermarkReset(200)


@pytest.mark.parametrize(
    ("names", "height", "is_exact"),
    [
        pytest.param("a", 2, True, id="standalone and unused"),
        pytest.param("a", 3, False, id="standalone and used"),
        pytest.param("abc", 2, False, id="cluster"),
    ],
)
def test_without_an_approval_the_last_write_is_exact_only_for_an_unused_standalone_guard(names, height, is_exact):
    reset = last_reset([elected(names)], replace(RECORD, hrs=end_of(height)))
    assert reset == WatermarkReset(WRITTEN_AT, is_exact=is_exact)


def test_there_is_no_date_without_a_reset_or_without_a_guard():
    assert last_reset([elected("abc", lowered=False)], RECORD) is None
    assert last_reset([elected("abc", a=100)], None) is None
