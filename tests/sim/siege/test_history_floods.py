"""Check that a malicious replica cannot erase or crowd out what another replica has recorded.

The observer is "a", whose honest peer is "b". Each flood is something that "c" can report, or make happen, at will.
"""

from itertools import count

import pytest
from msgspec.structs import replace

from cmkms.common.reports import Delays, LinkReport, Maintenance, SignEvent, SpanReport, Stage, Stall, Timings
from cmkms.diagnosis.history_writer import HISTORY_SECONDS
from cmkms.monitoring.history import History, read_history
from cmkms.monitoring.miss_causes import MissCause
from cmkms.monitoring.missed_blocks import MissRun
from cmkms.monitoring.on_chain import Block, Presence
from cmkms.monitoring.recent_activity import RecentActivity
from cmkms.monitoring.status import PeerGuardStatus
from cmkms.monitoring.times import rfc3339
from tests.support.statuses import CHAIN, STATUS

NAME = CHAIN.chain_id
ROUNDS = 1100
"""More entries than any topic holds."""


def refusal(height, reason="conflict", who="node"):
    return SignEvent(NAME, "prevote", height, 0, 2, b"", who, "refused", reason, "")


class Observer:
    """A replica's history and recent requests, in virtual time."""

    def __init__(self, folder):
        self.now = 1_800_000_000.0
        self.status = STATUS
        self.disks = {}
        self.history = History(folder / "history", lambda: self.now)
        self.recent = RecentActivity("a", [NAME], self.history.request, lambda: self.now)
        self.history.load()
        self.see()

    def see(self, **changed):
        """Take the next sample of the status, with these fields changed."""
        self.now += HISTORY_SECONDS
        self.status = replace(self.status, **changed)
        self.history.record_changes(self.status, self.disks)

    def see_peer(self, name, **changed):
        self.see(peers=tuple(replace(one, **changed) if one.id == name else one for one in self.status.peers))

    def see_chain(self, **changed):
        self.see(chains=(replace(CHAIN, **changed),))

    def miss(self, height, cause):
        self.history.missed(NAME, MissRun(height, height, cause, "", rfc3339(self.now)))

    def saved(self):
        self.history.write()
        return [entry.text for entry in read_history(self.history.path)]

    def live_through_incident(self):
        """Record one event of every sort, and return the entries."""
        self.history.note("note", "a started")
        self.history.announce(0)
        self.disks = {"a": 0.06, "b": 0.07}
        self.recent.record_request(refusal(21))
        self.recent.receive_requests("b", 0.0, (refusal(22),))
        self.miss(21, MissCause.NODE_LATE)
        self.see_peer("b", guards=(PeerGuardStatus(NAME, "fused", 1, 60, 20, 0, 2),))
        self.see_peer("b", connected=False)
        self.see_peer("c", connected=False)
        self.see_chain(can_sign=False)
        self.see(leader_id="a", term=8)
        self.see(peers=STATUS.peers, chains=STATUS.chains)
        return self.saved()


def toggle_guards(observer, chains, number):
    state = ("armed", "fused")[number % 2]
    # Different reasons keep the chains from sharing an entry.
    guards = (PeerGuardStatus(name, state, 1, 1, 1, 0, 2, reason="x" * at) for at, name in enumerate(chains))
    observer.see_peer("c", guards=tuple(guards))


def toggle_its_guard(observer, number):
    toggle_guards(observer, [NAME], number)


def reconnect(observer, number):
    observer.see_peer("c", connected=bool(number % 2))


def force_elections(observer, number):
    observer.see(leader_id="c", term=9 + number)


def toggle_its_disk(observer, number):
    observer.disks["c"] = number % 2
    observer.see()


def invent_requests(observer, number):
    observer.recent.receive_requests("c", 0.0, (refusal(100 + number),))
    observer.see()


def announce_maintenance(observer, _number):
    observer.history.maintain(Maintenance(int(observer.now), int(observer.now) + 60))
    observer.see()


def toggle_a_notice(observer, number):
    observer.see_chain(notice="something" * (number % 2))


def change_membership(observer, number):
    observer.see_chain(guard=replace(CHAIN.guard, generation=2 + number))


def cause_missed_blocks(observer, number):
    observer.miss(100 + number, (MissCause.NO_NODE, MissCause.NOT_INCLUDED)[number % 2])
    observer.see()


FLOODS = (
    *(toggle_its_guard, reconnect, force_elections, toggle_its_disk, invent_requests),
    *(announce_maintenance, toggle_a_notice, change_membership, cause_missed_blocks),
)


@pytest.fixture
def observer(tmp_path):
    return Observer(tmp_path)


