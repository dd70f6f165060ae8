"""Detect split brain: peers that sign with the same key as part of a different cluster.

Each roster descends from its predecessor. If a peer's guard has a roster outside our lineage, the two clusters could
sign conflicting votes, so both report the problem. A standalone replica also stops signing, because it has no other
guard to prevent a double-sign.
"""

from collections.abc import Mapping
from typing import Final

from cmkms.core.guard.roster import Roster
from cmkms.core.guard.status import GuardPhase, GuardStatus, ObservedGuard
from cmkms.problems import Problem
from cmkms.problems.guards import RivalSigns
from cmkms.replica.membership.change import RosterChange
from cmkms.replica.membership.guard_set import GuardSet

PATIENCE_SECONDS: Final = 3.0
"""Grace period for a replica that missed a membership change to receive the new roster."""


class ConflictingCluster:
    """Tracks connected peers that belong to a different cluster."""

    def __init__(self, guards: GuardSet, change: RosterChange) -> None:
        self._guards = guards
        self._others = guards.others
        self._change = change
        self._conflict_since: float | None = None
        self.foreign_peers: tuple[str, ...] = ()
        """The peers from a different cluster. Empty until the conflict has lasted for `PATIENCE_SECONDS`."""

    @property
    def blocking_conflict(self) -> Problem | None:
        """The conflict, if any, that currently keeps this replica from signing."""
        roster = self._guards.membership.roster
        if roster is None:
            return None
        is_standalone = roster.needed == 1 and roster.member(self._others.me) is not None
        if not is_standalone:
            return None
        foreign = self._foreign_among(self._guards.peers)
        return RivalSigns(tuple(foreign)) if foreign else None

    def recheck(self, peers: Mapping[str, ObservedGuard]) -> bool:
        """Update `foreign_peers`, and return True if this replica is standalone and must stop because of them.

        The caller must record that stop on disk. After a restart, this replica may not reach the other signer again.
        """
        foreign = self._foreign_among(peers)
        if not foreign:
            self._conflict_since = None
            self.foreign_peers = ()
            return False
        now = self._others.clock()
        if self._conflict_since is None:
            self._conflict_since = now
        if now < self._conflict_since + PATIENCE_SECONDS:
            return False
        self.foreign_peers = tuple(foreign)
        return self.blocking_conflict is not None

    def _foreign_among(self, peers: Mapping[str, ObservedGuard]) -> list[str]:
        return sorted(member for member, guard in peers.items() if self._is_foreign(member, guard.report))

    def _is_foreign(self, member: str, report: GuardStatus) -> bool:
        """Return True if a peer's guard is signing with our key under a roster that this cluster has never had."""
        roster = self._guards.membership.roster
        change = self._change
        if roster is None or report.roster_id == roster.id:
            return False
        if report.key_hash != self._guards.files.key_hash:
            return False
        if self._guards.is_closed or change.under_way:
            return False  # The members switch rosters at slightly different times during a change.
        if change.is_followed_by(member, roster):
            return False  # A membership change removed its guard, which still reports the old roster.
        if report.phase is not GuardPhase.ARMED or not report.is_ours:
            return False
        return (report.roster_id.number, report.roster_id.hash) not in self._lineage(roster)

    def _lineage(self, roster: Roster) -> set[tuple[int, bytes]]:
        """Return the number and hash of every roster that this cluster is known to have had."""
        lineage = {(roster.number, roster.id.hash), (roster.number - 1, roster.previous)}
        for proof in self._change.proofs:
            lineage.add((proof.before.number, proof.before.id.hash))
            lineage.add((proof.roster.number, proof.roster.id.hash))
        return lineage
