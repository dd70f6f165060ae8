"""A request that cmkms holds on purpose does not count as slow, and one event gets one line in the history."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from cmkms.common.reports import EMPTY_EXTENSION, FULL_EXTENSION, Stage, Stall
from cmkms.common.steps import finish
from cmkms.diagnosis.status.patterns import typical_timeline
from cmkms.monitoring.history import History
from cmkms.monitoring.history_log import REQUESTS
from cmkms.monitoring.metrics import Metrics
from cmkms.monitoring.recent_activity import RecentActivity
from cmkms.monitoring.timeline import CompletedRequest
from tests.support.reports import sign_event
from tests.support.statuses import STATUS

NIL = sign_event("c-1", "prevote", height=5, who="first", seconds=1.5)
FOR_BLOCK = replace(NIL, block_hash=bytes(32))
WITHOUT_EXTENSION = replace(FOR_BLOCK, kind="precommit", step=3, reason=EMPTY_EXTENSION)
WITH_EXTENSION = replace(WITHOUT_EXTENSION, who="second", reason=FULL_EXTENSION, seconds=0.001)


def activity(history, nodes=("first", "second")):
    recent = RecentActivity("a", ["c-1"], history.request, clock=lambda: 1000.0)
    recent.directory = SimpleNamespace(nodes=lambda _: nodes)
    return recent


@pytest.fixture
def history(tmp_path):
    return History(tmp_path / "history")


@pytest.mark.parametrize(
    ("nodes", "earlier", "event", "is_deliberate"),
    [
        pytest.param(2, [], NIL, True, id="nil"),
        pytest.param(2, [WITH_EXTENSION], WITHOUT_EXTENSION, True, id="empty extension"),
        pytest.param(2, [], WITHOUT_EXTENSION, False, id="a chain without extensions"),
        pytest.param(2, [], FOR_BLOCK, False, id="a vote for a block"),
        pytest.param(2, [], replace(NIL, seconds=4.0), False, id="longer than any wait"),
        pytest.param(1, [], NIL, False, id="one node"),
    ],
)
def test_only_a_weaker_request_of_one_of_several_nodes_is_excused(history, nodes, earlier, event, is_deliberate):
    recent = activity(history, ("first", "second")[:nodes])
    for each in earlier:
        recent.record_request(each)
    assert recent.was_held_on_purpose(event) == is_deliberate
    for height in range(5, 12):
        recent.record_request(replace(event, height=height))
    is_called_slow = sum(typical_timeline(recent.evidence("c-1")).values()) > 1
    is_called_late = any(entry.text.startswith("Late") for entry in history.latest)
    assert (is_called_slow, is_called_late) == (not is_deliberate, not is_deliberate)


@pytest.mark.parametrize("stage", Stage)
def test_wait_for_safety_is_deliberate(history, stage):
    recent = activity(history, ("first",))
    recent.record_span("c-1", Stall(stage), 1.5)
    assert recent.was_held_on_purpose(FOR_BLOCK) == (stage in {Stage.VERIFICATION, Stage.MEMBERSHIP, Stage.CUSTODY})


@pytest.mark.parametrize("stage", [Stage.DISK, Stage.KEY_STORE, Stage.GUARDS, Stage.QUORUM])
def test_slow_component_is_not_excused_by_a_wait_for_another_node(history, stage):
    recent = activity(history)
    recent.record_span("c-1", Stall(stage), 1.2)
    assert recent.held_seconds(NIL) == pytest.approx(0.3)
    assert not recent.was_held_on_purpose(NIL)


def test_wait_for_proof_includes_the_attempts_that_the_node_gave_up(history):
    recent = activity(history, ("first",))
    recent.record_request(replace(FOR_BLOCK, result="gone", seconds=5.0))
    recent.record_span("c-1", Stall(Stage.VERIFICATION), 5.0)
    assert recent.held_seconds(replace(FOR_BLOCK, seconds=0.001)) == pytest.approx(5.0)


def test_held_request_is_counted_but_not_timed():
    metrics = Metrics(["c-1"])
    metrics.sign_request(NIL, was_held=True)
    page = finish(metrics.expose([])).decode()
    assert 'cmkms_sign_requests_total{chain_id="c-1",result="signed",type="prevote"} 1.0' in page
    assert 'cmkms_sign_duration_seconds_count{type="prevote"} 0.0' in page


@pytest.mark.parametrize(
    "reports",
    [
        pytest.param([{"result": "refused", "reason": "sealed", "height": height} for height in (5, 5, 6)], id="skip"),
        pytest.param([{"result": "refused", "reason": "conflict"}] * 3, id="conflict"),
        pytest.param([{"result": "refused", "reason": "regression", "height": n} for n in (3, 4, 4)], id="lagging"),
        pytest.param([{"result": "gone", "reason": "outage"}] * 3, id="no signature"),
        pytest.param([{"result": result} for result in ("replayed", "signed", "replayed")], id="late"),
    ],
)
@pytest.mark.parametrize("order", ["abc", "bac", "bca"])
def test_request_that_three_replicas_report_gets_one_line(history, reports, order):
    history.record_changes(STATUS, {})  # This is replica a.
    for replica, changed in zip(order, reports, strict=True):
        history.request(CompletedRequest(1000.0, replica, replace(FOR_BLOCK, detail=repr(replica), **changed), 1.5))
    assert [entry.topic for entry in history.latest] == [REQUESTS]
