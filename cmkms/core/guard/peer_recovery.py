"""Recover the votes that a guard may have lost from a majority of guards that have lost none.

Every signed vote was accepted by a majority, so any majority of intact guards includes one that has it. A smaller group
could all have missed it. The guards know only what cmkms has signed, so they cannot rule out another signer.
"""

from collections.abc import Iterable, Sequence

from cmkms.core.guard.decide import AcceptRequest, Refused, RefusedBecause
from cmkms.core.guard.messages import digest_of
from cmkms.core.guard.roster import Roster, Watermark
from cmkms.core.guard.status import GuardStatus, ObservedGuard


def intact_reports(roster: Roster, peers: Iterable[ObservedGuard]) -> list[GuardStatus]:
    """Return the reports of the other members' guards that have no doubt."""
    return [
        peer.report
        for peer in peers
        if roster.has(peer.member) and peer.report.is_active_under(roster.id) and peer.report.is_intact
    ]


def recovered_watermark(
    intact: Sequence[GuardStatus], majority: int, asked: AcceptRequest | None, last_issued: bytes | None
) -> Watermark | Refused:
    """Return the highest watermark among the `intact` reports, or a refusal while its sign-bytes are unknown.

    A report has only a digest, so the bytes must come from the last issued signature or from the pending request.
    """
    highest = max(report.hrs for report in intact)
    digests = [report.vote_digest for report in intact if report.hrs == highest]
    digest = digests[0]
    if not digest or len(set(digests)) > 1:
        # A guard has blocked the HRS, which leaves its digest empty, or the guards hold different votes. Block it here.
        return Watermark(highest, sign_bytes=None)
    if last_issued is not None and digest_of(last_issued) == digest:
        return Watermark(highest, last_issued)
    if asked is not None:
        if asked.hrs > highest:
            return Watermark(highest, sign_bytes=None)  # The node has moved on, so blocking the HRS costs nothing.
        # Adopting the requested vote amounts to accepting it, which is harmless only if a majority already has.
        if digest_of(asked.sign_bytes) == digest and len(digests) >= majority:
            return Watermark(highest, asked.sign_bytes)
    # That vote may still need this guard for its quorum, so the guard must not block the HRS.
    return Refused(RefusedBecause.NOT_READY, f"another guard holds a vote at {highest}")
