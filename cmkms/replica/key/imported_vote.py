"""Decide when a vote that one guard has imported from another signer must make the other guards unproven too.

That signer may have signed more than its state file shows, and the other guards could form a quorum by themselves. The
replica therefore reclaims the key, which reaches every guard, even one that is offline.

The reclaim waits until a quorum reports that the key is ours. Otherwise, its counter might be too low for the others to
follow it.
"""

from collections.abc import Collection

from cmkms.core.guard.custody import NEVER_TRANSFERRED, Custody, Holder, next_custody
from cmkms.core.guard.guard import Guard
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.roster import Roster, Watermark
from cmkms.core.guard.status import GuardStatus
from cmkms.replica.key.predictions import knows


class ImportedVote:
    """Follows the last import of the guard that was opened with `record`. Each import causes at most one reclaim."""

    def __init__(self, record: GuardRecord | None) -> None:
        self._vote: Watermark | None = None
        self.is_pending = False
        """Whether a peer that lacks the vote would have to be told."""
        self.needs_reclaim = False
        """Whether a peer has lacked the vote. The peer may have copied the vote since, but not the doubt."""
        if record is not None and record.is_imported:
            # The vote was imported while the replica was stopped, or before it restarted.
            self.note(Watermark(record.hrs, record.sign_bytes))

    def note(self, vote: Watermark) -> None:
        """Take note of the vote in a state file. Call this before the peers can learn its signature."""
        if vote != self._vote:
            self._vote = vote
            self.is_pending = True

    def compare(self, record: GuardRecord, peers: Collection[GuardStatus]) -> None:
        """Set `needs_reclaim` if another member's report shows that it has not been affected by the import."""
        if not record.is_unproven:
            self._finish()  # The guard has had proof since, or the key must be reclaimed anyway.
        if self._vote is None or not self.is_pending:
            return
        for peer in peers:
            # A peer whose custody is behind ours will adopt ours, and become unproven without another reclaim.
            has_reclaim_coming = (peer.custody or NEVER_TRANSFERRED) < record.custody
            lacks_vote = not knows(peer, self._vote.hrs, self._vote.sign_bytes)
            # A peer can have the vote but no doubt if we passed on the signature, and restarted before reclaiming.
            lacks_doubt = peer.is_intact and peer.hrs == self._vote.hrs
            if (lacks_vote or lacks_doubt) and not has_reclaim_coming:
                self.needs_reclaim = True

    def reclaim(self, guard: Guard, roster: Roster, peers: Collection[GuardStatus]) -> bool:
        """Reclaim the key unless that has to wait, and return True if it was reclaimed. May raise `DiskError`."""
        record = guard.record
        if record is None or not _is_ours_by_quorum(record.custody, roster, peers):
            return False
        # The peers follow only a counter above their own, which may be ahead of this guard's.
        reported = [peer.custody or NEVER_TRANSFERRED for peer in peers]
        latest = next_custody(record.custody, reported, quorum=roster.needed, is_served=False)
        guard.adopt_custody(latest.transferred(Holder.OURS))
        self._finish()
        return True

    def _finish(self) -> None:
        self.is_pending = False
        self.needs_reclaim = False


def _is_ours_by_quorum(own: Custody, roster: Roster, peers: Collection[GuardStatus]) -> bool:
    """Return True if a quorum is connected and none of it has stopped signing, so that a reclaim resumes nothing."""
    has_quorum = 1 + len(peers) >= roster.needed
    return has_quorum and own.is_ours and all(peer.is_ours for peer in peers)
