"""The RPC polling schedule, on a simulated chain with a block every two seconds."""

from itertools import pairwise
from statistics import median

import pytest
from msgspec.structs import replace

from cmkms.monitoring.on_chain import OnChain
from cmkms.nodes.rpc.agreement import combine
from cmkms.nodes.rpc.schedule import TICK_SECONDS, Activity, Pace, Poll, RefreshSchedule

BLOCK_SECONDS = 2
HEALTHY = OnChain(height=100, signed=100, missed=3, window=10_000, may_miss=500)
JAILED = replace(HEALTHY, signed=0, missed=0, is_outside=True, is_jailed=True)


class Replica:
    def __init__(self):
        self.now = 0.0
        self.report = HEALTHY
        self.activity = Activity("A", is_active=True, is_served=True, height=100, missed=0)
        self.chains = 1
        self.rank = 0
        self.peers_report = True
        self.block_seconds = BLOCK_SECONDS
        self._schedule = RefreshSchedule()
        self._seen = None
        self.polls(30)

    def polls(self, seconds, *, votes=True, kind=Poll.STATISTICS):
        """Advance the clock, and return the offset in seconds of each poll of this kind that became due."""
        start = self.now
        due = []
        while self.now < start + seconds:
            self.now += TICK_SECONDS
            if votes and self.now % self.block_seconds < TICK_SECONDS:
                self.activity = self.activity._replace(height=self.activity.height + 1)
                self.activity = self.activity._replace(
                    height_read_by_peer=(self.activity.height - 3) * self.peers_report
                )
                self.report = replace(self.report, height=self.activity.height - 1)
            has_changed = self._seen != (self.activity, self.report)
            self._seen = (self.activity, self.report)
            if not has_changed and self.now < self._schedule.quiet_until:
                continue
            pace = Pace(self.block_seconds, self.chains, self.rank, 3)
            if kind in self._schedule.take_poll(self.now, self.activity, self.report, pace):
                due.append(self.now - start)
        return due


def gaps(polls):
    return [later - earlier for earlier, later in pairwise(polls)]


@pytest.mark.parametrize(("chains", "gap"), [(1, 3 * BLOCK_SECONDS), (100, 30)])
def test_blocks_of_a_voting_validator_are_read_as_often_as_the_number_of_chains_allows(chains, gap):
    replica = Replica()
    replica.chains = chains
    assert median(found := gaps(replica.polls(600, kind=Poll.TURN))) == max(found) == gap


@pytest.mark.parametrize("rank", range(3))
def test_recovery_that_a_peer_reports_is_checked_out_of_turn(rank):
    replica = Replica()
    replica.rank = rank
    replica.activity = replica.activity._replace(is_unconfirmed=True)
    assert replica.polls(10, kind=Poll.TURN)[0] <= BLOCK_SECONDS
    assert not replica.polls(60, votes=False, kind=Poll.TURN)


@pytest.mark.parametrize("block_seconds", [1.05, 1.36, 1.7, 5.9])
def test_blocks_are_read_on_time_when_votes_fall_between_ticks(block_seconds):
    replica = Replica()
    replica.chains = 1
    replica.block_seconds = block_seconds
    replica.polls(60)
    assert max(gaps(replica.polls(600, kind=Poll.TURN))) <= 3 * block_seconds + TICK_SECONDS


def test_replicas_take_turns_so_that_one_polls_at_each_block():
    polls = []
    for rank in range(3):
        replica = Replica()
        replica.rank = rank
        replica.polls(12)
        polls += replica.polls(60, kind=Poll.TURN)
    assert set(gaps(sorted(polls))) == {BLOCK_SECONDS}


def test_replica_does_not_wait_for_its_turn_if_a_peer_reports_nothing():
    replica = Replica()
    replica.peers_report = False
    assert max(gaps(replica.polls(60, kind=Poll.TURN))) == 2 * BLOCK_SECONDS


def test_standstill_is_examined_before_the_last_block_stops_counting_and_then_less_often():
    replica = Replica()
    replica.report = replace(HEALTHY, height=replica.activity.height)
    polls = replica.polls(300, votes=False, kind=Poll.STANDSTILL)
    assert (2 * BLOCK_SECONDS < polls[0] < Pace(BLOCK_SECONDS).max_age, gaps(polls)[-1]) == (True, 15)


@pytest.mark.parametrize("change", [{"is_served": False}, {"is_active": False}], ids=str)
def test_replica_reads_every_recent_commit_itself_when_another_signer_may_have_the_node(change):
    replica = Replica()
    replica.activity = replica.activity._replace(**change)
    assert replica.polls(1, kind=Poll.THOROUGH) == [TICK_SECONDS]


def test_healthy_validator_is_polled_once_a_minute():
    assert set(gaps(Replica().polls(600))) == {60}


def test_polling_follows_every_block_once_votes_stop():
    polls = Replica().polls(100, votes=False)
    assert (polls[0] <= 2 * BLOCK_SECONDS, set(gaps(polls))) == (True, {BLOCK_SECONDS})


def test_late_block_costs_a_single_poll():
    replica = Replica()
    assert len(replica.polls(BLOCK_SECONDS, votes=False) + replica.polls(20)) == 1


def test_first_vote_after_a_time_outside_the_set_triggers_a_poll():
    replica = Replica()
    replica.report = replace(JAILED, is_jailed=False)
    replica.polls(30, votes=False)
    assert replica.polls(10)[0] == BLOCK_SECONDS


@pytest.mark.parametrize("change", [{"address": "B"}, {"is_served": False}, {"missed": 1}], ids=str)
def test_event_triggers_an_immediate_poll_and_only_a_few_more(change):
    replica = Replica()
    replica.activity = replica.activity._replace(**change)
    polls = replica.polls(50)
    assert (polls[0], len(polls) <= 5) == (TICK_SECONDS, True)


@pytest.mark.parametrize(
    ("report", "interval"),
    [
        (JAILED, BLOCK_SECONDS),
        (replace(JAILED, is_tombstoned=True), 60),
        (replace(JAILED, is_jailed=False), 60),
    ],
    ids=["jailed", "tombstoned", "outside"],
)
def test_validator_outside_the_set_is_polled_often_only_while_it_is_jailed(report, interval):
    replica = Replica()
    replica.report = report
    replica.polls(30, votes=False)
    assert set(gaps(replica.polls(200, votes=False))) == {interval}


def test_failing_node_is_retried_with_backoff():
    replica = Replica()
    replica.report = OnChain(trouble="down")
    intervals = gaps(replica.polls(200))
    assert (intervals[0], intervals[-1], intervals == sorted(intervals)) == (1, 15, True)


def test_rotation_shows_the_record_of_whichever_key_has_it():
    unknown = OnChain(height=100, is_outside=True)
    assert combine([unknown, HEALTHY]) == HEALTHY
    assert combine([unknown, JAILED]) == JAILED
    # The new key enters the validator set one block before the slashing record moves to it.
    assert combine([replace(HEALTHY, is_outside=True), OnChain(height=100)]) == HEALTHY
