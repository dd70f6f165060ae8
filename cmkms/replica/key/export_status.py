"""Decide whether the running guards know an upper bound on everything that a chain's keys have signed.

Any other signer signs whatever is above its state file, so a file cannot pass on a doubt. An export therefore follows
the proof rule: the key must be ours, and each guard of a majority must be intact or have proof. Every signed vote was
accepted by a majority, so one of those guards either remembers it or has proof that only later heights are unsigned.

Stopping a guard discards its proof, and lets another signer vote, so the bound is known only before the export.
"""

from bisect import bisect_left
from collections.abc import Sequence

from cmkms.common.reports import ProofReason
from cmkms.core.errors import OperatorError
from cmkms.core.guard.custody import Holder
from cmkms.core.guard.roster_id import majority
from cmkms.core.guard.status import GuardStatus
from cmkms.core.votes.hrs import HRS, MAX_HEIGHT, NEVER, end_of
from cmkms.keys.state_file import SignState
from cmkms.replica.control.replies import ExportDoubt, ExportStatus
from cmkms.replica.key.open_key import OpenKey


def export_status(current: Sequence[OpenKey], usable: Sequence[OpenKey]) -> ExportStatus:
    """Return the status of a chain's keys. Raises `OperatorError` if this replica cannot export them.

    Args:
        current: The keys that are signing or may start signing, beginning with the one in use.
        usable: Those keys, and any earlier ones whose votes the export must cover too.
    """
    keys = [_Guards(key) for key in current]
    highest = max(*(key.guards.highest_vote for key in usable), *(key.proven_bound for key in keys))
    # With the signature, the next signer can answer a node that requests its last vote again.
    signed = (last for key in usable if (last := key.signatures.last) is not None and last.hrs == highest)
    return ExportStatus(
        last=next(signed, SignState(highest, _accepted_vote(usable, highest))),
        doubt=ExportDoubt.gravest({key.doubt for key in keys}),
        obstacle=next((key.obstacle for key in keys if key.obstacle), None),
        has_stopped=all(key.has_stopped for key in keys),
    )


def _accepted_vote(keys: Sequence[OpenKey], hrs: HRS) -> bytes | None:
    """Return the vote at `hrs` if every guard that has reached it holds the local one's, and so no other was signed.

    A node that stops in the middle of a request leaves such a vote without a signature. tmkms needs its block.
    """
    digests = {guard.report.vote_digest for key in keys for guard in key.guards.all.values() if guard.report.hrs == hrs}
    votes = (record.sign_bytes for key in keys if (record := key.guard.record) is not None and record.hrs == hrs)
    return next(votes, None) if len(digests) == 1 else None


def proven_height(key: OpenKey) -> int | None:
    """Return the lowest height for which the local guard has proof that ends its doubt, or None if there is none."""
    trust = key.guard.verifier.trust
    record = key.guard.record
    if not trust.has_doubt or record is None or not record.custody.is_ours:
        return None
    evidence = key.filters.evidence
    shown_vote = key.filters.shown_vote or NEVER

    def is_proven(height: int) -> bool:
        if not trust.is_confirmed(height) and not trust.watch.covers(height):
            return False
        # As with a vote, the filters can only take proof away.
        if shown_vote > record.hrs and shown_vote.height >= height:
            return False
        if record.hrs == NEVER:
            return True  # The next key of a rotation has no vote that would let its proof outlast the node.
        return evidence.is_confirmed(height) or evidence.has_new_block(trust, height)

    if not is_proven(MAX_HEIGHT):
        return None
    # Proof for one height holds for all later ones.
    return bisect_left(range(MAX_HEIGHT), True, lo=1, key=is_proven)  # noqa: FBT003 - the value to find


class _Guards:
    """The connected members' guards for one key, including the local one."""

    def __init__(self, key: OpenKey) -> None:
        roster = key.roster
        if roster is None or not key.guards.report.is_active_under(roster.id):
            raise OperatorError(f"this replica has no active guard for {key.key_id}; run this command on another one")
        self._key = key
        self._member_count = len(roster.members)
        self._majority = majority(self._member_count)
        self._reports: dict[str, GuardStatus] = {
            member: guard.report
            for member, guard in key.guards.all.items()
            if roster.has(guard.member) and guard.report.is_active_under(roster.id)
        }
        self._intact = [member for member, report in self._reports.items() if report.is_intact]
        heights = {member: self._proven_height(member) for member in self._reports if member not in self._intact}
        self._proofs = {member: height for member, height in heights.items() if height is not None}

    @property
    def obstacle(self) -> str | None:
        if serving := self._key.nodes.serving_replicas:
            return f"a node is connected to {', '.join(serving)} and may request more signatures; stop the node"
        if len(self._reports) < self._majority:
            return (
                f"only {len(self._reports)} of {self._member_count} guards are connected, and the others could go on "
                "signing; start their replicas"
            )
        return None

    @property
    def doubt(self) -> ExportDoubt | None:
        custody = self._key.custody
        if custody.stopped_count:
            return ExportDoubt.TAKEN if custody.is_taken else ExportDoubt.EXPORTED
        without_proof = self._reports.keys() - {*self._intact, *self._proofs}
        # Intact guards know only what cmkms has signed, so they cannot overrule one that knows of another signer.
        if any(map(self._knows_of_other_signer, without_proof)):
            return ExportDoubt.OTHER_SIGNER
        return ExportDoubt.LOST_VOTES if len(self._intact) + len(self._proofs) < self._majority else None

    @property
    def proven_bound(self) -> HRS:
        """The end of the heights that are in doubt despite the proof, or `NEVER` if the export relies on no proof."""
        has_intact_majority = len(self._intact) >= self._majority
        heights = [
            height
            for member, height in self._proofs.items()
            if not has_intact_majority or self._knows_of_other_signer(member)
        ]
        return end_of(max(heights, default=1) - 1)

    @property
    def has_stopped(self) -> bool:
        own = self._key.custody.own
        followers = [report for report in self._reports.values() if report.custody == own]
        return own.holder is Holder.EXPORTED and len(followers) >= self._majority

    def _proven_height(self, member: str) -> int | None:
        peer = self._key.guards.others.get(member)
        return proven_height(self._key) if peer is None else peer.proven_heights.get(self._key.key_id)

    def _knows_of_other_signer(self, member: str) -> bool:
        peer = self._key.guards.others.get(member)
        if peer is None:
            return self._key.guard.verifier.trust.had_other_signer
        unverified = () if peer.proof_report is None else peer.proof_report.guards
        reasons = {guard.reason for guard in unverified if guard.key_id == self._key.key_id}
        return not reasons.isdisjoint({ProofReason.HANDED_OVER, ProofReason.UNKNOWN_VOTE})
