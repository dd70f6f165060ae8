"""How custody is exchanged with peers whose release has no custody counter."""

from cmkms.cluster.compat import UncountedCustody
from cmkms.core.guard.custody import Custody, Holder
from cmkms.core.guard.initial_watermark import InitialWatermark, WatermarkKind
from cmkms.core.guard.status import GuardPhase, GuardStatus, with_custody
from cmkms.core.votes.hrs import end_of


def claim(initial):
    return GuardStatus("chain", bytes(32), GuardPhase.ARMED, initial=initial)


SIGNING = claim(InitialWatermark(WatermarkKind.STATE, end_of(7)))
STOPPED = claim(InitialWatermark(WatermarkKind.NEVER_SIGNED, end_of((1 << 61) - 1)))
RECLAIMED = claim(InitialWatermark(WatermarkKind.STATE, end_of(7), accepted_at=1))


def reclaimed():
    uncounted = UncountedCustody()
    uncounted.reclaimed(["old"])
    return uncounted


def test_stop_counts_as_a_new_export():
    assert UncountedCustody().interpret(Custody(2), {"old": STOPPED}) == [Custody(2, Holder.EXPORTED)]


def test_announced_reclaim_supersedes_only_the_stop_that_the_peer_was_seen_to_follow():
    uncounted = UncountedCustody()
    taken = Custody(3, Holder.TAKEN)
    claims = {"old": RECLAIMED, "late": STOPPED}
    assert not uncounted.update(taken, claims)
    assert uncounted.interpret(taken, claims) == []
    uncounted.update(taken, {"old": STOPPED})
    assert uncounted.interpret(taken, {"old": SIGNING}) == []
    assert uncounted.interpret(taken, claims) == [Custody(4)]
    assert uncounted.interpret(Custody(4), claims) == uncounted.interpret(Custody(5, Holder.EXPORTED), claims) == []


def test_peer_that_is_still_stopped_from_an_earlier_export_cannot_undo_a_later_one():
    uncounted = reclaimed()
    exported = Custody(3, Holder.EXPORTED)
    assert not uncounted.update(exported, {"old": STOPPED})
    assert uncounted.interpret(exported, {"old": STOPPED}) == [exported]
    assert uncounted.interpret(exported, {"old": RECLAIMED}) == []


def test_reclaim_is_announced_only_while_a_member_that_missed_it_is_connected():
    uncounted = reclaimed()
    assert not uncounted.update(Custody(2), {})
    assert uncounted.interpret(Custody(2), {"old": STOPPED}) == []
    assert uncounted.update(Custody(2), {"old": STOPPED})


def test_member_that_followed_the_reclaim_can_export_again():
    uncounted = reclaimed()
    assert not uncounted.update(Custody(2), {"old": SIGNING})
    assert uncounted.interpret(Custody(2), {"old": STOPPED}) == [Custody(2, Holder.EXPORTED)]


def test_reclaim_is_not_announced_once_a_later_export_is_known():
    later = claim(with_custody(SIGNING.initial, Custody(3, Holder.EXPORTED), announces_reclaim=False))
    assert not reclaimed().update(Custody(2), {"old": STOPPED, "new": later})


def test_peer_with_a_counter_is_taken_at_its_word_and_needs_no_announcement():
    for custody in (Custody(1, Holder.EXPORTED), Custody(4)):
        counted = claim(with_custody(SIGNING.initial, custody, announces_reclaim=False))
        assert reclaimed().interpret(Custody(2), {"new": counted}) == [custody]
        assert reclaimed().update(Custody(2), {"old": STOPPED, "new": counted})
        assert not reclaimed().update(Custody(2), {"old": counted})
