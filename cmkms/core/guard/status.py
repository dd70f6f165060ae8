"""The status of a guard that a replica reports to the others, in its hello and after each change. Pure values.

The replicas use it to agree on an activation. No accept depends on it.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Final

from msgspec import Struct

from cmkms.core.guard.decide import MAX_HEIGHT_JUMP
from cmkms.core.guard.initial_watermark import UNKNOWN, InitialWatermark, WatermarkKind
from cmkms.core.guard.roster_id import NO_ROSTER, NONCE_BYTES, Member, RosterId
from cmkms.core.guard.rpc import digest_of
from cmkms.core.votes.hrs import HRS, NEVER, end_of
from cmkms.core.votes.names import KeyId

MAX_REASON_BYTES: Final = 500
"""A status is sent up to five times per second, and a reason is a sentence."""
EXPORTED_HEIGHT: Final = (1 << 61) - 1
"""The peer protocol has no field for an exported key, so its guard reports that it skips up to this height."""
RETURNED: Final = 1
NO_NONCE: Final = bytes(NONCE_BYTES)


class GuardPhase(IntEnum):
    """The phases of a guard's life. The numbers are sent between replicas."""

    REFUSED = 0
    """The replica refuses to use its guard (lost, copied, another key). Its operator has to act."""
    UNBOUND = 1
    """The file exists, with its nonce, and has no members. It answers nothing."""
    BOUND = 2
    """It answers nothing: its file is bound to an activation, or closed for a change of members."""
    ARMED = 3
    FUSED = 4


LIFE: Final = {
    (GuardPhase.UNBOUND, GuardPhase.BOUND): "all members announce the same beginning, or it joins an elected list",
    (GuardPhase.BOUND, GuardPhase.ARMED): "all members are ready, or it takes the list that was elected",
    (GuardPhase.ARMED, GuardPhase.BOUND): "its operators replace members: it promises to accept nothing more",
}
"""The steps in the life of a guard's file. In any phase, a failed disk or a forgotten vote disables it."""


class GuardStatus(Struct, frozen=True):
    """One guard as its replica reports it.

    `agrees`: the digest of the activation that this replica would bind to, or that its guard is bound to; later, the
    hash of the roster that it is ready to start; empty if there is none. `initial`: where the key starts, by an
    operator, or where a bound guard starts. For an armed guard see `reported_when_armed`. `beyond`: the last signature
    in a state file of its home. It starts no key, but no guard that is not armed yet starts below it. `reason`: the
    remedy for the replica's operator (REFUSED, FUSED, missed change of members, unusable state file), at most 500
    bytes. `holds`: the SHA-256 of the bytes accepted at `hrs`; empty if `hrs` is blocked.
    """

    chain_id: KeyId
    key_hash: bytes
    phase: GuardPhase
    roster_id: RosterId = NO_ROSTER
    nonce: bytes = NO_NONCE
    sequence: int = 0
    hrs: HRS = NEVER
    initial: InitialWatermark = UNKNOWN
    agrees: bytes = b""
    reason: str = ""
    beyond: InitialWatermark = UNKNOWN
    holds: bytes = b""

    @property
    def sealed(self) -> bool:
        """Whether nothing more is accepted at `hrs` itself."""
        return not self.holds

    @property
    def is_sure(self) -> bool:
        """Whether this guard has forgotten nothing, and no other signer had the key since it accepted a vote."""
        return self.phase is GuardPhase.ARMED and self.initial.kind is WatermarkKind.STATE

    @property
    def skipped(self) -> int:
        """The last height that this guard skips, and could still sign; 0 for none."""
        skips = self.phase is GuardPhase.ARMED and self.initial.kind is WatermarkKind.NEVER_SIGNED
        return self.initial.hrs.height if skips else 0

    @property
    def is_exported(self) -> bool:
        """Whether nothing is signed here, because another signer has the key."""
        return self.skipped == EXPORTED_HEIGHT

    @property
    def has_returned(self) -> bool:
        """Whether an operator has taken the key back."""
        return self.phase is GuardPhase.ARMED and self.initial.accepted_at == RETURNED

    def knows(self, hrs: HRS, sign_bytes: bytes | None) -> bool:
        """Return whether this guard accepts at `hrs` only these bytes (None: nothing), and nothing below."""
        if self.hrs != hrs:
            return self.hrs > hrs
        return self.sealed or (sign_bytes is not None and self.holds == digest_of(sign_bytes))

    def would_reject(self, hrs: HRS, sign_bytes: bytes) -> bool:
        """Return whether this guard would not accept this vote, or not yet."""
        if self.hrs == hrs:
            return self.holds != digest_of(sign_bytes)
        is_too_far = 0 < self.hrs.height < hrs.height - MAX_HEIGHT_JUMP
        return self.hrs > hrs or hrs.height <= self.skipped or is_too_far

    def answers_for(self, roster_id: RosterId) -> bool:
        return self.phase is GuardPhase.ARMED and self.roster_id == roster_id


def reported_when_armed(*, sure_since: int = 0, skipped: int = 0, returned: bool) -> InitialWatermark:
    """Return what an armed guard reports as `initial`, in a form that older releases read.

    `sure_since`: the height since which it has missed nothing. Otherwise it is in doubt, and `skipped` is the last
    height that it skipped because of that; or `EXPORTED_HEIGHT`. `returned`: an operator has taken the key back.
    """
    kind = WatermarkKind.STATE if sure_since else WatermarkKind.NEVER_SIGNED if skipped else WatermarkKind.UNKNOWN
    return InitialWatermark(kind, end_of(sure_since or skipped), accepted_at=RETURNED if returned else 0)


class ObservedGuard(Struct, frozen=True):
    """The guard of one replica at this moment: `identity`, as the connection has proven it, and its last status."""

    member_id: str
    identity: bytes
    claim: GuardStatus

    @property
    def member(self) -> Member:
        """The member of a roster that this guard file is."""
        return Member(self.member_id, self.identity, self.claim.nonce)


def short_reason(reason: str) -> str:
    return reason.encode("utf-8", "replace")[:MAX_REASON_BYTES].decode(errors="ignore")
