"""Build the status of a chain's nodes from all replicas' connections, since only one replica may see a node."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from cmkms.common.reports import LinkReport, NodeSeen
from cmkms.monitoring.chain_status import ChainStatus, ValidatorNode
from cmkms.monitoring.timeline import CompletedRequest
from cmkms.nodes.link import NodeLink
from cmkms.problems import Problem
from cmkms.problems.inclusion import NodeUnidentified, PowerTooHigh, PowerUnknown, SpareNodeDown, SpareNodeIdle
from cmkms.problems.network import RelayRejects

_RESTART_SECONDS: Final = 30
"""How long one of several nodes may be down or idle without a warning, which leaves time to restart it."""

_Seen = Mapping[str, tuple[NodeSeen, ...]]


def node_statuses(
    seen: _Seen,
    links: Mapping[tuple[str, str], LinkReport],
    heights: Mapping[str, int],
    voting: Container[str],
    ids: Mapping[str, str],
) -> tuple[ValidatorNode, ...]:
    """Return a status for each node. `seen` is keyed by replica, and `links` by replica and address."""
    nodes = []
    for address, views in _by_address(seen).items():
        serving = tuple(sorted(replica for replica, view in views.items() if view.state == "served"))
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


def spare_node_problems(
    seen: _Seen, nodes: Sequence[ValidatorNode], signed_at: Mapping[str, float]
) -> Iterator[Problem]:
    """Yield a problem for each node that could not take over. `signed_at` has the time of each one's last signature."""
    if not any(node.served_by for node in nodes):
        return
    views = _by_address(seen)
    is_any_voting = any(node.is_voting for node in nodes)
    for node in nodes:
        states = {view.state for view in views[node.address].values()}
        # Without an ID, this may be a standby's own address for the node that another replica serves.
        may_be_standby = states == {"waits"} and not node.id
        if node.is_voting or may_be_standby:
            continue
        if _seconds_out(node, views[node.address].values(), signed_at) < _RESTART_SECONDS:
            continue
        if not node.served_by:
            yield SpareNodeDown(node.address)
        elif is_any_voting:
            yield SpareNodeIdle(node.address)


def _seconds_out(node: ValidatorNode, views: Iterable[NodeSeen], signed_at: Mapping[str, float]) -> float:
    """Return how long a node that is not voting has been out of service, however often it has reconnected."""
    if node.served_by:
        # The other replicas' connections wait in the backlog indefinitely, so their age says nothing.
        views = [view for view in views if view.state == "served"]
    seconds_in_state = max(view.seconds for view in views)
    if node.address not in signed_at:
        return seconds_in_state
    # Compare with the other nodes instead of the clock, because no node votes while the chain is halted.
    seconds_behind = max(signed_at.values()) - signed_at[node.address]
    return seconds_behind if node.served_by else max(seconds_behind, seconds_in_state)


def lock_problem(nodes: Sequence[ValidatorNode], *, is_key_needed: bool | None) -> Problem | None:
    """Return why the lock is not kept across a validator's several nodes, or None if it is."""
    if is_key_needed is None:
        return PowerUnknown()
    if is_key_needed:
        return PowerTooHigh()
    direct = [node.address for node in nodes if node.served_by and not (node.id or node.is_relay)]
    return NodeUnidentified(direct[0]) if direct else None


def with_relay_rejections(status: ChainStatus, links: Iterable[NodeLink]) -> ChainStatus:
    """Add a warning if any relay rejects this replica."""
    rejections = [f"{link.address}: {why.diagnosis}" for link in links if (why := link.rejection)]
    if not rejections:
        return status
    return replace(status, warnings={RelayRejects.code: "; ".join(rejections), **status.warnings})


def with_old_membership(status: ChainStatus, problem: Problem | None) -> ChainStatus:
    """Add a warning if a relay turns this replica away because it has missed a membership change."""
    if problem is None:
        return status
    return replace(status, warnings={problem.code: problem.diagnosis, **status.warnings})


def without_lost_races(requests: Sequence[CompletedRequest], seen: _Seen) -> Sequence[CompletedRequest]:
    """Drop the refusals of votes that another of the validator's nodes got first.

    Keep them if no connected node is getting signatures, as when that other node has since disconnected.
    """
    served = {view.address for views in seen.values() for view in views if view.state == "served"}
    latest = {request.event.who: request.event for request in requests if request.event.who in served}
    if not any(event.is_signed for event in latest.values()):
        return requests
    return [request for request in requests if not request.event.is_routine_refusal]


def _by_address(seen: _Seen) -> dict[str, dict[str, NodeSeen]]:
    found: dict[str, dict[str, NodeSeen]] = {}
    for replica, views in seen.items():
        for view in views:
            found.setdefault(view.address, {})[replica] = view
    return found
