"""Build the status of a chain's nodes from all replicas' connections, since only one replica may see a node."""

from __future__ import annotations

from collections.abc import Container, Iterator, Mapping, Sequence
from typing import Final

from cmkms.common.reports import LinkReport, NodeSeen
from cmkms.monitoring.chain_status import ValidatorNode
from cmkms.problems import Problem
from cmkms.problems.inclusion import SpareNodeDown, SpareNodeIdle

_RESTART_SECONDS: Final = 30
"""How long one of several nodes may be down or idle without a warning, which leaves time to restart it."""
_IDLE_HEIGHTS: Final = 20

_Seen = Mapping[str, tuple[NodeSeen, ...]]


def node_statuses(
    seen: _Seen, links: Mapping[tuple[str, str], LinkReport], heights: Mapping[str, int], voting: Container[str]
) -> tuple[ValidatorNode, ...]:
    """Return a status for each address. `seen` is keyed by replica, and `links` by replica and address."""
    nodes = []
    for address, views in _by_address(seen).items():
        serving = tuple(sorted(replica for replica, view in views.items() if view.state == "served"))
        reports = [links[replica, address] for replica in serving or views if (replica, address) in links]
        nodes.append(
            ValidatorNode(
                address,
                serving,
                # A relay uses whichever replica responds first.
                round_trip_seconds=min((one.round_trip for one in reports if serving), default=None),
                last_height=heights.get(address),
                is_relay=any(one.is_relay for one in reports),
                complaint=max((one.complaint for one in reports), default=""),
                is_voting=bool(serving) and address in voting,
            )
        )
    return tuple(nodes)


def spare_node_problems(seen: _Seen, nodes: Sequence[ValidatorNode]) -> Iterator[Problem]:
    """Yield a problem for each node that could not take over from the one that is voting."""
    newest, views = max((node.last_height or 0 for node in nodes if node.served_by), default=0), _by_address(seen)
    for node in nodes if newest else ():
        lasting = [view.state for view in views[node.address].values() if view.seconds >= _RESTART_SECONDS]
        if not node.served_by and "away" in lasting:
            yield SpareNodeDown(node.address)
        elif "served" in lasting and (node.last_height or 0) < newest - _IDLE_HEIGHTS:
            yield SpareNodeIdle(node.address)


def _by_address(seen: _Seen) -> dict[str, dict[str, NodeSeen]]:
    found: dict[str, dict[str, NodeSeen]] = {}
    for replica, views in seen.items():
        for view in views:
            found.setdefault(view.address, {})[replica] = view
    return found
