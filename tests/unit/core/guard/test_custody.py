"""The rules by which replicas agree on a key's custody, and its encoding in a guard's report."""

from itertools import product

import pytest

from cmkms.core.guard.custody import MAX_COUNTER, MAX_COUNTER_LEAD, NEVER_TRANSFERRED, Custody, Holder, next_custody
from cmkms.core.guard.status import GuardPhase, GuardStatus, encode_verification, with_custody


def ours(counter):
    return Custody(counter)


def exported(counter):
    return Custody(counter, Holder.EXPORTED)


def taken(counter):
    return Custody(counter, Holder.TAKEN)


SOME = [Custody(counter, holder) for counter in (0, 1, 2, MAX_COUNTER_LEAD + 2, MAX_COUNTER) for holder in Holder]


@pytest.mark.parametrize(
    ("own", "reported", "expected"),
    [
        pytest.param(ours(0), [exported(1)], exported(1), id="export"),
        pytest.param(exported(1), [ours(2), exported(1)], ours(2), id="reclaim"),
        pytest.param(ours(2), [exported(1)], ours(2), id="export that was reclaimed"),
        pytest.param(exported(3), [ours(2)], exported(3), id="reclaim that was exported again"),
        pytest.param(ours(0), [exported(1), ours(2)], ours(2), id="missed export and reclaim"),
        pytest.param(ours(2), [exported(2)], exported(2), id="stop wins a tie"),
        pytest.param(exported(2), [ours(2)], exported(2), id="reclaim loses a tie"),
        pytest.param(exported(1), [taken(1)], taken(1), id="takeover wins a tie"),
        pytest.param(ours(0), [exported(MAX_COUNTER_LEAD + 1), ours(0)], ours(0), id="one report far ahead"),
        pytest.param(ours(0), [ours(10**9), exported(10**9 + 1)], exported(10**9 + 1), id="two reports far ahead"),
        pytest.param(ours(0), [exported(MAX_COUNTER + 1)] * 2, ours(0), id="counter out of range"),
    ],
)
def test_guard_adopts_only_a_later_custody(own, reported, expected):
    assert next_custody(own, reported, min_reports=1, is_served=False) == expected


def test_no_report_stops_a_guard_while_a_node_is_served():
    for own, first, second in product([custody for custody in SOME if custody.is_ours], SOME, SOME):
        assert next_custody(own, [first, second], min_reports=1, is_served=True).is_ours


def test_one_report_changes_no_reclaim_if_two_are_required():
    for own, lie, is_served in product(SOME, SOME, (False, True)):
        adopted = next_custody(own, [lie, own], min_reports=2, is_served=is_served)
        assert adopted == own or not adopted.is_ours


def test_two_reports_confirm_the_earlier_of_their_reclaims():
    assert next_custody(exported(1), [ours(9), ours(2)], min_reports=2, is_served=False) == ours(2)


@pytest.mark.parametrize("holder", Holder)
def test_transfer_takes_effect_whatever_one_peer_has_reported(holder):
    for lie in SOME:
        own = next_custody(ours(2), [lie, ours(2)], min_reports=1, is_served=False)
        transferred = own.transferred(holder, [lie, own])
        assert transferred.counter < MAX_COUNTER
        assert next_custody(own, [lie, transferred], min_reports=1, is_served=False).holder is holder


def test_replicas_that_record_the_same_transfer_agree_on_its_counter():
    assert exported(1).transferred(Holder.OURS, [ours(2), exported(1)]) == ours(2)
    assert ours(2).transferred(Holder.TAKEN, [taken(3), ours(2)]) == taken(3)


def report(custody, **verification):
    initial = with_custody(encode_verification(**verification), custody, announces_reclaim=False)
    return GuardStatus("chain", bytes(32), GuardPhase.ARMED, initial=initial)


@pytest.mark.parametrize("custody", SOME[1:])
def test_report_carries_the_custody(custody):
    claim = report(custody, is_intact=True)
    assert (claim.custody, claim.is_ours, claim.is_intact) == (custody, custody.is_ours, custody.is_ours)
    assert claim.reports_transfer


def test_report_of_key_that_never_changed_hands_has_no_custody():
    claim = report(NEVER_TRANSFERRED, skipped=7)
    assert claim.initial == encode_verification(skipped=7)
    assert (claim.custody, claim.is_ours, claim.reports_transfer) == (None, True, False)
