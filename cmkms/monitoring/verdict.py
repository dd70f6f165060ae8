"""A chain's verdict: what is happening, why, and one thing to do.

The replica reaches it once for each status (`diagnosis/verdict.py`). Every display, probe and exit status reads it.
"""

from enum import StrEnum
from typing import Final

from msgspec import Struct, field

from cmkms.problems import Remedy

GENERIC_ADVICE: Final = "Follow any advice that comes with the problem, or run `cmkms doctor` for details."
"""For a problem that has no remedy of its own, such as an error from outside the catalog."""


class Severity(StrEnum):
    """How serious a verdict, a finding or an event is."""

    GOOD = "good"
    NOTE = "note"
    """Neither good nor bad. Only the history has such entries."""
    WARNING = "doubt"
    """Redundancy is lost, or a setting is suspicious."""
    ERROR = "bad"
    """Something is broken, or signing has failed."""


class Outcome(StrEnum):
    """What is happening, as scripts and metrics name it. Several chains are listed in this order."""

    DANGER = "danger"
    MISSING_BLOCKS = "missing-blocks"
    NOT_SIGNING = "not-signing"
    CANNOT_SIGN = "cannot-sign"
    CUT_OFF = "cut-off"
    NODE_GAVE_UP = "node-gave-up"
    CONFIRMATION_NEEDED = "confirmation-needed"
    NO_NODE = "no-node"
    TOMBSTONED = "tombstoned"
    JAILED = "jailed"
    UNCONFIRMED = "unconfirmed"
    CAN_SIGN = "can-sign"

    @property
    def words(self) -> str:
        """The opening words of the headline, in lowercase."""
        return _WORDS.get(self, self.replace("-", " "))


_WORDS: Final = {
    Outcome.CUT_OFF: "replica cut off",
    Outcome.NO_NODE: "no node is connected",
    Outcome.UNCONFIRMED: "votes unconfirmed",
}


class Verdict(Struct, frozen=True):
    """The state of one chain."""

    outcome: Outcome
    code: str = ""
    """The main problem's entry in `problems/manual.toml`, or empty if there is no problem."""
    reasons: tuple[str, ...] = ()
    """The lines that describe the main problem."""
    advice: str = field(name="remedy", default="")
    """What to do about it."""
    command: Remedy | None = None
    """The command that the advice names, if it comes with the problem."""
    others: tuple[str, ...] = ()
    """Unrelated and less urgent problems."""
    extent: str = ""
    """The rest of the headline, such as the fault tolerance or the number of missed blocks."""
    since: str = ""
    """When this state began, as an RFC 3339 timestamp. Empty if unknown."""
    tone: Severity = Severity.ERROR
    evidence: str = ""
    """The block that justifies a green headline, or why there is none if that is not a problem."""
    is_danger: bool = False
    """Whether another signer is, or may be, using the key. A tombstoned validator can still have one."""
    is_voting_unseen: bool = False
    """Whether the node keeps getting votes signed at heights that no endpoint shows."""

    @property
    def passes_check(self) -> bool:
        """Whether votes are being signed, or none is due."""
        return self.outcome is Outcome.CAN_SIGN or self.is_voting_unseen

    @property
    def why(self) -> str:
        """The reasons on one line, which makes sense without the headline."""
        context = {Outcome.NO_NODE: self.outcome.words, Outcome.MISSING_BLOCKS: f"missed {self.extent}"}
        return ": ".join(filter(None, (context.get(self.outcome), "; ".join(self.reasons))))

    @property
    def explanation(self) -> str:
        """`why`, followed by the advice unless that is generic."""
        if self.advice in {"", GENERIC_ADVICE}:
            return self.why
        return f"{self.why}. {self.advice.removesuffix('.')}"


NO_VERDICT: Final = Verdict(Outcome.CANNOT_SIGN)
"""Stands in for the verdict until the replica has reached one, which is before any status leaves it."""
