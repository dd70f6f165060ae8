"""How far a guard can trust its watermark to cover everything that the key has signed.

The states are immutable. `trust_transitions.py` has the only function that leads from one to the next.
"""

from __future__ import annotations

from msgspec import Struct

from cmkms.core.guard.observation import ChainObservation
from cmkms.core.guard.verdict import Verdict
from cmkms.core.votes.hrs import HRS

Observations = tuple[tuple[str, ChainObservation], ...]
"""The latest response from each node that this replica queries directly, sorted by the node's name."""


class Tip(Struct, frozen=True):
    """A node's first tip during a watch, and whether its last dated commit came after the watch began."""

    first: int
    is_recent: bool


class Watch(Struct, frozen=True):
    """The wait for a block that is committed after the monotonic time `since`.

    No height above `new_block` had begun at that time. It is None until the nodes' `tips` have shown such a block.
    """

    since: float
    tips: tuple[tuple[str, Tip], ...] = ()
    new_block: int | None = None

    def covers(self, height: int) -> bool:
        return self.new_block is not None and self.new_block < height


class Inquiry(Struct, frozen=True):
    """The evidence that an unverified guard has gathered. Times are monotonic, and None means that there is none yet.

    Attributes:
        watch: The watch that began at the last interruption.
        has_node: False while no replica is connected to a node. The interruption lasts until one is.
        first_watch: An earlier watch that only reconnections of the node have interrupted. They lose no votes, so its
            block still covers all that the guard may have lost.
        positions: Each sentry's latest `VoteObservation.position`.
        seen: The latest vote by this key that a node has shown.
        requested: When each of the most recent heights was first requested.
        timed_out: The sentries for which a vote's wait has expired. Later heights do not wait for them.
        confirmed: The height from which an operator has confirmed that nothing was signed.
        opened: The last such height, even if the node was lost since. It is no proof, but counts as the next height.
        repeated: A height at which the node has requested the key's last vote again.
        skipped: The height that the guard gave up, so that it can sign the next one.
        withheld: The height that an operator would have to confirm, if a vote was held or refused for lack of proof.
        verdict: The verdict on the last vote.
    """

    watch: Watch
    has_node: bool = True
    first_watch: Watch | None = None
    positions: tuple[tuple[str, tuple[int, int] | None], ...] = ()
    seen: HRS | None = None
    requested: tuple[tuple[int, float], ...] = ()
    timed_out: frozenset[str] = frozenset()
    confirmed: int | None = None
    opened: int | None = None
    repeated: int | None = None
    skipped: int | None = None
    withheld: int | None = None
    verdict: Verdict | None = None

    def is_settled(self, height: int) -> bool:
        """Return True if every vote that the guard may have lost is below `height`."""
        return self.watch.covers(height) or (self.first_watch is not None and self.first_watch.covers(height))


class Verified(Struct, frozen=True):
    """The guard has lost no votes, and no other signer has had the node since it accepted the vote in `verdict`."""

    nodes: Observations
    verdict: Verdict


class Unverified(Struct, frozen=True):
    """The base of all states in which a vote above the watermark needs evidence (`verification_rules.py`)."""

    nodes: Observations
    inquiry: Inquiry

    @property
    def verdict(self) -> Verdict | None:
        return self.inquiry.verdict


class Intact(Unverified, frozen=True):
    """The guard has lost no votes, but another signer may have had the node.

    `from_height` is the height from which the guard has missed nothing. Earlier releases need it in the guard's status.
    """

    from_height: int = 1


class MaybeRestored(Unverified, frozen=True):
    """The guard may have lost votes: its file, or the starting point of its roster, may come from a restored host."""


class Unproven(Unverified, frozen=True):
    """Another signer has had the key and may have signed past the watermark, which the other guards cannot know."""


Trust = Verified | Intact | MaybeRestored | Unproven
"""The states of a guard, from the most to the least trusted."""


def has_lost_nothing(trust: Verified | Unverified) -> bool:
    return isinstance(trust, Verified | Intact)
