"""Tell the chain from before a watermark reset from the current one. Both have the same chain ID.

A sentry that has not followed a testnet reset shows every height as committed, which would keep an unverified guard
from signing. Its tip therefore counts only if it is known to be on the new chain. Otherwise the sentry is silent.
"""

from msgspec import Struct

from cmkms.core.guard.observation import ChainObservation


class WatermarkReset(Struct, frozen=True):
    """The time of a watermark reset."""

    at: int
    """The Unix time, rounded down to a whole second."""
    is_exact: bool = True
    """False if the time was not recorded. `at` is then only an upper bound, such as that of a later vote."""

    def is_after(self, timestamp: float | None) -> bool:
        """Return True if the reset came after `timestamp`, or within the same second.

        An unknown time yields False. Nodes send zero or less for an unset time.
        """
        return timestamp is not None and 0 < timestamp < self.at + 1

    def may_be_on_old_chain(self, node: ChainObservation, height: int) -> bool:
        """Return True if the node has committed `height`, and is not known to have done so after the reset."""
        # The best evidence is the time of a block below `height`, because the old chain may have kept producing blocks
        # after the reset. If we have only an upper bound on the reset's time, even a block on the new chain can be
        # older than that, so we resort to the node's latest block.
        earlier_block_time = node.made if node.dated < height else None
        block_time = earlier_block_time if self.is_exact else node.newest_at
        may_predate_reset = block_time is None or block_time < self.at + 1
        return node.newest >= height and may_predate_reset
