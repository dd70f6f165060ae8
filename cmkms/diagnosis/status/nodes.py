"""Build the status of a chain's nodes from all replicas' connections, since only one replica may see a node."""

from collections import defaultdict
from collections.abc import Container, Mapping, Sequence
from operator import attrgetter
from typing import Final

from cmkms.common.reports import LinkReport, NodeSeen, NodeState, SignEvent, SignKind
from cmkms.monitoring.chain_status import ValidatorNode
from cmkms.monitoring.timeline import CompletedRequest
from cmkms.problems import Problem
from cmkms.problems.inclusion import NodeUnidentified, PowerTooHigh, PowerUnknown

_REORDERED_SECONDS: Final = 2.0
"""How far apart two requests of one node can be and still be recorded in the wrong order."""

Seen = Mapping[str, tuple[NodeSeen, ...]]
"""Each replica's view of the nodes."""


def node_statuses(
    seen: Seen,
    links: Mapping[tuple[str, str], LinkReport],
    heights: Mapping[str, int],
    voting: Container[str],
    ids: Mapping[str, str],
) -> tuple[ValidatorNode, ...]:
    """Return a status for each node. `links` is keyed by replica and address."""
    nodes = []
    for address, views in by_address(seen).items():
        serving = tuple(sorted(replica for replica, view in views.items() if view.state == NodeState.SERVED))
        # An unserved node is described by whichever replicas last measured it.
        reporters = serving or views
        reports = [links[replica, address] for replica in reporters if (replica, address) in links]
        # A relay uses whichever replica responds first.
        round_trip = min((report.round_trip for report in reports), default=None) if serving else None
        nodes.append(
            ValidatorNode(
                address,
                serving,
                round_trip_seconds=round_trip,
                last_height=heights.get(address),
                is_relay=any(report.is_relay for report in reports),
                complaint=max((report.complaint for report in reports), default=""),
                is_voting=bool(serving) and address in voting,
                id=ids.get(address, ""),
            )
        )
    return tuple(nodes)


def lock_problem(nodes: Sequence[ValidatorNode], *, is_key_needed: bool | None) -> Problem | None:
    """Return why the lock is not kept across a validator's several nodes, or None if it is."""
    if is_key_needed is None:
        return PowerUnknown()
    if is_key_needed:
        return PowerTooHigh()
    direct = [node.address for node in nodes if node.served_by and not (node.id or node.is_relay)]
    return NodeUnidentified(direct[0]) if direct else None


def last_votes(requests: Sequence[CompletedRequest]) -> list[SignEvent]:
    """Return each node's latest request for a vote.

    That need not be the last one on record, because a relay's copies and the peers' reports arrive out of order.
    """
    votes = [request for request in requests if request.event.kind != SignKind.PROPOSAL]
    recorded_at = defaultdict[str, list[float]](list)
    for vote in votes:
        recorded_at[vote.event.who].append(vote.when)
    recent = (vote.event for vote in votes if vote.when >= recorded_at[vote.event.who][-1] - _REORDERED_SECONDS)
    ascending = defaultdict[str, list[SignEvent]](list)
    for event in sorted(recent, key=attrgetter("hrs")):
        ascending[event.who].append(event)
    return [events[-1] for events in ascending.values()]


def without_lost_races(requests: Sequence[CompletedRequest], seen: Seen) -> Sequence[CompletedRequest]:
    """Drop the refusals of votes that another of the validator's nodes got first.

    Keep them if no connected node is getting signatures, as when that other node has since disconnected.
    """
    served = {view.address for views in seen.values() for view in views if view.state == NodeState.SERVED}
    latest = {request.event.who: request.event for request in requests if request.event.who in served}
    if not any(event.is_signed for event in latest.values()):
        return requests
    return [request for request in requests if not request.event.is_routine_refusal]


def by_address(seen: Seen) -> dict[str, dict[str, NodeSeen]]:
    """Return the views of each node, by replica."""
    found: dict[str, dict[str, NodeSeen]] = {}
    for replica, views in seen.items():
        for view in views:
            found.setdefault(view.address, {})[replica] = view
    return found
