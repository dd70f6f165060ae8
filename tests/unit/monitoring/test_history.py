"""The event history for operators: what is recorded, deduplication, maintenance windows and persistence."""

import pytest
from msgspec.structs import replace

from cmkms.common.reports import Maintenance
from cmkms.diagnosis.views.tables import replica_rows
from cmkms.monitoring.history import MAX_FILE_BYTES, History, read_history
from cmkms.monitoring.miss_causes import MissCause
from cmkms.monitoring.missed_blocks import MissRun
from cmkms.monitoring.on_chain import OnChain
from cmkms.monitoring.recent_activity import RecentActivity
from cmkms.monitoring.status import LeaseStatus
from cmkms.monitoring.timeline import CompletedRequest
from cmkms.problems import Verbatim
from tests.support.call_counts import count_calls
from tests.support.reports import sign_event
from tests.support.statuses import CHAIN, STATUS, found, judged, peer

LEASE_OF_C = LeaseStatus("c", epoch=8, remaining_seconds=0.3)


def kept(path):
    return [entry.text for entry in read_history(path)]


def test_records_leader_changes_and_lost_votes(tmp_path):
    history = History(tmp_path / "history", clock=lambda: 1_700_000_000.0)
    history.record_changes(STATUS, {})
    gone = peer("b", connected=False, detail="the connection broke")
    history.record_changes(
        replace(STATUS, leader_id="c", term=8, lease=LEASE_OF_C, peers=(gone, peer("c"))), {"c": 0.06}
    )
    lost = sign_event(
        "testnet-1",
        "prevote",
        height=21,
        who="x",
        result="gone",
        reason="outage",
        detail="2 of 3 guards are needed",
        seconds=5.0,
    )
    for _ in range(3):
        history.request(CompletedRequest(when=1_700_000_005.0, at="a", event=lost, waited=5.0))
    history.write()
    assert kept(tmp_path / "history") == [
        "The disk on c is slow: writes take 60 ms",
        "c is the leader (term 8) in place of b",
        "b is offline: the connection broke",
        "No signature: prevote 21/0 on testnet-1 within 5.0 s: 2 of 3 guards are needed",
    ]


def test_history_and_status_give_both_times_when_a_slow_leader_is_replaced(tmp_path):
    history = History(tmp_path / "history")
    reason = "because b was slow: 380 ms per signature, against 2.0 ms"
    stepping_down = replace(STATUS, term=8)
    moved = replace(stepping_down, leader_id="c", lease=LEASE_OF_C, handover=reason)
    for status in (STATUS, stepping_down, moved):
        history.record_changes(status, {})
    assert [entry.text for entry in history.latest] == [f"c is the leader (term 8) {reason}"]
    assert [(row.id, row.notes) for row in replica_rows(moved) if row.notes] == [("c", (f"took over {reason}",))]


def test_missed_blocks_are_grouped_by_cause(tmp_path):
    history = History(tmp_path / "history")
    misses = [(height, MissCause.NO_NODE) for height in range(10, 80)] + [(80, MissCause.NODE_LATE)]
    for height, cause in (*misses, *((height, MissCause.NOT_INCLUDED) for height in range(90, 5000, 2))):
        history.missed("c-1", MissRun(height, height, cause, "", "2026-12-21T08:00:00.000Z"))
    history.write()
    assert kept(tmp_path / "history") == [
        "Missed 70 blocks (10 to 79) on c-1: no node was connected",
        "Missed block 80 on c-1: the node asked for the vote too late",
        "Missed 2455 of the blocks from 90 to 4998 on c-1: the vote was signed in time, but not included",
    ]


def test_jail_unjail_and_tombstone_are_each_recorded_once(tmp_path):
    history = History(tmp_path / "history")
    jailed = replace(CHAIN, notice="until noon", on_chain=OnChain(is_jailed=True))
    tombstoned = replace(CHAIN, notice="for good", on_chain=OnChain(is_jailed=True, is_tombstoned=True))
    for chain in (jailed, jailed, replace(CHAIN, on_chain=OnChain()), tombstoned, tombstoned):
        history.record_changes(replace(STATUS, chains=(chain,)), {})
    assert [event.text for event in history.latest][::-1] == [
        "JAILED on testnet-1: until noon",
        "Unjailed on testnet-1",
        "TOMBSTONED on testnet-1: for good",
    ]


