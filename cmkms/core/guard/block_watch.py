"""Recognize a new block, which proves that the heights above it had not begun at an earlier time.

A block is new only if it passes two tests, because either one alone can be fooled:

1. The node did not have it when it first responded. An old block passes this test if the node lags.
2. Its commit is dated after the watch began. An old block passes this test if our clock is behind.

Both faults together are the exception `clock-behind` in docs/SAFETY.md.
"""

from __future__ import annotations

import math
from typing import Final

from msgspec import Struct

from cmkms.core.guard.observation import ByNode, ChainObservation, with_node


class _Tip(Struct, frozen=True):
    """A node's first tip during a watch, and whether the last commit that it showed is dated after the watch began."""

    first: int
    is_recent: bool


class Watch(Struct, frozen=True):
    """The wait for a block that is committed after the monotonic time `since`.

    No height above `new_block` had begun at that time. It is None until the nodes' `tips` have shown such a block.
    """

    since: float
    tips: ByNode[_Tip] = ()
    new_block: int | None = None

    def covers(self, height: int) -> bool:
        """Return True if `height` is known to have begun after this watch did."""
        return self.new_block is not None and self.new_block < height

    def with_tip(self, name: str, node: ChainObservation, *, now: float, wall: float) -> Watch:
        """Return the watch after a node has shown its tip. `now` and `wall` are the monotonic and the Unix time."""
        watch_age = now - self.since
        is_recent = node.made is not None and wall - node.made < watch_age
        as_first_response = _Tip(first=node.newest, is_recent=is_recent)
        previous = dict(self.tips).get(name, as_first_response)
        first = previous.first
        if is_recent and not previous.is_recent:
            # A lower block with a later date means that the node has followed a testnet reset.
            first = min(first, node.newest)
        tips = with_node(self.tips, name, _Tip(first, is_recent))

        # The block is old if any node, including this one, had it from the start. One without recent commits does not
        # count, because it may have been left on the chain from before a reset.
        is_old_block = any(tip.first >= node.dated for _, tip in tips if tip.is_recent)
        if is_old_block or not is_recent:
            return Watch(self.since, tips, self.new_block)

        new_block = node.dated
        if node.commit_round != 0:
            # Our node may have committed the same block in an earlier round, and voted at the next height long ago.
            # Nobody can have committed that height, though, while this commit's authors were still at the one before.
            new_block += 1
        if self.new_block is not None:
            new_block = min(new_block, self.new_block)  # The lowest new block covers the most heights.
        return Watch(self.since, tips, new_block)


NOT_BEGUN: Final = Watch(math.inf)
"""A watch that never covers a height, because no commit is dated after its start."""
