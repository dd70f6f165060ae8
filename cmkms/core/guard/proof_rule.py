"""The proof rule: whether a guard whose record may be incomplete can accept a vote above its watermark.

`GuardVerifier.check_vote` applies the rule to every such vote. The filters outside the core can hold or refuse a vote
that the rule allows, but nothing can admit a vote that it forbids.
"""

from __future__ import annotations

from collections.abc import Collection

from cmkms.core.guard.observation import ByNode, ChainObservation
from cmkms.core.guard.trust import Trust


def may_accept(trust: Trust, height: int, endpoints: Collection[str]) -> bool:
    """Return True if the guard may accept a new vote at `height`. `endpoints` names the nodes in `rpc`."""
    if not trust.has_doubt:
        return True
    if trust.is_confirmed(height):
        return True
    if trust.watch.covers(height):
        return True
    return expects_no_block(trust.nodes, height, endpoints)


def expects_no_block(nodes: ByNode[ChainObservation], height: int, endpoints: Collection[str]) -> bool:
    """Return True if no endpoint can show a new block until `height` is signed: the exception `no-new-block`."""
    stalled = {name for name, node in nodes if _stalls_without_vote(node, height)}
    return stalled.issuperset(endpoints)  # Also true if `rpc` is empty.


def _stalls_without_vote(node: ChainObservation, height: int) -> bool:
    """Return True if this is the validator's own node, or shows that the chain needs the key to commit `height`."""
    if node.is_own:
        return True  # It is waiting for our response, so it cannot show a new block first.
    if node.is_provisional or node.is_lagging:
        return False
    # Any block can change the voting power, so the tip must be just below `height`. A chain without blocks has its tip
    # at 0, and may start at any height.
    is_next_height = node.newest in {height - 1, 0}
    return is_next_height and node.needs_key is True
