"""Look for a new block as the proof rule does, but also compare the endpoints with each other.

While this host's clock is behind, a lagging endpoint can present an old block as new (the exception `clock-behind` in
docs/SAFETY.md). Another endpoint exposes that block, provided that it has responded first.
"""

from msgspec import Struct
from msgspec.structs import replace

from cmkms.core.guard.block_watch import Watch
from cmkms.core.guard.observation import ByNode, ChainObservation, with_node


class _Tip(Struct, frozen=True):
    """A node's first tip during a watch, and whether the last commit that it showed is dated after the watch began."""

    first: int
    is_recent: bool


class CrossCheckedWatch(Struct, frozen=True):
    """A `Watch` that accepts no block which any node had from the start."""

    watch: Watch
    tips: ByNode[_Tip] = ()

    def with_tip(self, name: str, node: ChainObservation, *, now: float, wall: float) -> CrossCheckedWatch:
        """Return the watch after a node has shown its tip. `now` and `wall` are the monotonic and the Unix time."""
        is_recent = self.watch.is_recent(node, now=now, wall=wall)
        as_first_response = _Tip(first=node.newest, is_recent=is_recent)
        previous = dict(self.tips).get(name, as_first_response)
        first = previous.first
        if is_recent and not previous.is_recent:
            # A lower block with a later date means that the node has followed a testnet reset.
            first = min(first, node.newest)
        tips = with_node(self.tips, name, _Tip(first, is_recent))

        # A node without recent commits does not count, because it may have been left on the chain from before a reset.
        is_old_block = any(tip.first >= node.dated for _, tip in tips if tip.is_recent)
        if is_old_block:
            node = replace(node, made=None)  # An undated block is never new.
        return CrossCheckedWatch(self.watch.with_tip(name, node, now=now, wall=wall), tips)
