"""Finding the missed blocks and their causes, from a chain's commits and what the replicas saw at the time."""

import pytest

from cmkms.cluster.peers.messages import DelayReport, TimingReport, decode, encode
from cmkms.common.reports import MAX_REPORTED, LinkReport, Reach, RejectedBecause, Stage, Stall
from cmkms.diagnosis.status.patterns import do_others_miss_too
from cmkms.monitoring.link_watch import LinkWatch, Pulse
from cmkms.monitoring.miss_causes import CAUSE_OF, CAUSES, MissCause, code_of, describe
from cmkms.monitoring.missed_blocks import BlockState
from cmkms.monitoring.on_chain import Block, OnChain, Presence
from cmkms.monitoring.recent_activity import RecentActivity
from cmkms.monitoring.timeline import Period
from cmkms.monitoring.times import unix
from cmkms.nodes.rpc.agreement import combine_blocks
from cmkms.problems.manual import remedy_for, search
from tests.support.reports import sign_event

CHAIN = "c-1"
FIRST = 100


class World:
    """A chain with 2 s blocks. Replica b serves the node, and replica a, which we observe, only hears from b."""

    def __init__(self, clock_offset=0.0, *, has_sentry=True):
        self.now = 1e9
        self.height = FIRST - 1
        self._has_sentry = has_sentry
        self.wall_step = 0.0
        self.is_partitioned = False
        clocks = lambda: self.now + clock_offset, lambda: self.now + self.wall_step
        self.a = RecentActivity("a", [CHAIN], lambda _request: None, *clocks)
        self.b = RecentActivity("b", [CHAIN], lambda _request: None, lambda: self.now)
        self.blocks = {}
        self.counted = []
        self.votes = self.a.blocks[CHAIN]
        self.watch = LinkWatch(CHAIN, self.b)
        self.pulse = Pulse(0.0, "node", served_since=0.0)
        self.is_ignored = False
        self.outage = Period(0.0, 0.0)
        self.sample()

    def sample(self):
        start, end = self.outage
        pulse = self.pulse._replace(silence=self.now - start) if start < self.now < end else self.pulse
        self.watch.tick([pulse], is_waiting=pulse.served_since is None, is_ignored=self.is_ignored)

    def ask(self, height=None, result="signed", *, kind="precommit", seconds=0.002, reason=""):
        self.b.record_request(
            sign_event(CHAIN, kind, height=height or self.height, result=result, reason=reason, seconds=seconds)
        )

    def stall(self, stage):
        self.b.record_span(CHAIN, Stall(stage, "the specifics"), 1.0)

    def block(self, presence, at_commit=lambda: None, each_second=lambda: None, **fields):
        """Commit a block, which becomes final with the next one."""
        self.height += 1
        self.blocks[self.height] = Block(presence, 0, self.now)._replace(**fields)
        at_commit()
        for _ in range(2):
            self.now += 0.9
            each_second()
            self.now += 0.1
            self.poll()

    def poll(self):
        self.sample()
        events, delays, timings = self.b.unsent.take_report()
        if self.is_partitioned:
            self.read_chain()
            return
        self.a.receive_timings("b", decode(encode(TimingReport(timings))).timings)
        self.a.receive_delays("b", decode(encode(DelayReport(delays))).delays)
        self.a.receive_requests("b", 0.0, events)
        self.a.receive_vitals("b", 0.0, self.b.unsent.take_reaches())
        self.read_chain()

    def read_chain(self):
        evidence = self.a.evidence(CHAIN)
        if self._has_sentry:
            final = {height: block for height, block in self.blocks.items() if height < self.height}
            self.votes.observe(final, evidence.now, 12.0)
        self.votes.infer(evidence.now, is_blind=not self._has_sentry)
        self.counted += self.votes.settle(evidence)

    def sign(self, blocks):
        for _ in range(blocks):
            self.block(Presence.SIGNED, self.ask)
        return self

    def miss(self, blocks, **how):
        for _ in range(blocks):
            self.block(Presence.MISSED, **how)
        return self

    @property
    def missing(self):
        return self.votes.missing(self.a.evidence(CHAIN).now)

    @property
    def causes(self):
        return {miss.cause for miss in self.counted}

    @property
    def runs(self):
        return [(run.first - FIRST, run.count, run.cause) for run in self.votes.runs]


def slow_disk(world):
    world.b.record_write(CHAIN, 0.9)
    world.stall(Stage.QUORUM)


def slow_vote(world, *stages):
    """Take 0.4 s for a precommit that was requested on time. That is well within a third of the block time."""
    world.now += 0.4
    for stage in stages:
        world.b.record_span(CHAIN, Stall(stage), 0.4)
    world.ask(seconds=0.4)


