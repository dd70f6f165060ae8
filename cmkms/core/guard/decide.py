"""The guard's decision about one request to accept a vote or proposal.

The rules, in the order in which they are applied. `doubt_rules.py` comes first, because the guard may have forgotten
votes.

1. Another chain, key or roster, a guard that is not armed, or more skipped heights than a chain makes: REFUSED.
2. Any height/round/step above the watermark, if another signer has the key: SEALED.
3. Any other height/round/step above the watermark: ACCEPTED, after it is durable.
4. The height/round/step of the watermark:
   - without bytes, which means that this place is blocked: SEALED;
   - identical bytes: ACCEPTED, nothing is written;
   - bytes that differ only in the timestamp: HELD, with the stored bytes;
   - anything else: CONFLICT, with the stored bytes.
5. A lower height/round/step: REGRESSION.

Pure: no clock, disk or network. `guard.py` calls this, and writes the record.
"""

from __future__ import annotations

from enum import Enum
from typing import Final

from msgspec import Struct

from cmkms.core.guard.record_format import Custody, GuardRecord
from cmkms.core.guard.roster_id import RosterId
from cmkms.core.votes.hrs import HRS, end_of, place_of
from cmkms.core.votes.names import number_of, signs_for
from cmkms.core.votes.signbytes import differ_only_in_timestamp

MAX_HEIGHT_JUMP: Final = 10_000_000
"""Heights from one signature to the next: more than a chain makes in months. Otherwise one request of a broken or
hostile node for height 2^63-1 would make the key useless on its chain, on every guard.
"""


class RefusedBecause(Enum):
    """Why a guard refuses a request."""

    CHAIN = "other chain"
    KEY = "other key"
    ROSTER = "another member list"
    NOT_READY = "guard not ready"
    FUSE = "guard disabled"
    CEILING = "too far ahead"


class AcceptRequest(Struct, frozen=True):
    """A leader asks a guard to accept `sign_bytes`, which are canonical and have their length prefix.

    Chain, height, round and step are read from these bytes, so a request cannot claim one height and sign another.
    Raises SignBytesError: see `place_of`.
    """

    key_hash: bytes
    roster_id: RosterId
    sign_bytes: bytes

    def __post_init__(self) -> None:
        place_of(self.sign_bytes)

    @property
    def chain_id(self) -> str:
        return place_of(self.sign_bytes)[0]

    @property
    def hrs(self) -> HRS:
        return place_of(self.sign_bytes)[1]


class Accepted(Struct, frozen=True):
    """The guard has exactly these bytes here. `advances`: they are new, and `Guard.accept` writes them first."""

    advances: bool


class Held(Struct, frozen=True):
    """The guard has bytes that differ only in the timestamp."""

    sign_bytes: bytes


class Conflict(Struct, frozen=True):
    """The guard has other bytes at this height/round/step."""

    sign_bytes: bytes


class Sealed(Struct, frozen=True):
    """The guard is blocked up to this place. If that ends a height above its watermark, it skips that height."""

    hrs: HRS


class Regression(Struct, frozen=True):
    """The guard's watermark is higher."""

    hrs: HRS


class Refused(Struct, frozen=True):
    """The guard does not decide about this request."""

    because: RefusedBecause
    detail: str = ""


Decision = Accepted | Held | Conflict | Sealed | Regression | Refused

_ADVANCES: Final = Accepted(advances=True)
_REPEATS: Final = Accepted(advances=False)


def highest_allowed(record: GuardRecord) -> int | None:
    """Return the highest height that may be requested next; None: any, as the first one."""
    if not record.hrs.height:
        return None
    return max(record.hrs.height + MAX_HEIGHT_JUMP, record.allowed_height or 0)


def decide(state: GuardRecord, request: AcceptRequest) -> Decision:
    """Decide one request against one durable record. The docstring of the module has the rules in their order."""
    if (refused := refusal(state, request)) is not None:
        return refused
    if request.hrs > state.hrs:
        return Sealed(end_of(request.hrs.height)) if state.custody is Custody.EXPORTED else _ADVANCES
    if request.hrs < state.hrs:
        return Regression(state.hrs)
    if state.sign_bytes is None:
        return Sealed(state.hrs)
    if request.sign_bytes == state.sign_bytes:
        return _REPEATS
    if differ_only_in_timestamp(request.sign_bytes, state.sign_bytes):
        return Held(state.sign_bytes)
    return Conflict(state.sign_bytes)


def refusal(state: GuardRecord, request: AcceptRequest) -> Refused | None:
    """Return why a guard does not decide about a request; None if it does."""
    if not signs_for(state.chain_id, request.chain_id):
        return Refused(RefusedBecause.CHAIN)
    if number_of(state.chain_id) > 1 and state.sign_bytes and place_of(state.sign_bytes)[0] != request.chain_id:
        return Refused(RefusedBecause.CHAIN)
    if request.key_hash != state.key_hash:
        return Refused(RefusedBecause.KEY)
    if request.roster_id != state.roster_id:
        return Refused(RefusedBecause.ROSTER, f"guard is at {state.roster_id}, asked for {request.roster_id}")
    if not state.armed:
        return Refused(RefusedBecause.NOT_READY)
    height = request.hrs.height
    if height > state.hrs.height + MAX_HEIGHT_JUMP and height > (highest_allowed(state) or height):
        return Refused(RefusedBecause.CEILING, f"height {height} is too far ahead of {state.hrs.height}")
    return None
