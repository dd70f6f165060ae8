"""Determine what makes it unsafe to restart a replica, even though the cluster can sign.

This is the status's fault tolerance, counted more strictly: the status overlooks a brief interruption so as not to
raise an alert, but a rolling restart would stop the next replica during exactly that interruption. Only facts that the
replicas report to each other are used, so that all of them give the same answer.
"""

from collections.abc import Iterator, Sequence
from itertools import combinations

from msgspec.structs import replace

from cmkms.common.reports import NodeState
from cmkms.monitoring.chain_status import ValidatorNode
from cmkms.monitoring.health import Participant, absences, fault_tolerance
from cmkms.problems import Problem
from cmkms.problems.restart import AwaitsFirstBlock, JustConnected, NeedsProof, NoReplicaToSpare, PeersNotConnected
from cmkms.problems.signing import ReachesNoNode
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.key.queries import is_guard_starting


def restart_risks(key: OpenKey, nodes: Sequence[ValidatorNode], *, is_on_standby: bool = False) -> tuple[str, ...]:
    """Return the reasons not to restart a replica now."""
    members = key.availability.self_reported
    risks = [*_missing_reports(key, members)]
    # Until a node runs the chain, no replica can reach one and no guard can be verified, so neither is required.
    if _has_running_node(key) and not is_on_standby:
        risks += map(AwaitsFirstBlock, _starting(key))
        members = tuple(_for_next_vote(key, members, nodes))

    # A cluster that always needs every member, such as a standalone replica, would never pass this test.
    needed = key.availability.needed
    is_shared = key.sharing is not None
    if len(members) > needed and fault_tolerance(members, needed, is_shared, hears=()) == 0:
        risks.append(NoReplicaToSpare(absences(members)))
    return tuple(map(str, risks))


def _has_running_node(key: OpenKey) -> bool:
    """Return True if a node is being served, or is listening and about to accept its next signer."""
    return key.nodes.is_served or any(
        node.state == NodeState.WAITING for seen in key.nodes.by_replica.values() for node in seen
    )


def _missing_reports(key: OpenKey, members: Sequence[Participant]) -> Iterator[Problem]:
    """Yield what keeps any replica from knowing the state of another."""
    others = key.guards.others
    yield from (JustConnected(other.member) for other in others if not other.has_reported)
    hears = others.hears
    online = [member.replica for member in members if not member.is_offline and member.replica in hears]
    for first, second in combinations(online, 2):
        if first not in hears[second] or second not in hears[first]:
            yield PeersNotConnected(first, second)


def _starting(key: OpenKey) -> list[str]:
    """Return the replicas whose guard has only just started, including this one."""
    others = key.guards.others
    starting = [other.member for other in others if key.key_id in other.starting_guards]
    return sorted([*starting, others.me] if is_guard_starting(key) else starting)


def _for_next_vote(
    key: OpenKey, members: Sequence[Participant], nodes: Sequence[ValidatorNode]
) -> Iterator[Participant]:
    """Flag the members whose guard would hold the next vote, and those that would not receive the request for it."""
    unproven = {member for member, guard in key.proof_forecast.unverified.items() if guard.needs_proof_at}
    idle = _idle_addresses(nodes)
    isolated = {
        member
        for member, seen in key.nodes.by_replica.items()
        if all(node.state == NodeState.AWAY or node.address in idle for node in seen)
    }
    for member in members:
        proof = NeedsProof() if member.replica in unproven else None
        node = ReachesNoNode(member.replica) if member.replica in isolated else None
        yield replace(member, guard=member.guard or proof, node=node)


def _idle_addresses(nodes: Sequence[ValidatorNode]) -> set[str]:
    """Return the nodes that could not take over from one that is voting."""
    if not any(node.is_voting for node in nodes):
        return set()
    # An unserved address without an ID may be a standby's own address for the node that is voting.
    return {node.address for node in nodes if not node.is_voting and (node.served_by or node.id)}
