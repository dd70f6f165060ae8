"""The double-sign protection rules: how a guard decides whether to accept a vote or proposal.

A guard may have lost votes, so the rule in `proof_rule.py` comes first. The rules below then apply in order to the
request's height/round/step (HRS):

1. Wrong chain, key or roster, an inactive guard, or an implausibly large jump in height: REFUSED.
2. An HRS above the watermark while another signer has the key: SEALED (blocked).
3. Any other HRS above the watermark: ACCEPTED, once the new record is durable.
4. The watermark's own HRS:
   - no sign-bytes are stored, which means that the HRS is blocked: SEALED;
   - identical sign-bytes: ACCEPTED, without a write;
   - sign-bytes that differ only in the timestamp: STORED, with the stored bytes;
   - anything else: CONFLICT, with the stored bytes.
5. An HRS below the watermark: REGRESSION.

This module performs no I/O and reads no clock. `guard.py` calls it and writes the record.
"""

from enum import Enum
from typing import Final

from msgspec import Struct
from msgspec.structs import force_setattr

from cmkms.core.guard.custody import Holder
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.roster_id import RosterId
from cmkms.core.votes.hrs import HRS, NEVER, chain_and_hrs_of, end_of
from cmkms.core.votes.names import number_of, signs_for
from cmkms.core.votes.signbytes import differ_only_in_timestamp

MAX_HEIGHT_JUMP: Final = 10_000_000
"""Maximum height increase between signatures. It exceeds the number of blocks that a chain produces in months.

Without this limit, a single request for height 2^63-1 from a faulty or malicious node would advance every guard and
make the key unusable on its chain.
"""


class RefusedBecause(Enum):
    """The reason a guard refused a request."""

    CHAIN = "other chain"
    KEY = "other key"
    ROSTER = "other membership"
    NOT_READY = "guard not ready"
    DISABLED = "guard disabled"
    CEILING = "too far ahead"


class AcceptRequest(Struct, frozen=True):
    """A leader's request that a guard accept `sign_bytes`, which are canonical and length-prefixed.

    The chain ID and HRS are always parsed from these bytes, so a request cannot claim one height and sign another. The
    constructor raises `SignBytesError` if `chain_and_hrs_of` rejects them.
    """

    key_hash: bytes
    roster_id: RosterId
    sign_bytes: bytes
    chain_id: str = ""
    hrs: HRS = NEVER

    def __post_init__(self) -> None:
        chain_id, hrs = chain_and_hrs_of(self.sign_bytes)
        force_setattr(self, "chain_id", chain_id)
        force_setattr(self, "hrs", hrs)


class Accepted(Struct, frozen=True):
    """The guard accepts exactly these bytes. If `advances` is set, they are new and `Guard.accept` writes them."""

    advances: bool


class TimestampDiffers(Struct, frozen=True):
    """The guard has stored the same vote or proposal with a different timestamp (STORED in the protocol)."""

    sign_bytes: bytes


class Conflict(Struct, frozen=True):
    """The guard has stored conflicting sign-bytes at this HRS."""

    sign_bytes: bytes


class Blocked(Struct, frozen=True):
    """The guard is blocked up to `hrs`. If `hrs` ends a height above the watermark, that height is being skipped."""

    hrs: HRS


class Regression(Struct, frozen=True):
    """The request is below the guard's watermark, which is at `hrs`."""

    hrs: HRS


class Refused(Struct, frozen=True):
    """The guard declined to evaluate the request."""

    because: RefusedBecause
    detail: str = ""


Decision = Accepted | TimestampDiffers | Conflict | Blocked | Regression | Refused

_ADVANCES: Final = Accepted(advances=True)
_REPEATS: Final = Accepted(advances=False)


def highest_allowed(record: GuardRecord) -> int | None:
    """Return the highest height that may be requested next, or None if the first request may have any height."""
    if not record.hrs.height:
        return None
    return max(record.hrs.height + MAX_HEIGHT_JUMP, record.allowed_height or 0)


def decide(state: GuardRecord, request: AcceptRequest) -> Decision:
    """Evaluate a request against a durable record, following the rules in the module docstring."""
    if (refused := refusal(state, request)) is not None:
        return refused
    if request.hrs > state.hrs:
        if state.custody.holder is not Holder.OURS:
            return Blocked(end_of(request.hrs.height))
        return _ADVANCES
    if request.hrs < state.hrs:
        return Regression(state.hrs)
    if state.sign_bytes is None:
        return Blocked(state.hrs)
    if request.sign_bytes == state.sign_bytes:
        return _REPEATS
    if differ_only_in_timestamp(request.sign_bytes, state.sign_bytes):
        return TimestampDiffers(state.sign_bytes)
    return Conflict(state.sign_bytes)


def refusal(state: GuardRecord, request: AcceptRequest) -> Refused | None:
    """Return the reason the guard declines to evaluate a request, or None if there is none."""
    if not signs_for(state.key_id, request.chain_id):
        return Refused(RefusedBecause.CHAIN)
    # The key ID `net#2` names either the second key of the chain `net`, or the first key of a chain called `net#2`.
    # The stored vote shows which of the two this guard is for.
    is_ambiguous = number_of(state.key_id) > 1
    if is_ambiguous and state.sign_bytes:
        stored_chain_id, _ = chain_and_hrs_of(state.sign_bytes)
        if request.chain_id != stored_chain_id:
            return Refused(RefusedBecause.CHAIN)
    if request.key_hash != state.key_hash:
        return Refused(RefusedBecause.KEY)
    if request.roster_id != state.roster_id:
        return Refused(
            RefusedBecause.ROSTER,
            f"the guard is at membership version {state.roster_id}, but the request is for {request.roster_id}",
        )
    if not state.armed:
        return Refused(RefusedBecause.NOT_READY)
    height = request.hrs.height
    ceiling = highest_allowed(state)
    if ceiling is not None and height > ceiling:
        return Refused(RefusedBecause.CEILING, f"height {height} is too far ahead of {state.hrs.height}")
    return None
