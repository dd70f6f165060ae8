"""The part of a guard's proof that a reconnection of the validator's node has not called into question.

While no replica is connected to the node, it may be voting through another signer. The proof rule ignores that, because
the guarantee excludes such a signer (`other-signer` in docs/SAFETY.md). The filters do not: they keep their own copy of
the proof, and start it afresh whenever the node leaves or returns. Whatever this copy proves, the guard's does too.
"""

import math
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from cmkms.core.guard import block_watch
from cmkms.core.guard.block_watch import Watch
from cmkms.core.guard.trust import Trust
from cmkms.core.guard.trust_transitions import TipSeen
from cmkms.replica.filters.cross_checked_watch import CrossCheckedWatch

_NOT_BEGUN: Final = CrossCheckedWatch(block_watch.NOT_BEGUN)


class NodeEvidence(Struct, frozen=True, kw_only=True):
    """The new blocks and the confirmation that the filters accept. Times are monotonic."""

    since: float
    """The time of the latest interruption or reconnection."""
    has_node: bool = False
    """False while no replica is connected to a node. No block counts until one is."""
    current: CrossCheckedWatch = _NOT_BEGUN
    """The watch that began at `since`. If another signer has had the key, only `node_reported` begins it."""
    earlier: CrossCheckedWatch = _NOT_BEGUN
    """A watch that began before that, and that only reconnections have interrupted."""
    confirmed: int | None = None
    """The height from which an operator has confirmed that nothing was signed, or None."""

    def is_confirmed(self, height: int) -> bool:
        return self.confirmed is not None and self.confirmed <= height

    def has_new_block(self, trust: Trust, height: int) -> bool:
        """Return True if a new block ends the guard's doubts at `height`."""
        # A reconnection loses no votes, but it lets another signer cast more.
        is_covered_earlier = not trust.had_other_signer and self.earlier.watch.covers(height)
        return self.current.watch.covers(height) or is_covered_earlier

    def interrupted(self, trust: Trust, now: float) -> NodeEvidence:
        """Discard everything that a signature issued up to `now` would invalidate."""
        current = _NOT_BEGUN if trust.had_other_signer else _watch_from(now, trust)
        return NodeEvidence(since=now, has_node=self.has_node, current=current)

    def node_lost(self, trust: Trust, now: float) -> NodeEvidence:
        # Keep the oldest watch, so that a node that reconnects between any two blocks cannot prevent all proof.
        oldest = min(self.earlier, self.current, key=lambda checked: checked.watch.since)
        return replace(self.interrupted(trust, now), has_node=False, earlier=oldest)

    def node_found(self, trust: Trust, now: float) -> NodeEvidence:
        # Keep the confirmation, because an operator gives it while the node is stopped, and then starts the node.
        return replace(self.interrupted(trust, now), has_node=True, earlier=self.earlier, confirmed=self.confirmed)

    def node_reported(self, trust: Trust, now: float) -> NodeEvidence:
        """Begin to watch, because a replica is connected to the node, which therefore cannot be using another signer.

        A request does not show this, because the leader goes on retrying it for seconds after the node has left.
        """
        has_begun = math.isfinite(self.current.watch.since)
        return self if has_begun else replace(self, current=_watch_from(now, trust))

    def with_tip(self, seen: TipSeen, now: float) -> NodeEvidence:
        current = self.current.with_tip(seen.node, seen.observation, now=now, wall=seen.wall)
        earlier = self.earlier.with_tip(seen.node, seen.observation, now=now, wall=seen.wall)
        return replace(self, current=current, earlier=earlier)


def _watch_from(now: float, trust: Trust) -> CrossCheckedWatch:
    return CrossCheckedWatch(Watch(now, trust.watch.watermark_height))
