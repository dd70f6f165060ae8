"""The initial watermark (starting height) of a guard, as given by an operator or a state file.

These values form a join-semilattice: the higher HRS wins, different sign-bytes at the same HRS block it, and the later
time is kept. Joining the watermark of bound guards with an earlier value therefore has no effect.
"""

from collections.abc import Iterable
from enum import Enum, IntEnum
from typing import Final

from msgspec import Struct

from cmkms.core.errors import Defect
from cmkms.core.guard.record_format import MAX_SIGN_BYTES
from cmkms.core.guard.roster import Watermark
from cmkms.core.votes.errors import SignBytesError
from cmkms.core.votes.hrs import HRS, NEVER, Step, chain_and_hrs_of
from cmkms.core.votes.names import KeyId, signs_for
from cmkms.core.votes.signbytes import parse_sign_bytes

_MAX_ACCEPTED_AT: Final = 2**63 - 1
"""Upper bound on a time reported by another host, so that it fits in the record."""


class WatermarkKind(IntEnum):
    """The source of a key's initial watermark. The values are part of the peer protocol."""

    UNKNOWN = 0
    NEVER_SIGNED = 1
    STATE = 2


class InitialWatermark(Struct, frozen=True):
    """A guard's starting point. The guard accepts nothing below `hrs`, nor at `hrs` if `sign_bytes` is None.

    `accepted_at` is when that vote was signed (Unix time).
    """

    kind: WatermarkKind
    hrs: HRS = NEVER
    sign_bytes: bytes | None = None
    accepted_at: int = 0

    def __str__(self) -> str:
        if self.hrs == NEVER:
            return "as a key that has never signed"
        return f"at {self.hrs}" if self.hrs.height else "before the first block"


UNKNOWN: Final = InitialWatermark(WatermarkKind.UNKNOWN)
NEVER_SIGNED: Final = InitialWatermark(WatermarkKind.NEVER_SIGNED)
BEFORE_FIRST_BLOCK: Final = InitialWatermark(WatermarkKind.STATE, HRS(0, 0, Step.PRECOMMIT))
"""The start on a chain without blocks, where the key may have voted all the same. It rules out no height."""


def merge_watermarks(reported: Iterable[InitialWatermark]) -> InitialWatermark:
    """Merge initial watermarks into the lowest one that covers them all.

    A contradiction is not reported: a source that knows of a vote simply overrides one that says `NEVER_SIGNED`.
    """
    known = [watermark for watermark in reported if watermark.kind is not WatermarkKind.UNKNOWN]
    states = [watermark for watermark in known if watermark.kind is WatermarkKind.STATE]
    if not states:
        return NEVER_SIGNED if known else UNKNOWN
    hrs = max(state.hrs for state in states)
    highest = [state for state in states if state.hrs == hrs]
    variants = {state.sign_bytes for state in highest}
    # If the sources disagree about the vote, any of them may be right, so block the HRS.
    sign_bytes = variants.pop() if len(variants) == 1 else None
    accepted_at = max(state.accepted_at for state in highest)
    return InitialWatermark(WatermarkKind.STATE, hrs, sign_bytes, accepted_at)


class Unusable(Enum):
    """The reasons a reported value is not a valid watermark."""

    NEVER_SIGNED = "{} at time {} cannot have been signed"
    TOO_LONG = "its sign-bytes are {} bytes long, but a guard can store only {}"
    MALFORMED = "its sign-bytes are not a vote or proposal ({})"
    OTHER_VOTE = "its sign-bytes are for {} on chain {!r}"


def watermark_defect(reported: InitialWatermark, key_id: KeyId) -> Defect | None:
    """Return the reason a value from another host is not a valid watermark, or None if it is valid."""
    if reported.kind is not WatermarkKind.STATE or reported == BEFORE_FIRST_BLOCK:
        return None
    if reported.hrs.height == 0 or not 0 <= reported.accepted_at <= _MAX_ACCEPTED_AT:
        return Defect(Unusable.NEVER_SIGNED, (reported.hrs, reported.accepted_at))
    if reported.sign_bytes is None:
        return None
    if len(reported.sign_bytes) > MAX_SIGN_BYTES:
        return Defect(Unusable.TOO_LONG, (len(reported.sign_bytes), MAX_SIGN_BYTES))
    try:
        parse_sign_bytes(reported.sign_bytes)  # Unlike `chain_and_hrs_of`, this rejects a noncanonical encoding.
        vote_chain_id, vote_hrs = chain_and_hrs_of(reported.sign_bytes)
    except SignBytesError as error:
        return Defect(Unusable.MALFORMED, (str(error),))
    if vote_hrs != reported.hrs or not signs_for(key_id, vote_chain_id):
        return Defect(Unusable.OTHER_VOTE, (vote_hrs, vote_chain_id))
    return None


def sanitized_watermark(watermark: Watermark, key_id: KeyId) -> Watermark:
    """Return `watermark`, dropping its sign-bytes if they are not a vote or proposal for this HRS and chain."""
    as_initial = InitialWatermark(WatermarkKind.STATE, watermark.hrs, watermark.sign_bytes)
    if watermark_defect(as_initial, key_id):
        return Watermark(watermark.hrs, sign_bytes=None)
    return watermark
