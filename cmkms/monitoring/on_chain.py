"""How the validator stands on its chain, as reported by the RPC of a node."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from cmkms.monitoring.times import duration, unix

SEARCHED_COMMITS: Final = 3
"""How many of the newest blocks are searched for a signature, because one may have come late."""


class OnChain(Struct, frozen=True):
    """One node's report. If the node could not be read, `trouble` has the reason and the figures are 0.

    Attributes:
        height: The node's newest block.
        signed: The newest of the searched blocks that has a signature of this key, or 0.
        missed: How many of the last `window` blocks the chain counts as missed.
        window: The slashing window; 0 if the chain has no record of this key.
        may_miss: The validator is jailed when `missed` exceeds this.
        is_behind: The node does not have the newest blocks.
        is_outside: The key is not in the validator set.
        observed_at: When the node was read, in RFC 3339.
        is_jailed: The validator is jailed, or tombstoned.
        jailed_until: From when it can unjail, in RFC 3339; empty if there is no such time.
        is_tombstoned: The chain has removed the validator permanently, for a double-sign.
        incomplete: Why the validator set or the slashing figures are missing from an otherwise good report.
    """

    height: int = 0
    signed: int = 0
    missed: int = 0
    window: int = 0
    may_miss: int = 0
    trouble: str = ""
    is_behind: bool = False
    is_outside: bool = False
    observed_at: str = ""
    is_jailed: bool = False
    jailed_until: str = ""
    is_tombstoned: bool = False
    incomplete: str = ""

    @property
    def newest_signed(self) -> int | None:
        """The newest height with a signature of this key; None if it is not known."""
        return None if self.trouble else self.signed

    @property
    def has_record(self) -> bool:
        """Whether the chain's modules know this key, so that the report shows whether it is jailed."""
        return self.window > 0 or self.is_jailed

    @property
    def misses_left(self) -> int:
        """How many more blocks the validator can miss without being jailed."""
        return 0 if self.is_jailed else max(self.may_miss - self.missed, 0)

    def describe_missed(self) -> str:
        """Return the chain's count of missed blocks, or an empty string if it keeps none."""
        if not self.window or self.is_jailed:
            return ""
        return f"missed {self.missed} of the last {self.window} blocks, can miss {self.misses_left} more before jail"

    def describe_age(self, now: float) -> str:
        """Return how long before `now`, in Unix seconds, the node was read. Earlier releases do not report that."""
        observed_at = unix(self.observed_at)
        return "" if observed_at is None else f"checked {duration(max(0.0, now - observed_at))} ago"


def combine(reports: Sequence[OnChain]) -> OnChain:
    """Merge the reports for the keys of one validator, the key in use first.

    At a rotation, the chain moves the validator's record to the new key one block after it changes the validator set,
    and it does so whether or not the new key has voted.
    """
    current = [report for report in reports if not report.trouble]
    if len(current) < len(reports) or len(current) == 1:
        return reports[0]
    return replace(
        max(current, key=lambda report: report.has_record),
        signed=max(report.signed for report in current),
        is_outside=all(report.is_outside for report in current),
    )
