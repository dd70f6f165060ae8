"""Log why the leadership stays where it is, although there is a cause to move it.

Placement is reconsidered five times a second, so a reason is logged only when it changes. A peer's reports can change
the reason at will, so the entries are also rate-limited.
"""

from collections.abc import Callable
from enum import StrEnum
from typing import Final, NamedTuple

from cmkms.common.allowance import Allowance
from cmkms.monitoring.logs import Log

MAX_BURST: Final = 10
"""Entries that each trigger may log in quick succession. After that, it gets one a minute."""


class Trigger(StrEnum):
    """Why a transfer was considered."""

    REQUEST = "request"
    SPEED = "speed"
    NODE = "node"


class Reason(StrEnum):
    """Why a transfer to a candidate was declined."""

    NOT_FOLLOWING = "it is not following this leader"
    SILENT = "it is silent"
    UNFIT = "it cannot sign with every key, or one of its guards is unusable"
    OUTRANKED = "a slower replica is fitter or more willing to lead"
    UNWILLING = "it is stopping, or the leadership was moved away from it on request"
    STOPPING = "this replica is stopping"
    GAVE_WAY_RECENTLY = "this replica gave way to a faster one moments ago"
    WAS_SLOW = "it was replaced for being slow moments ago"
    SLOWER = "it would sign more slowly than it forwards"
    VOTE_HELD = "the guards are holding a vote, and would do so under any leader"


class Candidate(NamedTuple):
    """A replica that has a cause to lead, and the reason, if any, why it should not."""

    member: str
    objection: Reason | None = None


class DeclinedTransfers:
    """Remembers each trigger's last reason. The candidate is ignored, because equally fast peers take turns."""

    def __init__(self, log: Log, clock: Callable[[], float]) -> None:
        self._log = log
        self._clock = clock
        self._logged: dict[Trigger, str] = {}
        self._allowance = Allowance(burst=MAX_BURST, per_second=1 / 60)

    def record(self, trigger: Trigger, to: str | None, reason: str) -> None:
        """Log a declined transfer if its reason has changed. `to` is None if any successor would have done."""
        if self._logged.get(trigger) == reason:
            return
        if not self._allowance.take(trigger, self._clock()):
            return
        self._logged[trigger] = reason
        self._log.info("declined a leadership transfer", trigger=trigger.value, to=to or "anyone", reason=str(reason))

    def reset(self) -> None:
        """Let the same reasons be logged again, because the leader has changed."""
        self._logged.clear()
