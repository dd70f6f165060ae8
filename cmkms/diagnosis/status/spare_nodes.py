"""Find what keeps one of a validator's several nodes from standing in for another."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from cmkms.common.reports import NodeSeen, NodeState
from cmkms.diagnosis.status.nodes import Seen, by_address
from cmkms.monitoring.chain_status import ValidatorNode
from cmkms.monitoring.node_restarts import RESTART_WINDOW_SECONDS
from cmkms.monitoring.node_votes import Absence, Weakness
from cmkms.monitoring.summaries import group_by_text
from cmkms.problems import Problem
from cmkms.problems.inclusion import (
    NodeUnreached,
    SameRelayId,
    SeveralRelays,
    SpareNodeDown,
    SpareNodeFails,
    SpareNodeFarAhead,
    SpareNodeIdle,
    SpareNodeLacksExtensions,
    SpareNodeRestarts,
    SpareNodeSilent,
    SpareNodeUnsteady,
    SpareNodeVotesNil,
)
from cmkms.signing.node_arbiter import FAR_HEIGHTS

_RESTART_SECONDS: Final = 30
"""How long one of several nodes may be out of service without a warning, which leaves time to restart it."""
_MAX_DROPOUTS: Final = 3
"""How often it may drop out of the rounds, however briefly."""
_MAX_RESTARTS: Final = 2
"""An operator restarts a node once or twice, but a crash loop goes on."""


def spare_node_problems(
    seen: Seen, nodes: Sequence[ValidatorNode], absences: Mapping[str, Absence], silent_node: str
) -> Iterator[SpareNodeFails]:
    """Yield a problem for each node that could not take over. `silent_node` is one that may use another signer."""
    if not any(node.served_by for node in nodes):
        return
    views = by_address(seen)
    for node in nodes:
        states = {view.state for view in views[node.address].values()}
        absence = absences.get(node.address, Absence())
        is_out = absence.seconds >= _RESTART_SECONDS or absence.dropouts > _MAX_DROPOUTS
        if node.address == silent_node:
            yield SpareNodeSilent(node.address)
        elif states == {NodeState.WAITING} and not node.id:
            continue  # This may be a standby's own address for the node that another replica serves.
        elif absence.restarts > _MAX_RESTARTS:
            yield SpareNodeRestarts(node.address, absence.restarts, RESTART_WINDOW_SECONDS / 60)
        elif not node.served_by:
            # No node votes while the chain is halted, but one that cannot be reached is lost even then.
            seconds_unserved = max(view.seconds for view in views[node.address].values())
            if is_out or seconds_unserved >= _RESTART_SECONDS:
                yield SpareNodeIdle(node.address) if NodeState.WAITING in states else SpareNodeDown(node.address)
        elif is_out:
            others_height = max((other.last_height or 0 for other in nodes if other is not node), default=0)
            yield _why_absent(node, absence, others_height)


def _why_absent(node: ValidatorNode, absence: Absence, others_height: int) -> SpareNodeFails:
    """Return why the other nodes have been voting without one that is connected."""
    if absence.weakness is Weakness.EMPTY_EXTENSION:
        return SpareNodeLacksExtensions(node.address)
    if absence.weakness is not None:
        return SpareNodeVotesNil(node.address)
    if node.is_voting:
        return SpareNodeUnsteady(node.address)
    if node.last_height is not None and node.last_height > others_height + FAR_HEIGHTS:
        return SpareNodeFarAhead(node.address, node.last_height)
    return SpareNodeIdle(node.address)


def with_faults(nodes: Sequence[ValidatorNode], faults: Sequence[SpareNodeFails]) -> tuple[ValidatorNode, ...]:
    """Mark the nodes that these problems are about."""
    marks = {problem.address: {"fault": problem.fault, "fault_text": problem.diagnosis} for problem in faults}
    return tuple(replace(node, **marks.get(node.address, {})) for node in nodes)


def relay_problems(seen: Seen, nodes: Sequence[ValidatorNode]) -> Iterator[Problem]:
    """Yield the addresses that share an ID, and the replicas that serve one relay but not another."""
    addresses_by_id = group_by_text((node.id, node.address) for node in nodes if node.id)
    for addresses in addresses_by_id.values():
        if len(addresses) > 1:
            yield SameRelayId(tuple(addresses))
    if len(addresses_by_id) == 1:
        return
    # A replica that serves no node at all counts against the fault tolerance instead.
    serving = {*node.served_by for node in nodes}
    views = by_address(seen)
    for node in nodes:
        if node.is_relay and node.served_by:
            others = sorted(serving.difference(node.served_by))
            left_out = tuple(replica for replica in others if _is_left_out(replica, views[node.address]))
            if left_out:
                yield NodeUnreached(node.address, left_out)


def shared_addresses(nodes: Sequence[ValidatorNode], ids: Mapping[tuple[str, str], str]) -> Iterator[Problem]:
    """Yield the addresses at which replicas are serving different relays. `ids` is keyed by replica and address."""
    for node in nodes:
        served_ids = {node_id for replica in node.served_by if (node_id := ids.get((replica, node.address)))}
        if len(served_ids) > 1:
            yield SeveralRelays(node.address, tuple(sorted(served_ids)))


def _is_left_out(replica: str, views: Mapping[str, NodeSeen]) -> bool:
    """Return True if a relay has been serving other replicas for a while, but not this one, which may not list it."""
    seconds_served = max(view.seconds for view in views.values() if view.state == NodeState.SERVED)
    seconds_unserved = views[replica].seconds if replica in views else seconds_served
    return min(seconds_served, seconds_unserved) >= _RESTART_SECONDS
