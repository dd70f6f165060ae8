"""Handlers for key activation. A key can never be activated below a watermark known to any replica."""

from cmkms.common.reports import NodeState
from cmkms.core.errors import OperatorError
from cmkms.core.guard.initial_watermark import NEVER_SIGNED, WatermarkKind, watermark_defect
from cmkms.core.guard.status import GuardPhase
from cmkms.core.votes.hrs import NEVER
from cmkms.monitoring.health import node_served_elsewhere
from cmkms.monitoring.on_chain import OnChain
from cmkms.problems import text_of
from cmkms.problems.signing import QuorumAwaitsProof
from cmkms.replica.commands.approved_lists import explain_outdated, outdated_lists
from cmkms.replica.commands.context import Context
from cmkms.replica.commands.served_keys import current_keys, served_keys
from cmkms.replica.control.replies import (
    KeyHistory,
    KeysReply,
    PrecommitReply,
)
from cmkms.replica.control.requests import (
    Activate,
    FindPrecommit,
    GetKeyHistory,
    GetKeys,
)
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.key.queries import waiting_for
from cmkms.replica.membership.activation import absent


def get_keys(context: Context, request: GetKeys) -> KeysReply:
    return KeysReply(served_keys(context.replica, context.key(request)))


def get_key_history(context: Context, request: GetKeyHistory) -> KeyHistory:
    return _key_history(context, context.key(request))


def find_precommit(context: Context, request: FindPrecommit) -> PrecommitReply:
    return PrecommitReply(request.sign_bytes in context.key(request).signatures.precommits.values())


def activate(context: Context, request: Activate) -> KeyHistory:
    """Check the starting point that the operator chose for a key, and begin to activate the key from there."""
    replica = context.replica
    key = context.key(request)
    initial = request.initial
    if key.is_active:
        raise OperatorError(f"chain {key.key_id} is already active")
    if initial.kind is not WatermarkKind.STATE and initial != NEVER_SIGNED:
        raise OperatorError("expected a sign state, or a declaration that the key has never signed")
    if defect := watermark_defect(initial, key.key_id):
        raise OperatorError(f"invalid sign state for chain {key.key_id}: {defect}")
    for member, guard in key.guards.all.items():
        recorded = guard.report.state_file_signature.hrs
        if recorded > initial.hrs:
            raise OperatorError(f"{member} has a record of {recorded.words}; the key cannot be activated below that")
    founders = tuple(member for member in replica.others.members if member in request.members)
    replica.begin_activation(key.key_id, initial, founders, may_be_restored=request.may_be_restored)
    return _key_history(context, key)


def _key_history(context: Context, open_key: OpenKey) -> KeyHistory:
    """Collect what the replicas, the nodes and the chain know about a key, so that an operator can activate it."""
    replica = context.replica
    others = replica.others
    on_chain = open_key.on_chain.newest_report or OnChain(trouble="no RPC endpoint has been queried")
    guards = open_key.guards.all
    live_keys = current_keys(replica, open_key)
    outdated = [] if open_key.is_active else outdated_lists(replica)
    problems = context.process.node_problems(open_key.chain_id)
    obstacle = waiting_for(open_key)

    nodes = open_key.nodes.by_replica
    foreign_node = node_served_elsewhere(nodes, seconds=0)  # However briefly it has kept the replicas waiting.
    # A node that has kept them waiting only briefly may be moving to another of our replicas.
    may_be_retrying = bool(foreign_node) and not node_served_elsewhere(nodes)
    peer_node_count = sum(other.status.nodes for other in others if other.status is not None)

    requested_vote = max([open_key.requested_hrs, *(other.asked.get(open_key.key_id, NEVER) for other in others)])
    # An on-chain signature implies that the node has moved on to the next height.
    height_after_signature = on_chain.signed + 1 if on_chain.signed else 0
    return KeyHistory(
        key_id=open_key.key_id,
        is_active=open_key.is_active or any(guard.report.phase is GuardPhase.ARMED for guard in guards.values()),
        signers=() if open_key.roster is None else tuple(member.id for member in open_key.roster.members),
        waiting_for=text_of(obstacle),
        pub_key=open_key.pub_key.hex(),
        members=tuple(others.members),
        peer_list_error=explain_outdated(outdated) if outdated else "",
        absent=absent(others, open_key.key_id),
        node_count=peer_node_count + replica.count_nodes(),
        chain_node_count=sum(node.state == NodeState.SERVED for seen in nodes.values() for node in seen),
        foreign_node=foreign_node or "",
        may_be_retrying=may_be_retrying,
        requested_height=max(open_key.highest_request, open_key.requested_hrs.height, height_after_signature),
        is_requesting=requested_vote.height > 0,
        latest_block=on_chain.height,
        rpc_responds=on_chain.has_responded,
        has_rpc=bool(open_key.config.rpc),
        rpc_lag=on_chain.trouble if on_chain.is_behind else "",
        lacks_block_source=open_key.lacks_block_source,
        lacks_needed_sentry=open_key.lacks_needed_sentry,
        awaits_confirmation=isinstance(obstacle, QuorumAwaitsProof),
        initial_watermarks={member: guard.report.state_file_signature for member, guard in guards.items()},
        guard_errors={member: guard.report.reason for member, guard in guards.items() if guard.report.reason},
        highest_vote=open_key.guards.highest_vote,
        state_file=str(open_key.files.state_file),
        skipped_height=max(key.skipped_heights.highest for key in live_keys),
        is_exported=any(key.custody.stopped_count for key in live_keys),
        is_taken=any(key.custody.is_taken for key in live_keys),
        node_problems=problems.connections,
        rpc_problems=problems.rpc,
        running_instead=problems.running_instead,
        requested_vote=requested_vote,
    )