def slow_link(world):
    world.b.record_link(LinkReport(CHAIN, "node", 0.9))
    world.ask()


FAULTS = {
    "hung node": (MissCause.NODE_SILENT, lambda _: {}),
    "node that only prevotes": (MissCause.NODE_SILENT, lambda world: {"at_commit": lambda: world.ask(kind="prevote")}),
    "node without peers": (
        MissCause.NODE_SILENT,
        lambda world: {"each_second": lambda: world.ask(FIRST + 5, kind="prevote")},
    ),
    "slow node": (MissCause.NODE_LATE, lambda world: {"each_second": world.ask}),
    "node far behind": (
        MissCause.NODE_LATE,
        lambda world: {"each_second": lambda: world.ask(world.height - 50, "refused", reason="regression")},
    ),
    "late request that is skipped": (
        MissCause.NODE_LATE,
        lambda world: {"each_second": lambda: world.ask(result="refused", reason="sealed")},
    ),
    "votes that get lost": (MissCause.NOT_INCLUDED, lambda world: {"at_commit": world.ask}),
    "conflict": (
        MissCause.CONFLICT,
        lambda world: {"at_commit": lambda: world.ask(None, "refused", reason="conflict")},
    ),
    "skip": (MissCause.VERIFICATION, lambda world: {"at_commit": lambda: world.ask(None, "refused", reason="sealed")}),
    "slow disk": (MissCause.DISK, lambda world: {"each_second": lambda: slow_disk(world)}),
    "slow disk without a stall": (
        MissCause.NODE_SILENT,
        lambda world: {"each_second": lambda: world.b.record_write(CHAIN, 0.9)},
    ),
    "slow signature that nobody explains": (
        MissCause.UNKNOWN,
        lambda world: {"each_second": lambda: world.ask(seconds=0.9)},
    ),
    **{
        f"stall in {stage}": (CAUSE_OF[stage], lambda world, stage=stage: {"each_second": lambda: world.stall(stage)})
        for stage in Stage
        if stage is not Stage.DISK
    },
    "slow link": (MissCause.NODE_LINK, lambda world: {"each_second": lambda: slow_link(world)}),
    **{
        f"slow {stage} on the leader": (
            cause,
            lambda world, stage=stage: {"at_commit": lambda: slow_vote(world, Stage.LEADER, stage)},
        )
        for stage, cause in {Stage.KEY_STORE: "key-store", Stage.DISK: "disk", Stage.GUARDS: "slow-replicas"}.items()
    },
    **{
        reason: (cause, lambda world, reason=reason: {"at_commit": lambda: world.ask(None, "refused", reason=reason)})
        for reason, cause in {"ceiling": "too-high", "unknown_chain": "other-chain", "internal": "key-store"}.items()
    },
}


@pytest.mark.parametrize("clock_offset", [0.0, 180.0, -180.0])
@pytest.mark.parametrize("fault", FAULTS)
def test_third_final_miss_is_reported_with_its_cause_whatever_the_clock(fault, clock_offset):
    (cause, inject) = FAULTS[fault]
    world = World(clock_offset).sign(5)
    assert world.miss(3, **inject(world)).missing is None
    assert (world.miss(1, **inject(world)).missing.cause, world.missing.blocks) == (cause, 3)

    world.miss(3, **inject(world))
    assert (world.sign(2).missing, world.sign(2).runs) == (None, [(5, 7, cause)])
    assert [(miss.first - FIRST, miss.cause) for miss in world.counted] == [(height, cause) for height in range(5, 12)]


def test_streak_spans_a_change_of_cause_and_names_the_latest():
    world = World().sign(5)
    world.miss(4, each_second=lambda: world.stall(Stage.QUORUM)).miss(6)
    assert (world.missing.blocks, world.missing.cause) == (9, MissCause.NODE_SILENT)
    assert [cause for _, _, cause in world.runs] == [MissCause.NO_QUORUM, MissCause.NODE_SILENT]


def test_cause_holds_on_a_chain_whose_blocks_are_final_before_the_peers_report():
    world = World().sign(5).miss(4)
    causes = []
    world.miss(3, at_commit=world.ask)
    for number in range(1, 17):
        world.height += 1
        world.blocks[world.height] = Block(Presence.MISSED, 0, world.now)
        world.ask()
        world.now += 0.25
        (world.read_chain if number % 4 else world.poll)()
        causes.append(world.missing.cause)
    assert causes == [MissCause.NOT_INCLUDED] * 16


