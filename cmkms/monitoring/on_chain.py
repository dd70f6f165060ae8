"""A validator's on-chain status as reported by RPC: missed blocks, jailing and tombstoning."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from enum import IntEnum
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from cmkms.monitoring.times import duration, unix

SEARCHED_COMMITS: Final = 3
"""The number of recent blocks searched for our signature, since any one precommit may have arrived too late."""


class Presence(IntEnum):
    """A key's part in one block's commit. Of a validator's several keys, the one with the highest value counts."""

    UNKNOWN = 0
    """The key is absent, and the node did not show whether it was in the validator set."""
    OUTSIDE = 1
    ABSENT = 2
    """The key is absent from a commit that is not final, and may yet be added."""
    MISSED = 3
    SIGNED = 4

    @property
    def is_due(self) -> bool:
        """Whether the key is known to have been in the validator set."""
        return self >= Presence.MISSED


class Block(NamedTuple):
    """One block's commit. `time` is the median Unix time of the other validators' precommits, or None if unknown."""

    presence: Presence
    round: int
    time: float | None


def combine_blocks(by_key: Iterable[Mapping[int, Block]]) -> dict[int, Block]:
    """Merge the blocks that were read for each of one validator's keys."""
    blocks = sorted((item for blocks in by_key for item in blocks.items()), key=lambda item: item[1].presence)
    return dict(blocks)


class OnChain(Struct, frozen=True):
    """One node's report. If the node could not be queried, `trouble` gives the reason and all numbers are 0.

    Attributes:
        height: The node's latest block.
        signed: The latest of the searched blocks that has a signature by this key, or 0.
        missed: How many of the last `window` blocks the chain counts as missed.
        window: The slashing window, or 0 if the chain has no record of this key.
        may_miss: The limit on `missed`, above which the validator is jailed.
        is_behind: Whether the node is missing the latest blocks.
        is_outside: Whether the key is outside the validator set.
        observed_at: When the node was queried, as an RFC 3339 timestamp.
        is_jailed: Whether the validator is jailed or tombstoned.
        jailed_until: The earliest time at which it can unjail, as an RFC 3339 timestamp, or empty.
        is_tombstoned: Whether the chain has permanently removed the validator for double-signing.
        incomplete: Why the validator set or slashing data is missing from an otherwise good report.
        is_set_unknown: Whether the validator set could not be read, so that a false `is_outside` means nothing.
        is_jail_unknown: Whether a query failed or the chain does not tell, so that a false `is_jailed` means nothing.
        clock_ahead: A lower bound, in seconds, on how far this host's clock is ahead of the node's new blocks. It is 0
            unless the difference would make the node look halted.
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
    is_set_unknown: bool = False
    is_jail_unknown: bool = False
    clock_ahead: int = 0

    @property
    def newest_signed(self) -> int | None:
        """The latest height with a signature by this key, or None if the node could not be queried."""
        return None if self.trouble else self.signed

    @property
    def has_record(self) -> bool:
        """Whether the chain's modules have a record of this key, so that the report includes its jail status."""
        return self.is_jailed or (self.window > 0 and self.shows_jail)

    @property
    def shows_jail(self) -> bool:
        """Whether the report tells if the validator is jailed."""
        return self.is_jailed or not (self.trouble or self.is_jail_unknown)

    @property
    def shows_set(self) -> bool:
        """Whether the report tells if the key is in the validator set."""
        return not (self.trouble or self.is_set_unknown)

    @property
    def misses_left(self) -> int:
        """How many more blocks the validator can miss without being jailed."""
        return 0 if self.is_jailed else max(self.may_miss - self.missed, 0)

    def describe_missed(self) -> str:
        """Describe the chain's count of missed blocks, or return an empty string if it keeps none."""
        if not self.window or self.is_jailed:
            return ""
        return (
            f"missed {self.missed} of the last {self.window} blocks, and can miss {self.misses_left} more without "
            "being jailed"
        )

    def describe_age(self, now: float) -> str:
        """Describe the report's age at Unix time `now`. Empty for earlier releases, which do not report it."""
        observed_at = unix(self.observed_at)
        return "" if observed_at is None else f"checked {duration(max(0.0, now - observed_at))} ago"


def combine(reports: Sequence[OnChain]) -> OnChain:
    """Merge the reports for one validator's keys. The current key's report must come first.

    During a key rotation, the chain moves the validator's record to the new key one block after it changes the
    validator set, whether or not the new key has voted.
    """
    current = [report for report in reports if not report.trouble]
    if len(current) < len(reports) or len(current) == 1:
        return reports[0]
    return replace(
        max(current, key=lambda report: (report.has_record, report.is_jail_unknown)),
        signed=max(report.signed for report in current),
        is_outside=all(report.is_outside for report in current),
        is_set_unknown=any(report.is_set_unknown for report in current)
        and all(report.is_set_unknown or report.is_outside for report in current),
    )
