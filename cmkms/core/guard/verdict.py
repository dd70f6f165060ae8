"""The result of checking a vote against the verification rules."""

from __future__ import annotations

from enum import Enum

from msgspec import Struct

from cmkms.core.votes.hrs import HRS


class Outcome(Enum):
    """What happens to a vote."""

    VERIFY = "verify"
    """The guard accepts this vote and becomes verified, so it accepts later ones without evidence."""
    WAIT = "wait"
    SKIP = "skip"


class Rule(Struct, frozen=True):
    """A rule in `verification_rules.py`. `reason` tells operators when it applies."""

    name: str
    outcome: Outcome
    reason: str


class Verdict(Struct, frozen=True):
    """The rule that decided the vote at `hrs`."""

    rule: Rule
    hrs: HRS
