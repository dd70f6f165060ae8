"""The last signature of one key, by any replica, for repeated requests; and which precommits it signed. Pure."""

from __future__ import annotations

from typing import Final

from cmkms.core.guard.decide import Conflict, Held
from cmkms.core.votes.hrs import HRS, Step
from cmkms.core.votes.signbytes import differ_only_in_timestamp
from cmkms.keys.state_file import SignState

_PRECOMMITS_KEPT: Final = 500
"""More than a chain makes while a node's RPC lags behind."""


class Signatures:
    """The released signatures that this replica knows."""

    def __init__(self, last: SignState | None = None) -> None:
        self.last: SignState | None = None
        """The newest, with its sign-bytes. Repeated requests get it even if the guard is blocked there."""
        self.precommits: dict[HRS, bytes] = {}
        """The sign-bytes of the last precommits."""
        self.roster_number = 0
        """The roster whose guards are asked now."""
        if last is not None:
            self.keep(last)

    def follow(self, roster_number: int) -> None:
        """A new roster is in force. Its guards may have started lower, so older precommits do not count any more."""
        if 0 < self.roster_number < roster_number:
            self.precommits.clear()
        self.roster_number = roster_number

    def keep(self, signed: SignState) -> None:
        """Store the newest signature."""
        self.last = signed
        if signed.hrs.step is Step.PRECOMMIT and signed.sign_bytes is not None:
            self.precommits[signed.hrs] = signed.sign_bytes
            if len(self.precommits) > _PRECOMMITS_KEPT:
                del self.precommits[next(iter(self.precommits))]

    def learn(self, signed: SignState) -> None:
        """Store a verified signature of another replica if it is newer."""
        if self.last is None or signed.order > self.last.order:
            self.keep(signed)

    def signature_over(self, sign_bytes: bytes) -> bytes:
        """Return the last signature if it is over these bytes, else an empty value."""
        last = self.last
        return (last.signature or b"") if last is not None and last.sign_bytes == sign_bytes else b""

    def same_vote(self, hrs: HRS, sign_bytes: bytes) -> bytes:
        """Return the sign-bytes of the same vote if it was released with another timestamp, else an empty value.

        A restarted node requests it with a new timestamp, and a sole validator cannot continue without it.
        """
        last = self.last
        if last is None or last.hrs != hrs or hrs.step is Step.PROPOSE:
            return b""
        if last.signature is None or last.sign_bytes is None:
            return b""
        return last.sign_bytes if differ_only_in_timestamp(last.sign_bytes, sign_bytes) else b""

    def is_past(self, hrs: HRS) -> bool:
        """Return whether this key has signed above this place, so that most guards refuse it."""
        last = self.last
        if last is None or last.signature is None or last.roster_number != self.roster_number:
            return False
        return last.hrs > hrs

    def against(self, hrs: HRS, sign_bytes: bytes) -> Held | Conflict | None:
        """Return what this key has signed at this place, if that is something else: no majority of guards overrules it.

        Some guards may have an old vote from before the key moved to another signer, while others are disconnected.
        """
        last = self.last
        if last is None or last.hrs != hrs or last.roster_number != self.roster_number:
            return None
        if last.signature is None or last.sign_bytes is None or last.sign_bytes == sign_bytes:
            return None
        later = differ_only_in_timestamp(last.sign_bytes, sign_bytes)
        return Held(last.sign_bytes) if later else Conflict(last.sign_bytes)