def test_root_cause_wins_over_what_a_follower_sees():
    world = World().sign(5)

    def stall():
        world.a.record_span(CHAIN, Stall(Stage.QUORUM), 1.0)
        world.stall(Stage.VERIFICATION)

    assert world.miss(4, each_second=stall).missing.why == describe(MissCause.VERIFICATION, '"the specifics"')


def test_long_streak_is_counted_in_full():
    assert World().sign(1).miss(301).missing.extent(None) == "300 in a row"


def test_scattered_misses_count_as_missing_blocks_until_they_age_out():
    world = World().sign(5)
    for _ in range(4):
        assert world.miss(1).sign(2).missing is None
    assert world.miss(1).sign(2).missing.extent(None) == "5 of the last 20"
    assert world.sign(7).missing is None


def test_misses_from_before_the_replica_started_have_an_unknown_cause():
    world = World()
    world.blocks = {FIRST - back: Block(Presence.MISSED, 0, world.now - 2 * back) for back in range(1, 6)}
    assert [cause for _, _, cause in world.miss(3).runs] == [MissCause.UNKNOWN, MissCause.NODE_SILENT]
    assert world.missing.extent(None) == "at least 7 in a row"


def test_leaving_the_validator_set_ends_the_streak():
    world = World().sign(2).miss(5)
    world.block(Presence.OUTSIDE)
    world.block(Presence.OUTSIDE)
    assert (world.missing, world.runs) == (None, [(2, 5, MissCause.NODE_SILENT)])


def test_streak_on_a_halted_chain_ends_once_the_node_votes_again():
    world = World().sign(2).miss(5)
    world.now += 60
    assert world.missing is not None
    world.ask(world.height + 1)
    world.poll()
    assert world.missing is None


def test_reset_testnet_starts_a_new_record():
    world = World().sign(2).miss(5)
    world.blocks = {}
    world.height = 0
    assert (world.sign(2).missing, world.runs) == (None, [])
    assert world.miss(4).missing.blocks == 3


def test_sentry_that_falls_behind_does_not_cause_a_recount():
    world = World().sign(2).miss(5).sign(3)
    world.votes.observe({height: world.blocks[height] for height in range(FIRST, FIRST + 5)}, world.now, 12.0)
    assert (world.missing, len(world.sign(2).counted)) == (None, 5)


@pytest.mark.parametrize("cause", [MissCause.NO_NODE, MissCause.NODE_SILENT])
def test_without_a_sentry_a_gap_in_the_requests_is_attributed_afterward(cause):
    world = World(has_sentry=False).sign(3)
    world.miss(4, each_second=lambda: cause is MissCause.NODE_SILENT or world.stall(Stage.CONNECTION))
    assert (world.sign(3).missing, world.runs) == (None, [(3, 4, cause)])


def test_block_counts_as_signed_if_any_of_the_validators_keys_signed_it():
    old = {1: Block(Presence.SIGNED, 0, 1.0), 2: Block(Presence.OUTSIDE, 0, 2.0), 3: Block(Presence.OUTSIDE, 0, 3.0)}
    new = {1: Block(Presence.OUTSIDE, 0, 1.0), 2: Block(Presence.MISSED, 0, 2.0), 3: Block(Presence.SIGNED, 0, 3.0)}
    assert combine_blocks([old, new]) == combine_blocks([new, old]) == {1: old[1], 2: new[2], 3: new[3]}


@pytest.mark.parametrize("cause", MissCause)
def test_each_cause_has_its_own_remedy(cause):
    assert search(describe(cause, ""))[0].code == code_of(cause)
    assert "doctor" not in remedy_for(code_of(cause))


def test_peer_hears_of_every_request_when_they_exceed_one_report():
    world = World(has_sentry=False).sign(1)
    heights = range(FIRST + 1, FIRST + 1 + 3 * MAX_REPORTED)
    for height in heights:
        world.ask(height)
    while world.b.unsent.has_requests:
        world.poll()
    assert (world.a.nodes.heights[CHAIN], world.votes.tally(None)) == ({"node": heights[-1]}, (0, 100))


def test_every_stage_and_every_final_refusal_has_exactly_one_cause():
    assert sorted(stage for row in CAUSES.values() for stage in row.stages) == sorted(Stage)
    final = {reason.value for reason in RejectedBecause} - {"outage"}
    assert sorted(reason for row in CAUSES.values() for reason in row.refusals) == sorted(final)


def test_miss_that_no_stage_explains_says_so_and_shows_the_timeline():
    world = World().sign(5)
    assert world.miss(4, at_commit=world.ask).missing.detail == "no stage of signing explains it (processing 2.0 ms)"


