"""When the status warns that a validator's nodes cannot stand in for each other."""

import pytest

from cmkms.common.reports import LinkReport, NodeSeen, SignEvent
from cmkms.diagnosis.status.nodes import lock_problem, node_statuses, spare_node_problems, without_lost_races
from cmkms.monitoring.chain_status import ValidatorNode
from cmkms.monitoring.timeline import CompletedRequest
from cmkms.problems.inclusion import NodeUnidentified, PowerTooHigh, PowerUnknown, SpareNodeDown, SpareNodeIdle

DOWN = [SpareNodeDown("spare")]
IDLE = [SpareNodeIdle("spare")]


def problems(state, seconds, behind, *, voting=("first",), node_id="Y"):
    """Evaluate a node that only a peer dials, and whose last signature is `behind` seconds older than the first's."""
    seen = {"a": (NodeSeen("c-1", "first", "served", 600),), "b": (NodeSeen("c-1", "spare", state, seconds),)}
    signed_at = {"first": 1000.0} | ({} if behind is None else {"spare": 1000.0 - behind})
    return [*spare_node_problems(seen, node_statuses(seen, {}, {}, voting, {"spare": node_id}), signed_at)]


CASES = {
    "restarting": ("away", 29, 29, []),
    "down": ("away", 30, 30, DOWN),
    "down during a halt": ("away", 30, 0, DOWN),
    "never reached": ("away", 30, None, DOWN),
    "its relay hangs": ("waits", 15, 30, DOWN),
    "crash loop, while down": ("away", 1, 30, DOWN),
    "crash loop, while up": ("served", 1, 30, IDLE),
    "briefly behind": ("served", 600, 29, []),
    "behind or hung": ("served", 600, 30, IDLE),
    "just connected": ("served", 29, None, []),
    "syncing": ("served", 30, None, IDLE),
}


@pytest.mark.parametrize(("state", "seconds", "behind", "expected"), CASES.values(), ids=CASES)
def test_node_is_reported_after_30_seconds_out_of_service(state, seconds, behind, expected):
    assert problems(state, seconds, behind) == expected


@pytest.mark.parametrize("voting", [(), ("first", "spare")])
def test_node_is_not_idle_if_it_votes_or_no_node_does(voting):
    assert problems("served", 600, 60, voting=voting) == []


def test_standby_connection_at_another_address_is_not_a_failed_node():
    assert problems("waits", 600, 600, node_id="") == []


@pytest.mark.parametrize(("winner", "kept"), [("served", 1), ("away", 2)])
def test_lost_race_matters_only_once_the_winner_is_gone(winner, kept):
    events = (
        SignEvent("c-1", "prevote", 10, 1, 2, b"", "first", "signed"),
        SignEvent("c-1", "prevote", 10, 0, 2, b"", "spare", "refused", "other_node"),
    )
    requests = [CompletedRequest(0.0, "a", event, 0.0) for event in events]
    seen = {"a": (NodeSeen("c-1", "first", winner, 60), NodeSeen("c-1", "spare", "served", 60))}
    assert without_lost_races(requests, seen) == requests[:kept]


def test_node_shows_its_height_and_round_trip():
    seen = {"a": (NodeSeen("c-1", "first", "served", 60),)}
    (node,) = node_statuses(seen, {("a", "first"): LinkReport("c-1", "first", 0.02)}, {"first": 100}, (), {})
    assert node.activity == "last requested height 100, round trip 20 ms"


@pytest.mark.parametrize(
    ("node_id", "is_needed", "expected"),
    [("Y", False, None), ("Y", True, PowerTooHigh()), ("Y", None, PowerUnknown()), ("", False, NodeUnidentified("b"))],
)
def test_one_node_is_advised_wherever_the_lock_is_not_kept(node_id, is_needed, expected):
    nodes = [ValidatorNode("a", ("kms-0",), id="X"), ValidatorNode("b", ("kms-0",), id=node_id)]
    assert lock_problem(nodes, is_key_needed=is_needed) == expected
