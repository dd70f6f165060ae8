"""The result of checking a vote against the filters, as the status and the log show it."""

from enum import StrEnum

from msgspec import Struct

from cmkms.core.votes.hrs import HRS


class Action(StrEnum):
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
