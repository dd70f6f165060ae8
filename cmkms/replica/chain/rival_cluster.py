"""Detects other replicas that sign with the same key in another cluster.

Each member list follows from the one before. If another guard has a list that does not follow from the own one, both
clusters may sign different votes. Both report that. A replica that signs alone stops, because no other guard prevents a
double signature.
"""

from __future__ import annotations

from typing import Final

from cmkms.core.guard.status import GuardPhase, GuardStatus
from cmkms.problems import Problem
from cmkms.problems.guards import RivalSigns
from cmkms.replica.chain.handover_to_other_signer import KeyHandover
from cmkms.replica.membership.change import RosterChange
from cmkms.replica.membership.guard_set import GuardSet

PATIENCE_SECONDS: Final = 3.0
"""Within this time a replica that missed a new member list receives it."""


class RivalSigners:
    """The replicas of other clusters that are connected to this one."""

    def __init__(self, guards: GuardSet, change: RosterChange, key_handover: KeyHandover) -> None:
        self._guards = guards
        self._others = guards.others
        self._change = change
        self._key_handover = key_handover
        self._since: float | None = None
        self.names: tuple[str, ...] = ()

    @property
    def why_stopped(self) -> Problem | None:
        """Why this replica signs nothing for now."""
        roster = self._guards.membership.roster
        is_alone = roster is not None and roster.needed == 1 and roster.member(self._others.me) is not None
        return RivalSigns(tuple(heard)) if is_alone and (heard := self._heard) else None

    def check_for_rivals(self) -> None:
        """Update `names`. A replica that signs alone stops permanently: after a restart it may not reach them."""
        heard, now = self._heard, self._others.clock()
        if not heard:
            self._since, self.names = None, ()
            return
        self._since = now if self._since is None else self._since
        if now < self._since + PATIENCE_SECONDS:
            return
        self.names = tuple(heard)
        if self.why_stopped:
            self._key_handover.try_give_away()

    @property
    def _heard(self) -> list[str]:
        return sorted(member for member, guard in self._guards.peers.items() if self._is_foreign(member, guard.claim))

    def _is_foreign(self, member: str, claim: GuardStatus) -> bool:
        roster, change = self._guards.roster, self._change
        if roster is None or claim.roster_id == roster.id or claim.key_hash != self._guards.files.key_hash:
            return False
        if self._guards.is_closed or change.under_way:
            return False
        if change.is_followed_by(member, roster):
            return False  # A change removed its guard, and it still reports the former member list.
        before = {(proof.before.number, proof.before.id.hash) for proof in change.proofs}
        known = {*before, *((proof.roster.number, proof.roster.id.hash) for proof in change.proofs)}
        known |= {(roster.number, roster.id.hash), (roster.number - 1, roster.previous)}
        reported = claim.roster_id.number, claim.roster_id.hash
        return claim.phase is GuardPhase.ARMED and not claim.is_exported and reported not in known
