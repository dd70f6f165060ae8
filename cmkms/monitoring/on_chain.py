"""A validator's on-chain status as reported by RPC: missed blocks, jailing and tombstoning."""

from collections.abc import Mapping
from enum import IntEnum
from itertools import pairwise
from statistics import median
from typing import Final, NamedTuple

from msgspec import Struct

from cmkms.monitoring.times import duration, unix

HEIGHTS: Final = 100
"""The number of recent heights tracked, which is about ten minutes on most chains."""
SEARCHED_COMMITS: Final = 3
"""The number of recent blocks searched for our signature, since any one precommit may have arrived too late."""

_TIMED_BLOCKS: Final = 10
"""The number of recent blocks from which the block time is estimated."""
_DEFAULT_BLOCK_SECONDS: Final = 1.0
"""The block time that is assumed until two blocks have been seen."""
_MAX_BLOCK_SECONDS: Final = 60.0
"""Upper bound on the estimate, because the waits that are measured in blocks must end."""


class Presence(IntEnum):
    """A key's part in one block's commit. Of a validator's several keys, the one with the highest value counts."""

    UNKNOWN = 0
    """The key is absent, and the node did not show whether it was in the validator set."""
    OUTSIDE = 1
    MISSED = 2
    SIGNED = 3

    @property
    def is_due(self) -> bool:
        """Whether the key is known to have been in the validator set."""
        return self >= Presence.MISSED


class Block(NamedTuple):
    """One block's final commit."""

    presence: Presence
    round: int
    time: float | None
    """The median Unix time of the other validators' precommits, or None if unknown."""
    hash: str = ""
    absent: int = 0
    """A bit for each absent validator, out of `validators`."""
    validators: int = 0
    lost_turn: bool = False
    """Whether this validator was the proposer of an earlier round."""
    is_hearsay: bool = False
    """Whether a peer read the commit in this replica's place."""


class Tip(Struct, frozen=True):
    """A height that a chain has reached, and the Unix time of that block if it is known."""

    height: int = 0
    time: float | None = None


def is_reset(before: Tip, after: Tip) -> bool:
    """Return True if a chain has started over: a lower block is newer or, if that is unknown, far lower."""
    if before.time is None or after.time is None:
        return after.height < before.height - HEIGHTS
    return after.height < before.height and after.time > before.time


def estimate_block_seconds(times: Mapping[int, float]) -> float:
    """Estimate the block time from the times of recent heights. The median keeps a halt from skewing it."""
    recent = sorted(times.items())[-_TIMED_BLOCKS:]
    seconds_per_block = [
        (next_time - time) / (next_height - height) for (height, time), (next_height, next_time) in pairwise(recent)
    ]
    if not seconds_per_block:
        return _DEFAULT_BLOCK_SECONDS
    return min(max(0.0, median(seconds_per_block)), _MAX_BLOCK_SECONDS)


class OnChain(Struct, frozen=True):
    """One node's report. If the node could not be queried, `trouble` gives the reason and all numbers are 0."""

    height: int = 0
    """The node's latest block, whose RFC 3339 timestamp is `block_time`."""
    signed: int = 0
    """The latest of the searched blocks that has a signature by this key, or 0."""
    missed: int = 0
    """How many of the last `window` blocks the chain counts as missed."""
    window: int = 0
    """The slashing window, or 0 if the chain has no record of this key."""
    may_miss: int = 0
    """The limit on `missed`, above which the validator is jailed."""
    trouble: str = ""
    is_behind: bool = False
    """Whether the node is missing the latest blocks."""
    is_outside: bool = False
    """Whether the key is outside the validator set."""
    observed_at: str = ""
    """When the node was queried, as an RFC 3339 timestamp."""
    is_jailed: bool = False
    """Whether the validator is jailed or tombstoned."""
    jailed_until: str = ""
    """The earliest time at which it can unjail, as an RFC 3339 timestamp, or empty."""
    is_tombstoned: bool = False
    """Whether the chain has permanently removed the validator for double-signing."""
    incomplete: str = ""
    """Why the validator set or slashing data is missing from an otherwise good report."""
    is_set_unknown: bool = False
    """Whether the validator set could not be read, so that a false `is_outside` means nothing."""
    is_jail_unknown: bool = False
    """Whether a query failed or the chain does not tell, so that a false `is_jailed` means nothing."""
    clock_ahead: int = 0
    """A lower bound, in seconds, on how far this host's clock is ahead of the node's new blocks. It is 0 unless the
    difference would make the node look halted."""
    block_time: str = ""

    @property
    def has_responded(self) -> bool:
        """Whether the node showed its latest block. One that is behind did, although it also has a `trouble`."""
        return self.is_behind or not self.trouble

    @property
    def is_current(self) -> bool:
        """Whether the node responded, and has the chain's latest blocks."""
        return not self.trouble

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
    def is_in_set(self) -> bool:
        """Whether the report shows that the key is in the validator set."""
        return self.shows_set and not self.is_outside

    @property
    def misses_left(self) -> int:
        """How many more blocks the validator can miss without being jailed."""
        return 0 if self.is_jailed else max(self.may_miss - self.missed, 0)

    @property
    def is_jail_near(self) -> bool:
        """Whether the validator has used more than half of the misses that the chain tolerates."""
        return self.missed > self.may_miss / 2

    def describe_missed(self) -> str:
        """Describe the chain's count of missed blocks, or return an empty string if it keeps none."""
        if not self.window or self.is_jailed:
            return ""
        return (
            f"missed {self.missed} of the last {self.window} blocks, and can miss {self.misses_left} more without "
            "being jailed"
        )

    def describe_age(self, now: float) -> str:
        """Describe the report's age at Unix time `now`. Empty if it is unknown."""
        observed_at = unix(self.observed_at)
        return "" if observed_at is None else f"checked {duration(max(0.0, now - observed_at))} ago"
