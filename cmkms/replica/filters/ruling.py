"""The result of checking a vote against the filters, as the status and the log show it."""

from enum import Enum, StrEnum

from msgspec import Struct

from cmkms.core.votes.hrs import HRS


class TrustState(StrEnum):
    """A guard's doubts and the progress of its filters, in one word. The values appear in the JSON status."""

    VERIFIED = "verified"
    """The guard has no doubt, and has accepted a vote since its last interruption."""
    INTACT = "intact"
    """The guard has no doubt, but the filters have yet to look for another signer."""
    MAYBE_RESTORED = "maybe-restored"
    """The guard may have lost its own votes."""
    UNPROVEN = "unproven"
    """Another signer has had the key."""


class Action(Enum):
    """What happens to a vote."""

    VERIFY = "verify"
    """The filters have no objection to this vote, nor to any other until the next interruption."""
    WAIT = "wait"
    SKIP = "skip"


class Rule(Struct, frozen=True):
    """A rule in `rules.py`. `reason` tells operators when it applies."""

    name: str
    action: Action
    reason: str


class Ruling(Struct, frozen=True):
    """The rule that decided the vote at `hrs`."""

    rule: Rule
    hrs: HRS