def test_guards_for_invented_chains_do_not_erase_the_history(observer):
    incident = observer.live_through_incident()
    for number in range(14):
        toggle_guards(observer, [f"invented-{at}" for at in range(250)], number)
    assert observer.saved() == incident


@pytest.mark.parametrize("flood", FLOODS)
def test_flood_evicts_no_earlier_entry(observer, tmp_path, flood):
    incident = observer.live_through_incident()
    for number in range(ROUNDS):
        flood(observer, number)
    saved = observer.saved()
    assert saved[: len(incident)] == incident
    assert len(incident) < len(saved) < ROUNDS
    assert Observer(tmp_path).saved() == saved


def test_full_history_of_an_earlier_release_outlasts_every_flood(tmp_path):
    earlier = [f"event {number}" for number in range(1000)]
    lines = (f'{{"time":"2026-01-01T00:00:00.000Z","kind":"note","text":"{text}","until":0}}\n' for text in earlier)
    (tmp_path / "history").write_text("".join(lines))
    observer = Observer(tmp_path)
    for flood in FLOODS:
        for number in range(4):
            flood(observer, number)
    assert observer.saved()[:1000] == earlier


def test_entries_about_ever_new_members_are_bounded(observer):
    incident = observer.live_through_incident()
    for number in range(2400):
        observer.history.check_disks({f"c{number // 200}": 1 - number % 2})
    saved = observer.saved()
    assert saved[: len(incident)] == incident
    assert len(saved) <= len(incident) + 2000


def test_longest_entries_leave_the_file_readable(observer):
    for _ in range(1000):
        observer.history.note("note", "\N{BOMB}" * 1000)
    assert len(observer.saved()) == 1000


def test_floods_do_not_push_a_local_event_off_the_status_page(observer):
    observer.recent.record_request(refusal(21))
    [refused] = observer.history.latest
    for flood in FLOODS:
        for number in range(20):
            flood(observer, number)
    assert refused in observer.history.latest


@pytest.mark.parametrize("reason", ["conflict", "regression"])
def test_invented_requests_do_not_suppress_the_entry_for_a_local_one(observer, reason):
    observer.recent.receive_requests("c", 0.0, tuple(refusal(100 + number, reason) for number in range(50)))
    observer.recent.record_request(refusal(21, reason))
    assert observer.saved()[-1].startswith("Refused: prevote 21/0")


def test_flood_causes_few_writes_and_delays_no_other_entry(observer):
    history = observer.history
    writes = 0
    started = observer.now
    numbers = count()
    while observer.now < started + 600:
        toggle_its_guard(observer, next(numbers))
        if not history.is_written:
            history.write()
            writes += 1
    assert writes <= 30 + 10
    observer.now += 60
    assert not history.is_written
    history.write()
    observer.recent.record_request(refusal(21))
    assert not history.is_written


def test_reports_do_not_crowd_out_local_requests_and_measurements(observer):
    recent = observer.recent
    link = LinkReport(NAME, "node", 0.01)
    recent.record_link(link)
    recent.record_span(NAME, Stall(Stage.DISK), 0.01)
    recent.record_span(NAME, Stall(Stage.QUORUM), 1.0)
    recent.record_request(refusal(21))
    before = recent.evidence(NAME)
    for number in range(300):
        observer.now += 0.5
        spans = SpanReport(NAME, Stage.DISK, "", 0.01, 0.0), SpanReport(NAME, Stage.LEADER, "", 0.3, 0.0)
        recent.receive_timings("c", Timings(spans, (LinkReport(NAME, f"invented-{number}", 0.5),)))
        recent.receive_delays("c", Delays(ages=(1000.0 * (number % 2),)))
        recent.receive_requests("c", 0.0, (refusal(100, who=f"invented-{number}"),))
    after = recent.evidence(NAME)
    assert {*before.requests} <= {*after.requests}
    assert {*before.spans} <= {*after.spans}
    assert (recent.nodes.links[NAME]["a", "node"], recent.nodes.heights[NAME]["node"]) == (link, 21)
    assert (len(after.requests), len(recent.nodes.links[NAME]), len(recent.nodes.heights[NAME])) == (120, 64, 64)


def test_invented_chain_reset_does_not_erase_the_misses_that_the_blocks_showed(observer):
    recent = observer.recent
    blocks = observer.recent.blocks[NAME]
    blocks.observe({1_000_000: Block(Presence.MISSED, 0, observer.now)}, observer.now, 10.0)
    blocks.settle(recent.evidence(NAME))
    [missed] = blocks.runs
    signed = (replace(refusal(height), result="signed", reason="") for height in (1_000_001, 1))
    recent.receive_requests("c", 0.0, tuple(signed))
    assert blocks.runs == [missed]
