"""Predict from a guard's report how it would respond to a vote. Only the guard itself decides."""

from cmkms.core.guard.decide import MAX_HEIGHT_JUMP
from cmkms.core.guard.messages import digest_of
from cmkms.core.guard.status import GuardStatus
from cmkms.core.votes.hrs import HRS


def would_reject(report: GuardStatus, hrs: HRS, sign_bytes: bytes) -> bool:
    """Return True if the guard would reject this vote for now, ignoring its phase and any allowed height."""
    if report.hrs == hrs:
        # A blocked HRS has an empty digest, which matches no vote.
        return report.vote_digest != digest_of(sign_bytes)
    # If the key is not ours, the guard reports every height as skipped.
    if hrs < report.hrs or hrs.height <= report.skipped:
        return True
    if report.hrs.height == 0:
        return False  # A guard's first vote may be at any height.
    return hrs.height > report.hrs.height + MAX_HEIGHT_JUMP


def knows(report: GuardStatus, hrs: HRS, sign_bytes: bytes | None) -> bool:
    """Return True if the guard rejects everything below `hrs` and everything but `sign_bytes` at `hrs`."""
    if report.hrs != hrs:
        return report.hrs > hrs
    if report.is_blocked:
        return True
    return sign_bytes is not None and report.vote_digest == digest_of(sign_bytes)
