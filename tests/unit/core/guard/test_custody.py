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
        pytest.param(exported(1), [ours(2), ours(9)], ours(2), id="reclaim that a quorum has"),
        pytest.param(exported(1), [ours(2)], exported(1), id="reclaim of unknown age"),
        pytest.param(taken(1), [ours(2), taken(1)], taken(2), id="stop that a quorum has"),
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
    assert next_custody(own, reported, quorum=2, is_served=False) == expected


def test_no_report_stops_a_guard_while_a_node_is_served():
    for own, first, second in product([custody for custody in SOME if custody.is_ours], SOME, SOME):
        assert next_custody(own, [first, second], quorum=2, is_served=True).is_ours


def test_stopped_guard_follows_a_peer_that_has_shared_its_stop():
    assert next_custody(exported(1), [ours(2), exported(1)], resumed=[ours(2)], quorum=2, is_served=False) == ours(2)


def test_no_single_report_resumes_a_guard_that_has_not_witnessed_it():
    for own, report in product([custody for custody in SOME if not custody.is_ours], SOME):
        assert not next_custody(own, [report, own], quorum=2, is_served=False).is_ours


@pytest.mark.parametrize("unwitnessed", [exported(1), ours(2)])
def test_one_witnessed_report_changes_nothing_if_two_are_required(unwitnessed):
    reported = [ours(2), unwitnessed, exported(1), exported(1)]
    adopted = next_custody(exported(1), reported, resumed=[ours(2)], min_reports=2, quorum=4, is_served=False)
    assert adopted == exported(1)


def test_two_reports_confirm_the_earlier_of_their_reclaims():
    reported = [ours(9), ours(2)]
    assert next_custody(exported(1), reported, resumed=reported, min_reports=2, quorum=4, is_served=False) == ours(2)


@pytest.mark.parametrize("holder", Holder)
def test_transfer_takes_effect_whatever_one_peer_has_reported(holder):
    for lie in SOME:
        own = next_custody(ours(2), [lie, ours(2)], quorum=2, is_served=False)
        transferred = own.transferred(holder, [lie, own])
        assert transferred.counter < MAX_COUNTER
        assert next_custody(own, [lie, transferred], resumed=[transferred], quorum=2, is_served=False).holder is holder


def test_replicas_that_record_the_same_transfer_agree_on_its_counter():
    assert exported(1).transferred(Holder.OURS, [ours(2), exported(1)]) == ours(2)
    assert ours(2).transferred(Holder.TAKEN, [taken(3), ours(2)]) == taken(3)


def report(custody, **verification):
    initial = with_custody(encode_verification(**verification), custody)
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
