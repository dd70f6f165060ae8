"""A key's recent precommits and its last signature from any replica, which is used to answer repeated requests."""

from typing import Final

from cmkms.core.guard.decide import Conflict, TimestampDiffers
from cmkms.core.votes.hrs import HRS, Step
from cmkms.core.votes.signbytes import differ_only_in_timestamp
from cmkms.keys.state_file import SignState

_PRECOMMITS_KEPT: Final = 500
"""The number of precommits to remember. It exceeds the expected lag of a node's RPC, in blocks."""


class Signatures:
    """The issued signatures that are known to this replica."""

    def __init__(self) -> None:
        self.last: SignState | None = None
        """The latest signature and its sign-bytes. It answers a repeated request even if the guard is blocked there."""
        self.precommits: dict[HRS, bytes] = {}
        """The sign-bytes of recent precommits."""
        self.roster_number = 0
        """The number of the current roster, or 0 until it is known."""

    def follow(self, roster_number: int) -> None:
        """Switch to a new roster. Its watermark may have been reset, so earlier precommits are discarded."""
        is_membership_change = 0 < self.roster_number < roster_number  # The first roster to be known is not a change.
        if is_membership_change:
            self.precommits.clear()
        self.roster_number = roster_number

    def keep(self, signed: SignState) -> None:
        """Store a signature as the latest one."""
        self.last = signed
        if signed.hrs.step is Step.PRECOMMIT and signed.sign_bytes is not None:
            self.precommits[signed.hrs] = signed.sign_bytes
            if len(self.precommits) > _PRECOMMITS_KEPT:
                oldest = next(iter(self.precommits))
                del self.precommits[oldest]

    def learn(self, signed: SignState) -> None:
        """Store a verified signature from another replica if it is newer than ours."""
        if self.last is None or signed.order > self.last.order:
            self.keep(signed)

    def has_first_round_precommit(self, height: int, sign_bytes: bytes) -> bool:
        """Return True if the cluster issued exactly this precommit in round 0 of `height`."""
        return self.precommits.get(HRS(height, 0, Step.PRECOMMIT)) == sign_bytes

    def signature_over(self, sign_bytes: bytes) -> bytes:
        """Return the last signature if it is over these bytes, and empty bytes otherwise."""
        last = self.last
        if last is None or last.sign_bytes != sign_bytes:
            return b""
        return last.signature or b""

    def signed_variant(self, hrs: HRS, sign_bytes: bytes) -> bytes:
        """Return the sign-bytes of this vote if it was already signed with another timestamp, or empty bytes.

        A restarted node requests the vote again with a new timestamp, and a sole validator cannot proceed without it.
        """
        last = self.last
        if last is None or last.hrs != hrs or hrs.step is Step.PROPOSE:
            return b""
        if last.signature is None or last.sign_bytes is None:
            return b""
        return last.sign_bytes if differ_only_in_timestamp(last.sign_bytes, sign_bytes) else b""

    def has_signed_above(self, hrs: HRS) -> bool:
        """Return True if this key has signed above `hrs`, so that a majority of guards would refuse it."""
        last = self.last
        if last is None or last.signature is None:
            return False
        # A signature under another roster proves nothing, because the watermark may have been reset since.
        return last.roster_number == self.roster_number and last.hrs > hrs

    def conflict_with(self, hrs: HRS, sign_bytes: bytes) -> TimestampDiffers | Conflict | None:
        """Return a refusal if the key has already signed other bytes at `hrs`, whatever the guards would say.

        A majority of the guards could still accept the vote: some may have a stale one from before the key moved to
        another signer, while those that know better are disconnected.
        """
        last = self.last
        if last is None or last.hrs != hrs or last.roster_number != self.roster_number:
            return None
        if last.signature is None or last.sign_bytes is None or last.sign_bytes == sign_bytes:
            return None
        is_same_vote = differ_only_in_timestamp(last.sign_bytes, sign_bytes)
        return TimestampDiffers(last.sign_bytes) if is_same_vote else Conflict(last.sign_bytes)
