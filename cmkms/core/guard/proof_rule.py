"""The proof rule: whether a guard whose record may be incomplete can accept a vote above its watermark.

`GuardVerifier.check_vote` applies the rule to every such vote. The filters outside the core can hold or refuse a vote
that the rule allows, but nothing can admit a vote that it forbids.
"""

from collections.abc import Collection

from cmkms.core.guard.custody import NEVER_TRANSFERRED
from cmkms.core.guard.observation import ByNode, ChainObservation
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.trust import Trust
from cmkms.core.votes.hrs import HRS, MAX_ROUND, Step


def may_accept(trust: Trust, record: GuardRecord, height: int, endpoints: Collection[str]) -> bool:
    """Return True if the guard may accept a new vote at `height`. `endpoints` names the nodes in `rpc`."""
    if not trust.has_doubt:
        return True
    if trust.is_confirmed(height):
        return True
    if trust.watch.covers(height):
        return True
    if endpoints or trust.nodes:
        return chain_awaits_key(trust, trust.nodes, record, height, endpoints)
    return starts_from_state_file(trust, record)


def chain_awaits_key(
    trust: Trust, nodes: ByNode[ChainObservation], record: GuardRecord, height: int, endpoints: Collection[str]
) -> bool:
    """Return True if no block can follow until `height` is signed, and the record is as recent as the latest block.

    This is the exception `no-new-block`. Every endpoint has to show it, because a silent one may have a later block.
    """
    if not _knows_last_vote(record) or any(node.newest >= height for _, node in nodes):
        return False
    covered = tuple((name, node) for name, node in nodes if _covers_tip(record, node))
    return shows_stall(trust, covered, height, endpoints)


def shows_stall(trust: Trust, nodes: ByNode[ChainObservation], height: int, endpoints: Collection[str]) -> bool:
    """Return True if the nodes, which must include every endpoint, show the chain waiting for this key at `height`."""
    stalled = {name: node for name, node in nodes if _stalls_without_vote(node, height)}
    if not stalled or not stalled.keys() >= set(endpoints):
        return False
    # Whatever made the guard lose votes may have taken the validator's own node back to the same block.
    return not trust.may_have_lost_votes or any(map(_vouches_for_tip, stalled.values()))


def starts_from_state_file(trust: Trust, record: GuardRecord) -> bool:
    """Return True if this process has just activated the guard from a state file, for which an operator vouches."""
    is_first_activation = record.custody == NEVER_TRANSFERRED and not record.is_imported
    return is_first_activation and _knows_last_vote(record) and not trust.may_have_lost_votes


def _knows_last_vote(record: GuardRecord) -> bool:
    """Return True if the watermark is a vote that the key's signer has recorded as its last one."""
    # A watermark at the end of a height comes from a block or an operator, and says nothing about any later vote.
    if record.hrs.round == MAX_ROUND:
        return False
    if not record.is_unproven:
        return True
    # Another signer has had the key, so the watermark must be from its state file. After a reclaim, it is still ours.
    is_from_activation = record.custody == NEVER_TRANSFERRED and record.hrs.height > 0
    return is_from_activation or record.is_imported


def _stalls_without_vote(node: ChainObservation, height: int) -> bool:
    """Return True if the node shows that the chain needs the key to commit `height`."""
    if node.is_provisional or node.is_lagging:
        return False
    # Any block can change the voting power, so the tip must be just below `height`.
    return node.newest == height - 1 and node.needs_key is True


def _vouches_for_tip(node: ChainObservation) -> bool:
    """Return True if the node's tip counts for a guard that may have been restored.

    A sentry is not restored with the replica. The node of a chain's only validator may be, but it is where every block
    comes from, so that chain need not have any other node to ask.
    """
    return node.is_from_sentry or node.is_only_validator


def _covers_tip(record: GuardRecord, node: ChainObservation) -> bool:
    """Return True if the record has reached the precommit that the node's latest block needed from this key."""
    return not node.newest or record.hrs >= HRS(node.newest, node.commit_round, Step.PRECOMMIT)