def test_records_why_signing_stopped_and_when_it_resumed(tmp_path):
    history = History(tmp_path / "history")
    unable = judged(found(obstacle=Verbatim("b (not connected)")))
    for status in (STATUS, unable, unable, unable, STATUS):
        history.record_changes(status, {})
    assert [event.text for event in history.latest][::-1] == [
        "Cannot sign for testnet-1: b (not connected)",
        "Signing resumed for testnet-1",
    ]


def test_election_is_one_entry(tmp_path):
    history = History(tmp_path / "history")
    election = replace(STATUS, leader_id="", lease=None, chains=(replace(CHAIN, can_sign=False),))
    for status in (STATUS, election, replace(STATUS, leader_id="c", term=8)):
        history.record_changes(status, {})
    [entry] = history.latest
    assert entry.text.startswith("c is the leader (term 8) in place of b")


def test_consecutive_refusals_of_a_lagging_node_are_one_entry(tmp_path):
    history = History(tmp_path / "history")
    for height in (*range(21, 500), 1000):
        past = sign_event(
            "testnet-1", "prevote", height=height, who="x", result="refused", reason="regression", detail="it is signed"
        )
        history.request(CompletedRequest(1_700_000_000.0 + 6 * height, "a", past, 0.0))
    assert [(event.kind, event.text.partition(" on ")[0]) for event in history.latest] == [
        ("doubt", "Refused: prevote 1000/0"),
        ("doubt", "Refused: prevote 21/0"),
    ]


def test_missing_node_is_recorded_only_after_several_checks(tmp_path):
    history = History(tmp_path / "history")
    unasked = replace(STATUS, chains=(replace(CHAIN, connections=(), served=0),))
    for status in (STATUS, unasked, STATUS, *[unasked] * 20, STATUS, STATUS):
        history.record_changes(status, {})
    assert [event.text for event in history.latest][::-1] == [
        "No node is connected, so nothing is being signed for testnet-1",
        "A node is connected for testnet-1",
    ]


def test_outage_lasts_until_the_next_signature(tmp_path):
    """The node retries every 5 s, so each attempt on its own looks short."""
    now = 1_700_000_000.0
    history = History(tmp_path / "history")
    recent = RecentActivity("a", ["testnet-1"], history.request, lambda: now)
    asked = sign_event(
        "testnet-1",
        "prevote",
        height=21,
        who="x",
        result="gone",
        reason="outage",
        detail="2 of 3 guards are needed",
        seconds=5.0,
    )
    for _ in range(16):
        now += 5.0
        recent.record_request(asked)
    assert recent.requests.unanswered_seconds("testnet-1") == 80.0
    now += 1.8
    recent.record_request(replace(asked, result="signed", reason="", detail="", seconds=1.8))
    assert history.latest[0].text == "Late: prevote 21/0 on testnet-1 was signed after 1 min 21 s"
    assert recent.requests.unanswered_seconds("testnet-1") == 0.0


class TestMaintenance:
    NOW = 1_700_000_000

    @pytest.fixture
    def history(self, tmp_path):
        return History(tmp_path / "history", clock=lambda: self.NOW)

    def test_latest_announcement_wins_and_survives_restart(self, history, tmp_path):
        """The replica that received the announcement may be restarted during the maintenance window."""
        history.maintain(Maintenance(self.NOW - 60, self.NOW + 3600))
        history.maintain(Maintenance(self.NOW - 120, self.NOW - 120))
        assert history.maintained_until == "2023-11-14T23:13:20.000Z"
        history.write()
        again = History(tmp_path / "history", clock=lambda: self.NOW)
        again.load()
        assert again.maintained_until == history.maintained_until
        again.announce(60)
        again.announce(0)  # within the same second
        assert not again.maintained_until
        assert [event.text for event in again.latest][::2] == [
            "Maintenance ended",
            "Maintenance until 2023-11-14 23:13 UTC",
        ]

    def test_announcement_from_the_future_is_ignored(self, history, tmp_path):
        ahead = History(tmp_path / "history", clock=lambda: self.NOW + 7200)
        ahead.announce(3600)
        ahead.write()
        history.load()
        assert not history.maintained_until
        history.maintain(Maintenance(self.NOW, self.NOW + 60))
        assert history.maintained_until
        history.announce(0)
        assert not history.maintained_until

    def test_no_replica_can_silence_alerts_indefinitely(self, history):
        for announced, until in ((self.NOW + 3600, self.NOW + 7200), (self.NOW, self.NOW + 25 * 3600)):
            history.maintain(Maintenance(announced, until))
            assert not history.maintained_until


