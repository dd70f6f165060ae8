"""A guard's doubts that its watermark covers everything that the key has signed, and its evidence against them.

`proof_rule.py` decides votes from this state alone, and `trust_transitions.py` has the only function that changes it.
"""

from msgspec import Struct

from cmkms.core.guard.block_watch import NOT_BEGUN, Watch
from cmkms.core.guard.observation import ByNode, ChainObservation


class Trust(Struct, frozen=True, kw_only=True):
    """The two doubts, and what the guard has observed since its last interruption."""

    may_have_lost_votes: bool
    """The guard's file, or the starting point of its roster, may come from a restored host."""
    had_other_signer: bool
    """Another signer has had the key, and may have signed past every guard's watermark."""
    interrupted_at: float
    """The monotonic time of the latest interruption."""
    watch: Watch
    """The watch for a new block that began then."""
    confirmed: int | None = None
    """The height from which an operator has confirmed that nothing was signed, or None."""
    nodes: ByNode[ChainObservation] = ()
    """Each node's latest response about this key."""

    @property
    def has_doubt(self) -> bool:
        return self.may_have_lost_votes or self.had_other_signer

    def is_confirmed(self, height: int) -> bool:
        return self.confirmed is not None and self.confirmed <= height


def trust_at_start(now: float) -> Trust:
    """Return the state of a guard that is opened at the monotonic time `now`. Its file may have been restored."""
    return Trust(may_have_lost_votes=True, had_other_signer=False, interrupted_at=now, watch=NOT_BEGUN)
