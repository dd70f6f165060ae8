"""Recognize a new block, which proves that the heights above it had not begun at an earlier time.

A block is new only if it passes three tests, because each one alone can be fooled:

1. The node has responded without it before. An old block passes this test if the node lags.
2. Its commit is dated after the watch began. An old block passes this test if our clock is behind.
3. It is not below the height that the guard's watermark had when the watch began. This exposes most blocks from another
   network with the same chain ID, which pass the other two tests.

A lagging node and a slow clock together are the exception `clock-behind` in docs/SAFETY.md.
"""

import math
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from cmkms.core.guard.observation import ByNode, ChainObservation, with_node


class Watch(Struct, frozen=True):
    """The wait for a block that is committed after the monotonic time `since`."""

    since: float
    watermark_height: int
    """The height of the guard's watermark at that time. Every block below it is old."""
    lowest_tips: ByNode[int] = ()
    """The lowest tip that each node has shown since."""
    new_block: int | None = None
    """A height above which none had begun at that time, or None until a node has shown such a block."""

    def covers(self, height: int) -> bool:
        """Return True if `height` is known to have begun after this watch did."""
        return self.new_block is not None and self.new_block < height

    def is_recent(self, node: ChainObservation, *, now: float, wall: float) -> bool:
        """Return True if the node's commit is dated after the watch began. `wall` is the Unix time at `now`."""
        return node.made is not None and wall - node.made < now - self.since

    def with_tip(self, name: str, node: ChainObservation, *, now: float, wall: float) -> Watch:
        """Return the watch after a node has shown its tip. `now` and `wall` are the monotonic and the Unix time."""
        lowest_tip = min(node.newest, dict(self.lowest_tips).get(name, node.newest))
        watch = replace(self, lowest_tips=with_node(self.lowest_tips, name, lowest_tip))
        has_arrived = node.dated > lowest_tip
        is_new = has_arrived and self.is_recent(node, now=now, wall=wall) and node.dated >= self.watermark_height
        if not is_new:
            return watch

        new_block = node.dated
        if node.commit_round != 0:
            # Our node may have committed the same block in an earlier round, and voted at the next height long ago.
            # Nobody can have committed that height, though, while this commit's authors were still at the one before.
            new_block += 1
        if self.new_block is not None:
            new_block = min(new_block, self.new_block)  # The lowest new block covers the most heights.
        return replace(watch, new_block=new_block)


NOT_BEGUN: Final = Watch(since=math.inf, watermark_height=0)
"""A watch that never covers a height, because no commit is dated after its start."""