@pytest.mark.parametrize("has_sentry", [True, False])
@pytest.mark.parametrize("stage", [Stage.CONNECTION, Stage.QUORUM])
def test_short_stall_is_not_blamed_for_the_long_hang_before_it(stage, has_sentry):
    world = World(has_sentry=has_sentry).sign(3).miss(30)
    world.miss(2, each_second=lambda: world.stall(stage)).sign(4)
    assert world.runs == [(3, 30, MissCause.NODE_SILENT), (33, 2, CAUSE_OF[stage])]


def test_distant_spare_node_is_not_blamed_for_a_vote_that_the_other_node_had_in_time():
    world = World().sign(5)
    world.b.record_link(LinkReport(CHAIN, "spare", 0.9))

    def both_ask():
        world.b.record_request(sign_event(CHAIN, "precommit", height=world.height, who="spare"))
        world.ask(result="replayed")

    assert world.miss(4, at_commit=both_ask).missing.cause is MissCause.NOT_INCLUDED


FAR_FROM_JAIL = OnChain(missed=30, window=1000, may_miss=500)


def rotating(height):
    return sum(1 << (height + offset) % 10 for offset in (0, 3, 7))


@pytest.mark.parametrize(
    ("absent", "asks", "report", "is_excused"),
    [
        pytest.param(rotating, True, FAR_FROM_JAIL, True, id="everyone misses in turn"),
        pytest.param(rotating, True, OnChain(missed=300, window=1000, may_miss=500), False, id="jail is near"),
        pytest.param(rotating, True, OnChain(incomplete="denied"), False, id="jail may be near"),
        pytest.param(rotating, False, FAR_FROM_JAIL, False, id="our node skips votes"),
        pytest.param(lambda height: rotating(height) & 1 | 0b110, True, FAR_FROM_JAIL, False, id="others are offline"),
        pytest.param(lambda height: rotating(height) | (height > 130), True, FAR_FROM_JAIL, False, id="our outage"),
    ],
)
def test_misses_are_excused_only_if_healthy_validators_share_them(absent, asks, report, is_excused):
    world = World()
    for mask in map(absent, range(FIRST, FIRST + 40)):
        ask = world.ask if asks or not mask & 1 else lambda: None
        world.block(Presence.MISSED if mask & 1 else Presence.SIGNED, ask, absent=mask, validators=10)
    assert do_others_miss_too(world.votes, world.missing, report) is is_excused


def test_lost_proposals_are_remembered_until_one_is_committed():
    world = World().sign(2)
    world.block(Presence.SIGNED, round=1, lost_turn=True)
    world.block(Presence.SIGNED, lambda: world.ask(kind="proposal"), round=1)
    world.block(Presence.SIGNED, round=1)
    assert world.sign(2).votes.lost_proposals == {FIRST + 2, FIRST + 3}
    world.block(Presence.SIGNED, lambda: world.ask(kind="proposal"))
    assert not world.sign(2).votes.lost_proposals


def test_cause_of_an_unconfirmed_miss_is_looked_for_only_once_it_is_final():
    """A fast chain has dozens of these after a failover, and each search runs on the loop that signs."""

    class CountedSpans(tuple):
        __slots__ = ()

        def __iter__(self):
            searches.append(self)
            return super().__iter__()

    world = World(has_sentry=False).sign(3)
    searches = []
    world.ask(world.height + 5)
    world.poll()
    assert not world.votes.is_settled
    assert world.votes.settle(world.a.evidence(CHAIN)._replace(spans=CountedSpans())) == []
    assert searches == []
    world.now += 3
    assert len(world.votes.settle(world.a.evidence(CHAIN)._replace(spans=CountedSpans()))) == 4
    assert searches


def test_strip_shows_what_the_final_commits_say():
    world = World().sign(1).miss(1)
    world.block(Presence.OUTSIDE)
    strip = world.sign(2).votes.strip()
    assert [block.height for block in strip] == [*range(world.height - 99, world.height + 1)]
    assert [block.state for block in strip[-6:]] == ["unchecked", "signed", "missed", "not-due", "signed", "unchecked"]
    assert all(block.is_confirmed is (block.state is not BlockState.UNCHECKED) for block in strip)


def test_every_miss_in_the_strip_keeps_its_cause():
    world = World().sign(1)
    for _ in range(55):
        world.miss(1, at_commit=world.ask).sign(1)
    missed = [block for block in world.votes.strip() if block.state is BlockState.MISSED]
    assert [block.run.cause for block in missed] == [MissCause.NOT_INCLUDED] * 50


