"""Counting the heights that this validator missed, from local signatures, peer reports and the chain."""

from cmkms.monitoring.missed_blocks import MissedBlocks
from cmkms.monitoring.on_chain import Block, OnChain, Presence
from cmkms.monitoring.recent_activity import RecentActivity
from tests.support.reports import sign_event


def votes(*signed):
    """Return the missed and counted heights after these `(height, kind, seconds waited)` signatures."""
    found = MissedBlocks(lambda: 0.0)
    for height, kind, waited in signed:
        found.signed(sign_event("c-1", kind, height=height), waited, 0.0)
    return found.tally(None)


def in_time(*heights):
    return [(height, kind, 0.01) for height in heights for kind in ("prevote", "precommit")]


def test_timely_precommit_is_not_missed():
    assert votes(*in_time(10, 11, 12, 13)) == (0, 2)


def test_absent_or_late_precommit_is_missed():
    without = (11, "prevote", 0.01)
    late = (12, "precommit", 5.5)
    assert votes(*in_time(10), without, late, *in_time(13, 16, 17)) == (4, 6)


def test_count_restarts_after_testnet_reset():
    assert votes(*in_time(5000, 5001, 5003, 1, 2, 3)) == (0, 1)


def test_nil_heights_are_counted_until_a_vote_for_a_block():
    found = MissedBlocks(lambda: 0.0)
    for height, round_, block in ((10, 0, b""), (11, 0, b""), (11, 1, b""), (12, 0, b"")):
        found.signed(sign_event("c-1", "precommit", height=height, round=round_, block_hash=block), 0.01, 0.0)
    assert (found.nil_heights, found.tally(None)[0]) == (3, 0)
    found.signed(sign_event("c-1", "precommit", height=12, round=1, block_hash=b"a block"), 0.01, 0.0)
    assert found.nil_heights == 0


class Observer:
    """A replica that receives a steady stream of signature reports from its peers."""

    def __init__(self):
        self.now = 1000.0
        self.recent = RecentActivity("a", ["c-1"], lambda _request: None, clock=lambda: self.now)

    def reports(self, member, *heights):
        for height, kind, _ in in_time(*heights):
            self.now += 0.5
            self.recent.receive_requests(member, 0.0, (sign_event("c-1", kind, height=height),))

    @property
    def missed(self):
        return self.recent.blocks["c-1"].tally(None)[0]


def test_gap_in_peer_reports_is_not_counted_as_missed():
    observer = Observer()
    observer.reports("b", 10, 11, 12)
    observer.now += 40.0  # hung or partitioned
    observer.reports("b", 52, 53, 54)
    assert observer.missed == 0


def test_unanswered_requests_during_a_gap_are_missed():
    observer = Observer()
    observer.reports("b", 10, 11, 12)
    for height in range(13, 20):
        observer.now += 5.0
        observer.recent.record_request(sign_event("c-1", "prevote", height=height, result="gone", seconds=5.0))
    observer.reports("b", 20, 21)
    assert observer.missed == 7


def test_only_unanswered_requests_are_missed_after_a_peer_dies():
    observer = Observer()
    observer.reports("b", 10, 11, 12)
    observer.recent.peer_down("b")  # It signed height 13 but never reported it.
    observer.reports("c", 14, 15)
    assert observer.missed == 0
    observer.recent.peer_down("c")
    for height in (17, 18):
        observer.recent.record_request(sign_event("c-1", "prevote", height=height, result="gone", seconds=5.0))
    observer.reports("b", 19, 20)
    assert observer.missed == 2


def test_late_report_from_a_peer_counts():
    observer = Observer()
    observer.reports("b", 10, 11, 12)
    for height, kind, _ in in_time(14):
        observer.recent.record_request(sign_event("c-1", kind, height=height))
    observer.reports("b", 13)
    observer.reports("a", 15)
    assert observer.missed == 0


def sign(found, *heights):
    for height, kind, waited in in_time(*heights):
        found.signed(sign_event("c-1", kind, height=height, block_hash=b"block"), waited, 0.0)


def shown(presence, *heights):
    return dict.fromkeys(heights, Block(presence, round=0, time=None))


def test_outage_without_requests_is_counted_from_the_chain():
    found = MissedBlocks(lambda: 0.0)
    sign(found, 10, 11, 12)
    found.observe(shown(Presence.MISSED, *range(13, 26)), 0.0, 10.0)
    assert found.tally(None)[0] == 13
    sign(found, 20, 21, 27, 28)  # The node replays heights that the chain has passed.
    assert found.tally(None)[0] == 14


def test_chain_overrides_a_gap_in_the_requests():
    found = MissedBlocks(lambda: 0.0)
    sign(found, 10, 11, 20, 21)
    found.observe(shown(Presence.OUTSIDE, *range(12, 16)) | shown(Presence.SIGNED, *range(16, 21)), 0.0, 10.0)
    assert found.tally(None) == (0, 6)


def test_tally_follows_the_chains_count_which_resets_on_jail():
    found = MissedBlocks(lambda: 0.0)
    sign(found, 10, 11, 31)
    assert found.tally(None) == (19, 20)
    assert found.tally(OnChain(window=10_000, missed=0)) == (0, 20)
    assert found.tally(OnChain(window=30, missed=21)) == (21, 30)


def test_absurd_height_from_a_node_is_dropped_at_the_next_report():
    found = MissedBlocks(lambda: 0.0)
    found.observe(shown(Presence.MISSED, 10**15), 0.0, 10.0)
    found.observe(shown(Presence.SIGNED, 12), 1.0, 10.0)
    assert found.tally(None)[0] == 0
