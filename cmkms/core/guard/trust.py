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


class Pending(Struct, frozen=True):
    """The height at which a vote was last requested.

    Attributes:
        requested_at: When a vote at this height was first requested.
        queried_at: When the nodes were first queried about it, or None if their responses were discarded since.
    """

    height: int
    requested_at: float
    queried_at: float | None


class Inquiry(Struct, frozen=True):
    """The evidence that an unverified guard has gathered. Times are monotonic, and None means that there is none yet.

    Attributes:
        began: When the guard became unverified.
        since: When another signer could last have had the node. Only blocks committed after this count as new.
        lowest: The lowest height requested.
        repeated: A height at which the node has requested the key's last vote again.
        confirmed: A height at which an operator has confirmed that nothing was signed.
        skipped: The height that the guard gave up, so that it can sign the next one.
        seen: The latest vote above the watermark that a node has shown.
        timed_out: The sentries that a vote has waited for in vain. Later heights do not wait for them.
        waited_at: When a vote last had to wait.
        verdict: The verdict on the last vote.
    """

    began: float
    since: float
    pending: Pending | None = None
    lowest: int | None = None
    repeated: int | None = None
    confirmed: int | None = None
    skipped: int | None = None
    seen: HRS | None = None
    timed_out: frozenset[str] = frozenset()
    waited_at: float | None = None
    verdict: Verdict | None = None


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


class Inherited(Unverified, frozen=True):
    """The guard depends on a roster's starting point, which is too low if it came from restored guards."""


class MaybeRestored(Unverified, frozen=True):
    """The guard may have lost votes, because nothing shows that its file is the one that it last wrote."""


class Unproven(Unverified, frozen=True):
    """Another signer has had the key and may have signed past the watermark, which the other guards cannot know."""


Trust = Verified | Intact | Inherited | MaybeRestored | Unproven
"""The states of a guard, from the most to the least trusted."""


def initial_trust(now: float) -> Trust:
    """Return the state of a guard that knows nothing but its file."""
    return MaybeRestored((), Inquiry(now, now))


def has_lost_nothing(trust: Verified | Unverified) -> bool:
    return isinstance(trust, Verified | Intact)
