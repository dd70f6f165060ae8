"""Finds out which replicas can take part in a signature for one chain, and why others cannot."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from msgspec.structs import replace

from cmkms.cluster.other_replicas import OtherReplica
from cmkms.core.guard.roster_id import majority
from cmkms.core.guard.status import GuardPhase, GuardStatus
from cmkms.keys.consensus import ConsensusKey, trouble_of
from cmkms.monitoring.can_sign import ELSEWHERE_SECONDS, ReplicaHealth
from cmkms.monitoring.logs import Log
from cmkms.monitoring.rate_limit import RepeatFilter
from cmkms.replica.membership.guard_set import GuardSet
from cmkms.signing.shares.sharing import Sharing

_AWAY: Final = "not connected"
_NO_SHARE: Final = "it has no share of the key: `cmkms shares renew` gives it one"


class Availability:
    """Evaluates the reports of the members, or of the peer list before there are members."""

    def __init__(
        self,
        guards: GuardSet,
        key: ConsensusKey,
        sharing: Sharing | None,
        unanswered: Callable[[], Mapping[str, str]],
        log: Log,
    ) -> None:
        """`unanswered` returns why guards do not answer, while this replica leads."""
        self._guards = guards
        self._key = key
        self._sharing = sharing
        self._unanswered = unanswered
        self._others = guards.others
        self._log = log
        self._logged: dict[str, str] = {}
        self._flaps: dict[str, RepeatFilter] = {}
        self._seen: dict[str, OtherReplica] = {}
        """All replicas that were ever connected, with their last reports."""

    @property
    def suffices(self) -> bool:
        """Whether enough replicas would take part in a signature."""
        roster, reported = self._guards.roster, self._unanswered()
        if roster is None:
            return False
        ids = [member.id for member in roster.members if not (self._trouble(member.id) or reported.get(member.id))]
        there = (
            ids if self._sharing is None else [member_id for member_id in ids if not self._why_unavailable(member_id)]
        )
        return len(there) >= self.needed

    @property
    def needed(self) -> int:
        """How many members must take part. Right after a split, the shares may need more than the guards do."""
        roster, sharing = self._guards.roster, self._sharing
        if roster is None:
            return majority(len(self._others.members))
        return max(roster.needed, 0 if sharing is None or sharing.current is None else sharing.current.threshold)

    @property
    def parts(self) -> tuple[ReplicaHealth, ...]:
        """The state of each replica, and what it cannot contribute."""
        roster, reported = self._guards.roster, self._unanswered()
        ids = self._others.members if roster is None else [member.id for member in roster.members]
        return tuple(
            ReplicaHealth(
                member_id,
                self._trouble(member_id) or reported.get(member_id, ""),
                self._why_unavailable(member_id),
                left=self._left_recently(member_id),
                away=member_id != self._others.me and self._others.get(member_id) is None,
            )
            for member_id in ids
        )

    @property
    def shown(self) -> tuple[ReplicaHealth, ...]:
        """The same for people: a replica that only another one reaches is shown as that one reports it."""
        return tuple(
            replace(part, guard=why, away=False) if (why := self._reported(part.replica)) is not None else part
            for part in self.parts
        )

    def log_change_of(self, other: OtherReplica) -> None:
        """Log once that the guard of a connected replica does not count, because one fewer replica may fail then."""
        self._seen[other.member] = other
        claim = other.guards.get(self._guards.key_id)
        if self._guards.roster is None or claim is None:
            return  # Activations and differences of configuration are reported elsewhere.
        changes = claim.phase in {GuardPhase.BOUND, GuardPhase.ARMED} and not claim.reason
        member, why = other.member, "" if changes else self._trouble(other.member)
        if why == self._logged.get(member, ""):
            return
        self._logged[member] = why
        if not self._flaps.setdefault(member, RepeatFilter()).should_log(why, self._others.clock()):
            return
        if why:
            self._log.warning("a replica's guard does not count", chain=self._guards.key_id, peer=member, why=why)
        else:
            self._log.info("a replica's guard counts again", chain=self._guards.key_id, peer=member)

    def _left_recently(self, member: str) -> bool:
        """Whether a replica disconnected a moment ago."""
        seen = None if self._others.get(member) else self._seen.get(member)
        return seen is not None and self._others.clock() - seen.heard < ELSEWHERE_SECONDS

    def _why_unavailable(self, member: str) -> str:
        """Return why a replica could not sign, or give its share, apart from its guard; empty if it could."""
        if (sharing := self._sharing) is not None:
            return _NO_SHARE if sharing.lacks(member) else ""
        if member == self._others.me:
            return trouble_of(self._key)
        other = self._others.get(member)
        reported = () if other is None or other.node_info is None else other.node_info.silent
        return next((refusal.why for refusal in reported if refusal.chain_id == self._guards.key_id), "")

    def _trouble(self, member: str) -> str:
        """Return why the guard of a replica does not count; empty if it does."""
        others, key_id = self._others, self._guards.key_id
        if member == others.me:
            claim = self._guards.claim
        elif (other := others.get(member)) is None:
            return _AWAY
        elif (reported := other.guards.get(key_id)) is None:
            return (
                "it does not serve this chain: add it there (`cmkms chain add --help`), or remove it on every machine"
            )
        elif others.clock() - other.heard > others.quiet:
            return "silent"
        elif not others.trusts(member, key_id, reported.nonce):
            return f"its guard went backwards{_new_guard_for(member)}"
        else:
            claim = reported
        return self._objection(member, claim)

    def _reported(self, member: str) -> str | None:
        """Return the same for a replica that another one reports; None if none does."""
        found = self._others.reported(member)
        claim = found[1].guards.get(self._guards.key_id) if found else None
        return None if claim is None else self._objection(member, claim)

    def _objection(self, member: str, claim: GuardStatus) -> str:
        roster = self._guards.roster
        if claim.phase is GuardPhase.ARMED and (roster is None or claim.answers_for(roster.id)):
            return ""
        if claim.phase is GuardPhase.UNBOUND and roster is None:
            return "not activated yet"
        if claim.phase is GuardPhase.UNBOUND:
            return f"its guard is new and not a member yet: run `cmkms cluster renew-guard {member}` there"
        if claim.phase is GuardPhase.FUSED:
            return f"its guard is disabled: {claim.reason}{_new_guard_for(member)}"
        # The members may have a later list with another guard of this replica.
        left = roster is not None and all(member.nonce != claim.nonce for member in roster.members)
        if not claim.reason and (left or claim.phase is GuardPhase.ARMED):
            return f"its home is from before the last change of the guards{_new_guard_for(member)}"
        return claim.reason or f"its guard has member list {claim.roster_id.number}"


def _new_guard_for(member: str) -> str:
    return f"; fix the cause, and run `cmkms cluster renew-guard {member}` there"