@pytest.mark.parametrize("topic", ["local", "reports kms-1", "reports kms-{}"])
def test_first_entry_after_loading_an_oversized_file_is_cheap(tmp_path, topic):
    """An entry is added on the event loop, so a backlog of evictions would delay votes."""
    path = tmp_path / "history"
    line = '{{"time": "2026-01-01T00:00:00.000Z", "kind": "note", "text": "{}", "topic": "{}"}}\n'
    path.write_text("".join(line.format(number, topic.format(number)) for number in range(4000)))
    history = History(path)
    history.load()
    assert count_calls(lambda: history.note("note", "new", topic.format(0))) < 10_000
    history.write()
    assert kept(path)[-2:] == ["3999", "new"]


def test_last_entries_are_read_despite_a_corrupt_line_among_them(tmp_path):
    path = tmp_path / "history"
    line = '{{"time": "2026-01-01T00:00:00.000Z", "kind": "note", "text": "{}"}}\n'
    path.write_text(line.format("a") + line.format("b") + "[[[\n" + line.format("c"))
    assert [entry.text for entry in read_history(path, last=2)] == ["b", "c"]


def test_corrupt_line_is_ignored_and_file_size_is_bounded(tmp_path):
    path = tmp_path / "history"
    path.write_bytes(b'{"time": "2026-01-01T00:00:00.000Z", "kind": "note", "text": "old"}\n\xff\x00[[[[{"time": "20')
    history = History(path)
    history.load()
    history.note("note", "new")
    history.write()
    assert kept(path) == ["old", "new"]
    for number in range(3000):
        history.note("note", f"{number:04}" * 4000)
    history.write()
    assert path.stat().st_size <= MAX_FILE_BYTES
    assert kept(path)[-1].startswith("2999")


def test_same_event_on_many_chains_is_one_entry(tmp_path):
    """A later occurrence gets its own entry, because it may have a different cause."""
    now = 1_700_000_000.0
    history = History(tmp_path / "history", lambda: now)
    names = [f"chain-{number}" for number in range(30)]
    good = replace(STATUS, chains=tuple(replace(CHAIN, chain_id=name) for name in names))
    lost = judged(*(found(chain, obstacle=Verbatim("b")) for chain in good.chains))
    begins = judged(*(found(one, obstacle=Verbatim(f"`begin {one.chain_id}`")) for one in good.chains)).chains
    for status in (good, lost, lost, good):
        now += 1
        history.record_changes(status, {})
    for name in names:
        event = sign_event(
            name, "prevote", height=21, who="x", result="gone", reason="outage", detail="why", seconds=5.0
        )
        history.request(CompletedRequest(now, "a", event, 5.0))
    now += 60
    for status in (lost, lost):
        history.record_changes(status, {})
    for name in names:
        event = sign_event(
            name, "prevote", height=21, who="x", result="refused", reason="sealed", detail=f"above {name[6:]}"
        )
        history.request(CompletedRequest(now, "a", event, 0.0))
    for status in (good, *[replace(good, chains=tuple(begins))] * 2):
        history.record_changes(status, {})
    assert [entry.text for entry in history.latest][::-1] == [
        "Cannot sign for chain-0, chain-1, chain-2 and 27 more: b",
        "Signing resumed for chain-0, chain-1, chain-2 and 27 more",
        f"No signature: {', '.join(f'prevote 21/0 on chain-{n} within 5.0 s' for n in range(3))} and 27 more: why",
        "Cannot sign for chain-0, chain-1, chain-2 and 27 more: b",
        "Refused for chain-0, chain-1, chain-2 and 27 more: above \u2026",
        "Signing resumed for chain-0, chain-1, chain-2 and 27 more",
        "Cannot sign for chain-0, chain-1, chain-2 and 27 more: `begin CHAIN`",
    ]
