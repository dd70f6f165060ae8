"""Find out why a chain's votes are not being signed right now, from what this replica can see.

Only the leader knows what a vote is waiting for. Other replicas report what they can, and a timeline prefers the most
specific stage.
"""

from collections.abc import Collection, Container, Mapping

from cmkms.common.reports import LinkReport, NodeSeen, NodeState, Stage, Stall
from cmkms.monitoring.health import ClusterView, why_unable
from cmkms.problems import text_of
from cmkms.problems.guards import Silent
from cmkms.problems.signing import QuorumAwaitsBlock
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.key.queries import key_notice, rpc_problems, situation
from cmkms.signing.pending_votes import PendingRequest


def why_held(key: OpenKey, pending: PendingRequest, failed_disks: Container[str]) -> Stall:
    """Return why a request is still pending. `failed_disks` names the replicas on which a guard's write has failed."""
    view = situation(key)
    vote = pending.vote  # None unless this replica leads, and has asked the guards.
    if stopped := key.custody.problem or key.conflicting_cluster.blocking_conflict:
        return Stall(Stage.CUSTODY, stopped.diagnosis)
    if key.on_chain.is_confirming:
        return Stall(Stage.CUSTODY, "another signer may be using this key")
    if key.guards.is_closed:
        return Stall(Stage.MEMBERSHIP, text_of(view.precondition))
    if pending.stage is Stage.KEY_STORE:
        return Stall(Stage.KEY_STORE, text_of(key_notice(key)))
    if vote is not None and (stall := _held_by_guards(key)):
        return stall
    if stall := _stall_of_cluster(view, failed_disks):
        return stall
    if vote is not None:
        silent = ", ".join(member.replica for member in view.participants if member.replica not in vote.accepted)
        return Stall(Stage.GUARDS, f"the leader was waiting for {silent or 'the key shares'}")
    return Stall(pending.stage or Stage.PROCESSING)


def why_unserved(key: OpenKey, failed_disks: Container[str], links: Collection[LinkReport]) -> Stall | None:
    """Return why no replica is serving a node, or None if the node accepts connections but sends nothing."""
    if not key.is_active or not key.custody.own.is_ours:
        return Stall(Stage.PROCESSING, "this cluster was not the key's signer, so the node may have used another")
    view = situation(key)
    nodes = key.nodes.by_replica
    if view.is_quorum_offline:
        return _stall_of_cluster(view, failed_disks)  # The node may be connected to one of the others.
    if complaint := max((link.complaint for link in links), default=""):  # The node asked for another chain.
        return Stall(Stage.CHAIN_ID, complaint)
    is_node_listening = any(node.state == NodeState.WAITING for seen in nodes.values() for node in seen)
    if not is_node_listening:
        return Stall(Stage.CONNECTION, f"no replica could reach {_addresses(nodes)}")
    lost = ", ".join(
        member.replica for member in view.participants if member.just_disconnected or isinstance(member.guard, Silent)
    )
    return Stall(Stage.CONNECTION, f"the node had yet to switch from {lost} to another replica") if lost else None


def _addresses(nodes: Mapping[str, tuple[NodeSeen, ...]]) -> str:
    return ", ".join(dict.fromkeys(node.address for seen in nodes.values() for node in seen)) or "a node"


def _held_by_guards(key: OpenKey) -> Stall | None:
    """Return a stall if there would be a quorum but for the guards that are verifying their watermarks."""
    quorum = key.transport.quorum
    if quorum is None or not quorum.is_held:
        return None
    holding = quorum.not_ready
    if (silent := key.skipped_heights.silent_sentries_problem) is not None:
        return Stall(Stage.VERIFICATION, f"the guards were waiting for {', '.join(silent.nodes)}")
    first_reason = next(iter(holding.values()))
    guards = f"{', '.join(sorted(holding))} {first_reason}"
    return Stall(Stage.VERIFICATION, "; ".join([guards, *map(str, rpc_problems(key))]))


def _stall_of_cluster(view: ClusterView, failed_disks: Container[str]) -> Stall | None:
    """Return the stall for whatever keeps the cluster from signing, or None if it can sign."""
    key_problems = [member.key for member in view.participants if not member.is_offline]
    if not view.shared and all(key_problems):  # No online member can use its whole key, so a new leader would not help.
        return Stall(Stage.KEY_STORE, text_of(next(iter(key_problems), None)))
    if (obstacle := why_unable(view)) is None:
        return None
    if view.key:  # The leader's key has a problem.
        return Stall(Stage.KEY_STORE, obstacle.diagnosis)
    if isinstance(view.precondition, QuorumAwaitsBlock):
        return Stall(Stage.VERIFICATION, "the guards were waiting for a new block")
    working_disk_count = sum(member.replica not in failed_disks for member in view.participants)
    return Stall(Stage.FAILED_DISK if working_disk_count < view.needed else Stage.QUORUM, obstacle.diagnosis)
