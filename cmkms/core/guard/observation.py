"""What a node reports about its chain, as far as it matters for verifying a guard."""

from __future__ import annotations

from msgspec import Struct

from cmkms.core.votes.hrs import HRS


class ChainObservation(Struct, frozen=True):
    """A node's response to a query about a vote at `height`. Times are Unix times, and None always means unknown.

    Attributes:
        newest: The height of the node's latest block. A chain without blocks is at height 0.
        made: When the block before `height` was committed.
        is_own: Whether this is the validator's own node. Any other node is a sentry.
        round: The last round for which the node shows all votes at `height`.
        voted: This key's last vote at `height`. Only `round` can establish that there is none.
        needs_key: Whether the other validators have too little voting power to commit a block without this key.
        newest_at: The timestamp of the node's latest block.
        is_in_commit: Whether the commit for `height` has a precommit by this key.
    """

    chain_id: str
    height: int
    newest: int = 0
    made: float | None = None
    is_own: bool = False
    round: int | None = None
    voted: HRS | None = None
    needs_key: bool = False
    newest_at: float | None = None
    is_in_commit: bool | None = None
