"""The guard status that a replica reports to its peers, in its `Hello` and after every change.

Replicas use these reports to agree on an activation and to verify a guard that may have lost votes. A report never
counts toward a vote's quorum.

The peer protocol has no fields for verification and custody. An active guard no longer needs its initial watermark, so
it reports both in `GuardStatus.initial`:

    The guard                        kind            hrs
    has lost no votes                STATE           the end of height 1
    is skipping a height             NEVER_SIGNED    the end of that height
    is waiting for proof             NEVER_SIGNED    round 0 of the height that an operator would have to confirm
    has a key that is not ours       NEVER_SIGNED    the end of `_NOT_OURS_HEIGHT`
    is otherwise unverified          UNKNOWN         `NEVER`

Once the key has changed hands, `sign_bytes` holds `_CUSTODY`.
`encode_verification` and `with_custody` write this encoding, and the properties of `GuardStatus` read it.
"""

import struct
from enum import IntEnum
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from cmkms.core.guard.custody import NEVER_TRANSFERRED, Custody, Holder
from cmkms.core.guard.initial_watermark import UNKNOWN, InitialWatermark, WatermarkKind
from cmkms.core.guard.roster_id import FILE_ID_BYTES, NO_ROSTER, Member, RosterId
from cmkms.core.votes.hrs import HRS, NEVER, Step, end_of
from cmkms.core.votes.names import KeyId

MAX_REASON_BYTES: Final = 500
"""Upper bound on `GuardStatus.reason`, which is a short message sent up to five times a second."""
NO_FILE_ID: Final = bytes(FILE_ID_BYTES)
_NOT_OURS_HEIGHT: Final = (1 << 61) - 1
"""The skipped height that signals a key that is not ours, for which the peer protocol has no dedicated field."""
_CUSTODY: Final = struct.Struct(">Q?")
"""The custody counter, and whether another signer has taken the key."""


class GuardPhase(IntEnum):
    """The lifecycle phases of a guard. The values are part of the peer protocol."""

    REFUSED = 0
    """The replica refuses to use the guard (it is lost, copied or for another key) until the operator intervenes."""
    UNBOUND = 1
    """The file exists and has an ID, but no members yet. The guard accepts no votes."""
    BOUND = 2
    """The guard is bound to an activation or closed for a membership change. It accepts no votes."""
    ARMED = 3
    """The guard is active: it accepts votes under its roster."""
    DISABLED = 4


PHASE_TRANSITIONS: Final = {
    (
        GuardPhase.UNBOUND,
        GuardPhase.BOUND,
    ): "all members announce the same activation, or it joins an elected membership",
    (GuardPhase.BOUND, GuardPhase.ARMED): "all members are ready, or it installs the elected membership",
    (GuardPhase.ARMED, GuardPhase.BOUND): "operators change the membership, and it promises to accept no more votes",
}
"""The valid phase transitions. In any phase, a disk failure or a lost vote disables the guard (`DISABLED`)."""


