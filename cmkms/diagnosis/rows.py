"""The kinds of row in the diagnosis table. `rules.py` has the table, and explains how it is read."""

from __future__ import annotations

from collections.abc import Callable, Container, Sequence
from enum import Enum, StrEnum, auto
from typing import Final

from msgspec import Struct

from cmkms.diagnosis.facts import Concern, Facts
from cmkms.monitoring.status import Tone

NO_PROBLEM: Final = ""
"""The main problem's code if there is none."""

Condition = Callable[[Facts], object]
"""A row applies if this returns a true value."""
Text = str | Callable[[Facts], str]


def render(text: Text, facts: Facts) -> str:
    return text if isinstance(text, str) else text(facts)


class Outcome(StrEnum):
    """The opening words of a headline, in the order in which several chains are listed."""

    DANGER = "Danger"
    MISSING_BLOCKS = "Missing blocks"
    NOT_SIGNING = "Not signing"
    CANNOT_SIGN = "Cannot sign"
    CUT_OFF = "Replica cut off"
    NODE_GAVE_UP = "Node gave up"
    CONFIRMATION_NEEDED = "Confirmation needed"
    NO_NODE = "No node is connected"
    TOMBSTONED = "Tombstoned"
    JAILED = "Jailed"
    UNCONFIRMED = "Votes unconfirmed"
    CAN_SIGN = "Can sign"

    @property
    def label(self) -> str:
        """The stable name that scripts and metrics see, such as `no-node`."""
        return self.name.lower().replace("_", "-")


class Topic(Enum):
    """A question that several rows could answer. Only the first does, since the rest are vaguer or follow from it."""

    OUTAGE = auto()
    """Why are the votes stopped, unconfirmed or in danger?"""
    SLOWNESS = auto()
    """What shows that the validator is too slow?"""


class Headline(Struct, frozen=True):
    """A row that says what is happening.

    Attributes:
        extent: The words that follow the outcome.
        since: When it began, as an RFC 3339 timestamp. Empty if unknown.
        main_codes: If given, the row applies only while the main problem has one of these codes.
    """

    outcome: Outcome
    when: Condition = lambda _: True
    extent: Text = ""
    since: Text = ""
    tone: Tone = "bad"
    main_codes: Container[str] | None = None

    def applies(self, facts: Facts, main_code: str) -> bool:
        if self.main_codes is not None and main_code not in self.main_codes:
            return False
        return bool(self.when(facts))


class Cause(Struct, frozen=True, kw_only=True):
    """A row that says why, and what to do.

    Attributes:
        code: Its entry in `problems/manual.toml`, whose remedy applies unless the row gives one.
        briefly: Replaces the `reasons` while another problem is the main one.
    """

    topic: Topic | None = None
    when: Condition
    code: Text
    reasons: Callable[[Facts], Sequence[str]]
    briefly: Callable[[Facts], Sequence[str]] | None = None
    remedy: Text = ""

    def concerns(self, facts: Facts) -> Sequence[Concern]:
        if not self.when(facts):
            return []
        briefly = tuple(self.briefly(facts)) if self.briefly else ()
        return [Concern(render(self.code, facts), tuple(self.reasons(facts)), render(self.remedy, facts), briefly)]


class Reported(Struct, frozen=True, kw_only=True):
    """A row that ranks problems which bring their own code and remedy. It applies only if there are any."""

    topic: Topic | None = None
    when: Condition = lambda _: True
    problems: Callable[[Facts], Sequence[Concern]]

    def concerns(self, facts: Facts) -> Sequence[Concern]:
        return self.problems(facts) if self.when(facts) else []