def test_strip_without_a_sentry_is_inferred_from_the_requests():
    world = World(has_sentry=False)
    assert world.votes.strip() == []
    strip = world.sign(3).miss(1).sign(3).votes.strip()
    assert [block.state for block in strip[-5:]] == ["signed", "missed", "signed", "signed", "signed"]
    assert not any(block.is_confirmed for block in strip)


@pytest.mark.parametrize("has_sentry", [True, False])
@pytest.mark.parametrize(("blocks", "cause"), [(1, MissCause.UNKNOWN), (4, MissCause.NODE_LINK)])
def test_node_is_not_blamed_for_an_outage_of_its_link(blocks, cause, has_sentry):
    world = World(has_sentry=has_sentry).sign(5)
    world.outage = Period(world.now - 0.5, world.now + 2 * blocks + 0.5)
    assert world.miss(blocks).sign(4).causes == {cause}


@pytest.mark.parametrize(("silence", "cause"), [(1.4, MissCause.NODE_LATE), (1.6, MissCause.UNKNOWN)])
def test_late_request_is_blamed_on_the_node_only_without_a_gap_in_the_keepalives(silence, cause):
    world = World().sign(5)
    world.outage = Period(world.now + 1 - silence, world.now + 1.5)
    assert world.miss(1, each_second=world.ask).sign(4).causes == {cause}


def test_node_is_not_blamed_across_a_reconnection():
    world = World().sign(5)
    world.pulse = world.pulse._replace(served_since=world.now)
    assert world.miss(1).sign(4).causes == {MissCause.UNKNOWN}


def test_node_is_not_blamed_while_its_replica_was_paused():
    world = World().sign(5)
    world.b.pause = Period(world.now, world.now + 0.9)
    assert world.miss(1, each_second=world.ask).sign(4).causes == {MissCause.UNKNOWN}


@pytest.mark.parametrize("has_relay", [False, True])
def test_follower_that_cannot_hear_the_serving_replica_does_not_blame_the_node(has_relay):
    world = World().sign(5)
    world.is_partitioned = True
    if has_relay:
        world.a.record_link(LinkReport(CHAIN, "node", 0.0, is_relay=True))
        world.a.record_reach(CHAIN, Period(0.0, world.now + 60))
    assert world.miss(6, at_commit=world.ask).causes == {MissCause.UNKNOWN}


@pytest.mark.parametrize(("is_relay_hung", "cause"), [(False, MissCause.NODE_SILENT), (True, MissCause.NODE_LINK)])
def test_cause_of_a_hang_outlasts_the_connection(is_relay_hung, cause):
    world = World().sign(5)
    world.pulse = world.pulse._replace(is_relay=True)
    if is_relay_hung:
        world.outage = Period(world.now - 0.5, world.now + 14.5)
    world.miss(7).pulse = Pulse(0.0, "node", served_since=None)
    world.miss(5).is_ignored = True
    assert world.miss(8).causes == {cause}


@pytest.mark.parametrize("step", [3600.0, 0.8, -0.8, -3600.0])
def test_step_of_the_wall_clock_moves_only_the_displayed_time(step):
    world = World().sign(5)
    world.wall_step = step
    began = world.now
    assert world.miss(5, at_commit=world.ask).causes == {MissCause.NOT_INCLUDED}
    assert unix(world.missing.since) == pytest.approx(began + step, abs=0.01)


def test_node_is_blamed_as_soon_as_its_connection_is_known_to_be_alive():
    world = World().sign(5)
    world.b.pause = Period(world.now, world.now + 0.9)
    assert world.miss(4).missing.cause is MissCause.NODE_SILENT


@pytest.mark.parametrize(("write_seconds", "is_evidence"), [(0.24, True), (0.25, False), (0.8, False)])
def test_report_that_waited_behind_a_write_does_not_vouch_for_the_link(write_seconds, is_evidence):
    now = 100.0
    recent = RecentActivity("node-0", ["test-1"], lambda _: None, lambda: now)
    recent.record_write("test-1", write_seconds)
    recent.receive_vitals("node-1", 0.0, [Reach("test-1", seconds=60.0, age=0.0)])
    assert bool(recent.evidence("test-1").reached) is is_evidence
    now += 1
    recent.receive_vitals("node-1", 0.0, [Reach("test-1", seconds=61.0, age=0.0)])
    assert any(start < 99 and end == now for start, end in recent.evidence("test-1").reached)


@pytest.mark.parametrize(("misses", "is_recorded"), [(2, False), (3, True)])
def test_time_of_a_streak_is_recorded(misses, is_recorded):
    world = World().sign(5).miss(misses).sign(5)
    assert (world.votes.was_missing_at > 0) is is_recorded
