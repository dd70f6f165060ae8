"""When the status warns that a validator's nodes cannot stand in for each other."""

import pytest

from cmkms.common.reports import LinkReport, ListedNode, NodeSeen
from cmkms.diagnosis.status.nodes import last_votes, lock_problem, node_statuses, without_lost_races
from cmkms.diagnosis.status.spare_nodes import relay_problems, shared_addresses, spare_node_problems
from cmkms.monitoring.chain_status import ValidatorNode
from cmkms.monitoring.node_directory import NodeDirectory
from cmkms.monitoring.node_votes import Absence, Weakness
from cmkms.monitoring.timeline import CompletedRequest
from cmkms.problems.inclusion import (
    NodeUnidentified,
    NodeUnreached,
    PowerTooHigh,
    PowerUnknown,
    SameRelayId,
    SeveralRelays,
    SpareNodeDown,
    SpareNodeFarAhead,
    SpareNodeIdle,
    SpareNodeLacksExtensions,
    SpareNodeRestarts,
    SpareNodeSilent,
    SpareNodeUnsteady,
    SpareNodeVotesNil,
)
from tests.support.reports import sign_event

DOWN = [SpareNodeDown("spare")]
IDLE = [SpareNodeIdle("spare")]
FIRST = NodeSeen("c-1", "first", "served", 600)


def problems(state, seconds, absence, *, voting=("first",), node_id="Y", height=100, silent=None):
    """Evaluate a node that only a peer dials, and that has been in this state for `seconds`."""
    seen = {"a": (FIRST,), "b": (NodeSeen("c-1", "spare", state, seconds),)}
    nodes = node_statuses(seen, {}, {"first": 100, "spare": height}, voting, {"spare": node_id})
    return [*spare_node_problems(seen, nodes, {"spare": absence}, silent)]


CASES = {
    "restarting": ("away", 29, Absence(29), []),
    "down": ("away", 30, Absence(30), DOWN),
    "down during a halt": ("away", 30, Absence(), DOWN),
    "its relay hangs": ("waits", 15, Absence(30), IDLE),
    "crash loop, while down": ("away", 1, Absence(30), DOWN),
    "crash loop, while up": ("served", 1, Absence(30), IDLE),
    "dropped out three times": ("served", 1, Absence(12, dropouts=3), []),
    "quick crash loop": ("served", 1, Absence(12, dropouts=4), IDLE),
    "restarted twice, without missing a vote": ("served", 1, Absence(restarts=2), []),
    "keeps restarting": ("served", 1, Absence(restarts=3), [SpareNodeRestarts("spare", count=3, minutes=5)]),
    "briefly behind": ("served", 600, Absence(29), []),
    "behind or hung": ("served", 600, Absence(30), IDLE),
    "briefly votes nil": ("served", 600, Absence(29, Weakness.NIL_PREVOTE), []),
    "prevotes nil": ("served", 600, Absence(30, Weakness.NIL_PREVOTE), [SpareNodeVotesNil("spare")]),
    "precommits nil": ("served", 600, Absence(30, Weakness.NIL_PRECOMMIT), [SpareNodeVotesNil("spare")]),
    "has no oracle": ("served", 600, Absence(30, Weakness.EMPTY_EXTENSION), [SpareNodeLacksExtensions("spare")]),
}


@pytest.mark.parametrize(("state", "seconds", "absence", "expected"), CASES.values(), ids=CASES)
def test_node_is_reported_after_30_seconds_out_of_service(state, seconds, absence, expected):
    assert problems(state, seconds, absence) == expected


@pytest.mark.parametrize(("absence", "expected"), [(Absence(), []), (Absence(30), IDLE)])
def test_connected_node_is_blamed_only_for_votes_that_others_have_cast(absence, expected):
    assert problems("served", 600, absence, voting=()) == expected


def test_node_that_votes_between_its_crashes_is_reported():
    assert problems("served", 3, Absence(30), voting=("first", "spare")) == [SpareNodeUnsteady("spare")]


@pytest.mark.parametrize(("height", "expected"), [(110, IDLE), (111, [SpareNodeFarAhead("spare", 111)])])
def test_node_far_above_the_others_may_be_on_an_earlier_chain(height, expected):
    assert problems("served", 600, Absence(30), height=height) == expected


def test_node_that_may_be_using_another_signer_is_reported_at_once():
    assert problems("waits", 10, Absence(), silent="spare") == [SpareNodeSilent("spare")]


def test_standby_connection_at_another_address_is_not_a_failed_node():
    assert problems("waits", 600, Absence(600), node_id="") == []