class GuardStatus(Struct, frozen=True):
    """The state of one guard, as reported by its replica."""

    key_id: KeyId
    key_hash: bytes
    phase: GuardPhase
    roster_id: RosterId = NO_ROSTER
    file_id: bytes = NO_FILE_ID
    sequence: int = 0
    hrs: HRS = NEVER
    initial: InitialWatermark = UNKNOWN
    """The initial watermark, either as given by an operator or as fixed when the guard was bound. For an active guard,
    see the module docstring."""
    agreed_digest: bytes = b""
    """The digest of the activation that the guard is bound to or would bind to; later, the hash of the roster that it
    is ready to start. Empty if there is neither."""
    reason: str = ""
    """Advice for the operator if the guard is refused or disabled, missed a membership change or has an unusable state
    file. At most `MAX_REASON_BYTES` long."""
    state_file_signature: InitialWatermark = UNKNOWN
    """The last signature in a state file in the replica's home. It cannot activate a key, but no inactive guard will
    start below it."""
    vote_digest: bytes = b""
    """The SHA-256 of the sign-bytes accepted at `hrs`, or empty if `hrs` is blocked."""

    @property
    def is_blocked(self) -> bool:
        """Whether `hrs` itself is blocked."""
        return not self.vote_digest

    @property
    def is_intact(self) -> bool:
        """Whether the guard has lost no votes and no other signer has had the key since the last accepted vote."""
        return self.phase is GuardPhase.ARMED and self.initial.kind is WatermarkKind.STATE

    @property
    def skipped(self) -> int:
        """The last height that the guard is skipping but could otherwise sign, or 0 if there is none."""
        skips = self.phase is GuardPhase.ARMED and self.initial.kind is WatermarkKind.NEVER_SIGNED
        return self.initial.hrs.height if skips else 0

    @property
    def awaits_proof(self) -> bool:
        """Whether the guard will also skip the heights after `skipped`, until it has proof that they are unsigned."""
        # Round 0 tells this apart from a skip, which is reported as the end of its height (see the module docstring).
        return bool(self.skipped) and self.initial.hrs.round == 0

    @property
    def is_ours(self) -> bool:
        """False if the guard has stopped signing because another signer has the key."""
        if self.initial.hrs.height != _NOT_OURS_HEIGHT:
            return True
        return not self.skipped  # The height has its special meaning only if it is reported as skipped.

    @property
    def reports_transfer(self) -> bool:
        """Whether the report of an active guard shows that the key has ever changed hands."""
        return self.initial.sign_bytes is not None

    @property
    def custody(self) -> Custody | None:
        """The guard's custody, or None if its key was never transferred."""
        data = self.initial.sign_bytes
        if self.phase is not GuardPhase.ARMED or data is None or len(data) != _CUSTODY.size:
            return None
        counter, is_taken = _CUSTODY.unpack(data)
        return Custody(counter, Holder.from_flags(is_ours=self.is_ours, is_taken=is_taken))

    def is_active_under(self, roster_id: RosterId) -> bool:
        """Return True if the guard is active under this roster."""
        return self.phase is GuardPhase.ARMED and self.roster_id == roster_id


def encode_verification(
    *, is_intact: bool = False, skipped: int | None = None, height_to_confirm: int | None = None
) -> InitialWatermark:
    """Encode an active guard's verification status as `GuardStatus.initial` for the wire.

    The kinds and positions are mere codes here, and do not have their usual meaning (see the module docstring).

    Args:
        is_intact: Whether the guard has no doubt.
        skipped: The last height that an unverified guard skipped, or None.
        height_to_confirm: What an operator would have to confirm, or None.
    """
    if height_to_confirm:
        # Only the round tells this apart from a skip, whose `end_of` has the highest round.
        return InitialWatermark(WatermarkKind.NEVER_SIGNED, HRS(height_to_confirm, 0, Step.PRECOMMIT))
    if is_intact:
        return InitialWatermark(WatermarkKind.STATE, end_of(1))
    if skipped:
        return InitialWatermark(WatermarkKind.NEVER_SIGNED, end_of(skipped))
    return UNKNOWN


def with_custody(status: InitialWatermark, custody: Custody) -> InitialWatermark:
    """Add a guard's custody to the result of `encode_verification`. The counter takes the place of the sign-bytes."""
    if custody == NEVER_TRANSFERRED:
        return status
    encoded = _CUSTODY.pack(custody.counter, custody.holder is Holder.TAKEN)
    if not custody.is_ours:
        return replace(encode_verification(skipped=_NOT_OURS_HEIGHT), sign_bytes=encoded)
    return replace(status, sign_bytes=encoded)


class ObservedGuard(Struct, frozen=True):
    """A replica's latest guard status, together with the identity that its connection authenticated."""

    member_id: str
    identity: bytes
    report: GuardStatus

    @property
    def member(self) -> Member:
        """The roster member that corresponds to this guard file."""
        return Member(self.member_id, self.identity, self.report.file_id)


def short_reason(reason: str) -> str:
    """Truncate `reason` to `MAX_REASON_BYTES` of UTF-8, dropping a character that the cut would split."""
    encoded = reason.encode("utf-8", errors="replace")
    return encoded[:MAX_REASON_BYTES].decode(errors="ignore")
