"""What a relay keeps of its replicas' memberships, over time and across a handover."""

import pytest
from msgspec import msgpack

from cmkms.nodes.relay.dispatcher import NodeState
from cmkms.nodes.relay.membership_reports import MembershipReports, Outdated
from cmkms.privval.memberships import KeyMembership

LISTED = (b"a", b"b", b"c")
STANDALONE = KeyMembership("testnet-1", bytes(20), 1, needed=1)
CURRENT = KeyMembership("testnet-1", bytes(20), 2, needed=2)


def barred(reports):
    return {replica for replica, _, _ in reports.barred}


def with_restored_replica():
    reports = MembershipReports(LISTED)
    for replica, membership in zip(LISTED, (STANDALONE, CURRENT, CURRENT), strict=True):
        reports.record(replica, (membership,))
    return reports


def successor_of(reports, listed=LISTED):
    state = msgpack.decode(msgpack.encode(NodeState(memberships=reports.export())), type=NodeState)
    successor = MembershipReports(listed)
    successor.resume(state.memberships)
    return successor


def test_outdated_replica_is_barred_at_once_and_confirmed_once_in_the_second_round():
    reports = with_restored_replica()
    assert barred(reports) == {b"a"}
    assert [reports.confirm() for _ in range(3)] == [set(), {Outdated(b"a", STANDALONE, 2)}, set()]


def test_successor_bars_the_same_replica():
    assert barred(successor_of(with_restored_replica())) == {b"a"}


def test_successor_does_not_count_a_replica_that_it_does_not_list():
    assert not barred(successor_of(with_restored_replica(), listed=(b"a", b"b", b"d")))


@pytest.mark.parametrize("has_waited", [True, False])
def test_successor_waits_for_absent_replicas_only_if_its_predecessor_was_still_waiting(has_waited):
    reports = MembershipReports(LISTED)
    reports.record(b"a", (STANDALONE,))
    if has_waited:
        reports.stop_waiting()
    assert barred(successor_of(reports)) == (set() if has_waited else {b"a"})


def test_successor_of_an_earlier_release_waits_for_the_reports():
    state = msgpack.decode(msgpack.encode({"height": 7, "unvoted": 0, "pub_key": None}), type=NodeState)
    reports = MembershipReports(LISTED)
    reports.resume(state.memberships)
    reports.record(b"a", (STANDALONE,))
    assert barred(reports) == {b"a"}


def test_unchanged_report_ends_the_wait_after_the_node_has_reconnected():
    reports = MembershipReports(LISTED)
    reports.record(b"a", (STANDALONE,))
    reports.record(b"b", ())
    reports.await_all()
    assert barred(reports) == {b"a"}
    reports.record(b"b", ())
    assert not barred(reports)


def test_replicas_that_leave_the_list_are_neither_awaited_nor_counted():
    reports = MembershipReports(LISTED)
    reports.record(b"a", (STANDALONE,))
    reports.use_replicas((b"a", b"d", b"e"))
    for former in (b"b", b"c"):
        reports.record(former, (CURRENT,))
    assert not barred(reports)