@pytest.mark.parametrize(("state", "is_voting"), [("served", True), ("waits", False), ("away", False)])
def test_node_with_the_latest_vote_is_voting_only_while_it_is_served(state, is_voting):
    (node,) = node_statuses({"a": (NodeSeen("c-1", "first", state, 1),)}, {}, {}, {"first"}, {})
    assert node.is_voting == is_voting


def relay_warnings(views_of_b, *, seconds_served=600, spare_id="Y", is_relay=True):
    """Evaluate two nodes that replica a serves, given how replica b sees them."""
    seen = {"a": (FIRST, NodeSeen("c-1", "spare", "served", seconds_served)), "b": views_of_b}
    links = {("a", address): LinkReport("c-1", address, 0.0, is_relay) for address in ("first", "spare")}
    return [*relay_problems(seen, node_statuses(seen, links, {}, (), {"first": "X", "spare": spare_id}))]


UNREACHED = [NodeUnreached("spare", ("b",))]
REACH_CASES = {
    "served": ((FIRST, NodeSeen("c-1", "spare", "served", 600)), 600, []),
    "reconnecting": ((FIRST, NodeSeen("c-1", "spare", "away", 29)), 600, []),
    "unreachable": ((FIRST, NodeSeen("c-1", "spare", "away", 30)), 600, UNREACHED),
    "the node has just come back": ((FIRST, NodeSeen("c-1", "spare", "away", 600)), 29, []),
    "about to be listed": ((FIRST,), 29, []),
    "not listed": ((FIRST,), 30, UNREACHED),
    "it reaches no node, which is reported elsewhere": ((NodeSeen("c-1", "first", "away", 600),), 600, []),
}


@pytest.mark.parametrize(("views", "seconds_served", "expected"), REACH_CASES.values(), ids=REACH_CASES)
def test_replica_that_serves_only_one_of_two_relays_is_named(views, seconds_served, expected):
    assert relay_warnings(views, seconds_served=seconds_served) == expected


def test_node_without_a_relay_is_served_by_one_replica_only():
    assert relay_warnings((FIRST,), is_relay=False) == []


def test_two_addresses_with_one_id_are_reported():
    assert relay_warnings((FIRST,), spare_id="X") == [SameRelayId(("first", "spare"))]


@pytest.mark.parametrize(
    ("peer_id", "served_by", "expected"),
    [("Y", ("a", "b"), [SeveralRelays("first", ("X", "Y"))]), ("X", ("a", "b"), []), ("Y", ("a",), [])],
    ids=["two relays", "one relay", "the peer last saw the relay's former ID"],
)
def test_two_relays_at_one_address_are_reported(peer_id, served_by, expected):
    directory = NodeDirectory()
    directory.set_own("c-1", [ListedNode("c-1", "first", "X")])
    directory.receive("b", [ListedNode("c-1", "first", peer_id)])
    assert [*shared_addresses([ValidatorNode("first", served_by)], directory.ids_by_replica("c-1", "a"))] == expected


@pytest.mark.parametrize(("winner", "kept"), [("served", 1), ("away", 2)])
def test_lost_race_matters_only_once_the_winner_is_gone(winner, kept):
    events = (
        sign_event("c-1", "prevote", height=10, round=1, who="first"),
        sign_event("c-1", "prevote", height=10, who="spare", result="refused", reason="other_node"),
    )
    requests = [CompletedRequest(when=0.0, at="a", event=event, waited=0.0) for event in events]
    seen = {"a": (NodeSeen("c-1", "first", winner, 60), NodeSeen("c-1", "spare", "served", 60))}
    assert without_lost_races(requests, seen) == requests[:kept]


@pytest.mark.parametrize(("seconds", "height"), [(2.0, 5), (2.1, 4)], ids=["late copy", "restored node"])
def test_lower_request_is_a_nodes_last_only_if_it_comes_well_after_a_higher_one(seconds, height):
    requests = [
        CompletedRequest(when, "a", sign_event("c-1", "prevote", height=asked, who="first"), 0.0)
        for when, asked in ((0.0, 5), (seconds, 4))
    ]
    assert [vote.height for vote in last_votes(requests)] == [height]


@pytest.mark.parametrize(
    ("node_id", "is_needed", "expected"),
    [
        pytest.param("Y", False, None, id="lock is kept"),
        pytest.param("Y", True, PowerTooHigh(), id="chain needs the key"),
        pytest.param("Y", None, PowerUnknown(), id="power is unknown"),
        pytest.param("", False, NodeUnidentified("b"), id="node has no ID"),
    ],
)
def test_one_node_is_advised_wherever_the_lock_is_not_kept(node_id, is_needed, expected):
    nodes = [ValidatorNode("a", ("kms-0",), id="X"), ValidatorNode("b", ("kms-0",), id=node_id)]
    assert lock_problem(nodes, is_key_needed=is_needed) == expected
