"""A stage is blamed for a missed block only if it was long enough to explain the miss."""

import pytest

from cmkms.common.reports import Stage
from cmkms.monitoring.miss_causes import CAUSE_OF, Commit, MissCause, attribute
from cmkms.monitoring.timeline import CompletedRequest, Evidence, Period, Span
from tests.support.reports import sign_event

HEIGHT = 100
COMMITTED_AT = 50.0
STAGES = [Stage.GUARDS, Stage.LEADER, Stage.KEY_STORE, Stage.DISK]


def cause(heights, stage, seconds, *, start, block_seconds=1.2, stalls=(), replicas="a"):
    """Attribute the miss of a node that asks for the votes of `heights` back to back, each taking `seconds`."""
    requests = []
    spans = [*stalls]
    now = start
    for height in heights:
        for kind in ("prevote", "precommit"):
            event = sign_event("c-1", kind, height=height, seconds=seconds)
            spans.append(Span(stage, now, now + seconds))
            now += seconds
            requests += (CompletedRequest(now, replica, event, seconds) for replica in replicas)
    evidence = Evidence(requests, spans, since=0.0, now=100.0, reached=[Period(0.0, 100.0)])
    return attribute(HEIGHT, Commit(0, COMMITTED_AT, block_seconds), evidence)


@pytest.mark.parametrize("replicas", ["a", "abc"])
@pytest.mark.parametrize("seconds", [0.05, 0.19])
@pytest.mark.parametrize("stage", STAGES)
def test_quick_votes_of_a_node_that_is_catching_up_do_not_add_up(stage, seconds, replicas):
    found, _ = cause(range(80, HEIGHT + 1), stage, seconds, start=COMMITTED_AT - 1, replicas=replicas)
    assert found is MissCause.NODE_LATE


@pytest.mark.parametrize("stage", STAGES)
def test_stage_that_costs_a_third_of_every_block_is_blamed_for_a_late_node(stage):
    found, _ = cause(range(80, HEIGHT + 1), stage, 0.21, start=COMMITTED_AT - 1)
    assert found is CAUSE_OF[stage]


def test_short_delay_of_a_timely_vote_is_blamed_on_a_fast_chain():
    found, _ = cause([HEIGHT], Stage.GUARDS, 0.11, start=COMMITTED_AT - 0.1, block_seconds=0.4)
    assert found is MissCause.SLOW_REPLICAS


@pytest.mark.parametrize("stage", [Stage.QUORUM, Stage.GUARDS])
def test_catching_up_is_put_down_to_the_stall_before_it(stage):
    stall = Span(stage, COMMITTED_AT - 4, COMMITTED_AT - 1)
    found = cause(range(80, HEIGHT + 1), Stage.GUARDS, 0.05, start=stall.end, stalls=[stall])
    assert found == (CAUSE_OF[stage], f"the node was catching up after a stall ({stage} 3.0 s)")
