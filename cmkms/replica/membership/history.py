"""Membership history: when each roster took effect, who approved it, and whether its proof is valid.

This module performs no I/O. Verifying the proofs does not need a running replica, only the identity keys of the
original members, which the operator supplies.
"""

from collections.abc import Iterable, Iterator, Mapping
from functools import lru_cache

from msgspec import Struct

from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.roster import Roster, Watermark, is_valid_membership
from cmkms.core.membership.rules import RosterError, plan_of
from cmkms.core.membership.signed_statements import Approval, Machine, MembershipProof, read_all
from cmkms.monitoring.chain_status import RosterStatus
from cmkms.monitoring.times import rfc3339
from cmkms.replica.filters.watermark_reset import WatermarkReset


class KeptRoster(Struct, frozen=True):
    """A roster and its proof. The oldest roster has no proof."""

    roster: Roster
    elected: MembershipProof | None = None

    @property
    def approvals(self) -> dict[str, int]:
        """The Unix time at which an operator approved this roster, by replica."""
        if self.elected is None:
            return {}
        plan = plan_of(self.roster)
        machines = {Machine(member.id, member.identity) for member in plan.members}
        approvals = read_all(self.elected.approvals, Approval, self.elected.before)
        approval_times: dict[str, int] = {}
        for replica, approval in sorted(approvals.items()):
            has_same_members = set(approval.machines) == machines
            if has_same_members and approval.needed == plan.needed and approval.lowers_to == plan.lowers_to:
                approval_times[replica] = approval.at
        return approval_times

    @property
    def since(self) -> int | None:
        """The time of the last approval, which is when the roster took effect. None if no approval was needed."""
        return max(self.approvals.values(), default=None)

    @property
    def origin(self) -> str:
        """How this roster came about, for display."""
        if self.elected is None:
            origins_by_number = {0: "replaced a lost guard", 1: "initial membership"}
            return origins_by_number.get(self.roster.number, "this home directory has no record of who approved it")
        old_members = self.elected.before.members
        new_members = self.roster.members
        is_standalone = len(old_members) == 1 and len(new_members) == 1
        is_same_host_with_new_guard = old_members != new_members and old_members[0].identity == new_members[0].identity
        has_no_approvals = not self.elected.approvals  # `cmkms guard replace` records an approval only for a reset.
        if is_standalone and (is_same_host_with_new_guard or has_no_approvals):
            return f"the guard of {old_members[0].id} was replaced (cmkms guard replace)"
        if self.approvals:
            return f"approved on {', '.join(self.approvals)}"
        if new_members == old_members:
            return "same members retained after an incomplete change"
        return "approvals not recorded"


def last_reset(proofs: Iterable[MembershipProof], record: GuardRecord | None) -> WatermarkReset | None:
    """Return the most recent watermark reset among these proofs, as seen by the guard with this record.

    A reset is dated by the local operator's approval. The other members' clocks may be wrong, and a guard that was
    offline or restored installs the roster much later.
    """
    resets = (proof for proof in proofs if proof.roster.lowered)
    proof = max(resets, key=lambda proof: proof.roster.number, default=None)
    if proof is None or record is None:
        return None
    roster = proof.roster
    approved_at = KeptRoster(roster, proof).approvals.get(record.member_id)
    if approved_at is not None:
        return WatermarkReset(approved_at)
    # Earlier releases stored no approval for a standalone replica, so fall back to the time in the guard's record. That
    # is the time of the reset until the guard accepts its first vote, and only an upper bound afterward.
    is_unchanged_since_reset = len(roster.members) == 1 and roster.begins == Watermark(record.hrs, record.sign_bytes)
    return WatermarkReset(record.accepted_at, is_exact=is_unchanged_since_reset)


def roster_history(proofs: Iterable[MembershipProof], marker_roster: Roster | None) -> tuple[KeptRoster, ...]:
    """Return all of a home's rosters, oldest first. `marker_roster` is the roster in its marker."""
    proofs = tuple(proofs)
    # Later entries replace earlier ones, so that a roster keeps its proof if it has one.
    by_id = {} if marker_roster is None else {marker_roster.id: KeptRoster(marker_roster)}
    by_id |= {proof.before.id: KeptRoster(proof.before) for proof in proofs}
    by_id |= {proof.roster.id: KeptRoster(proof.roster, proof) for proof in proofs}
    return tuple(sorted(by_id.values(), key=lambda entry: entry.roster.number))


@lru_cache(maxsize=16)
def roster_status(roster: Roster, proofs: tuple[MembershipProof, ...]) -> RosterStatus:
    """Return the status of the current roster. Cached, because verifying signatures is slow."""
    proof = next((proof for proof in proofs if proof.roster.id == roster.id), None)
    kept = KeptRoster(roster, proof)
    since = "" if kept.since is None else rfc3339(kept.since)
    members = tuple(member.id for member in roster.members)
    return RosterStatus(roster.number, members, roster.needed, since, tuple(kept.approvals))


def check_history(
    history: Iterable[KeptRoster], identities: Mapping[str, bytes]
) -> Iterator[tuple[KeptRoster, RosterError | None]]:
    """Verify each roster, and yield it with its error, or with None if its proof is valid.

    `identities` maps each member of the oldest roster to the SHA-256 of its identity key, as entered by the operator.
    """
    last_verified: Roster | None = None
    for position, kept in enumerate(history):
        try:
            if position == 0:
                _check_first(kept.roster, identities)
            else:
                _check_successor(kept, last_verified)
        except RosterError as error:
            yield kept, error
        else:
            last_verified = kept.roster
            yield kept, None


def _check_first(roster: Roster, identities: Mapping[str, bytes]) -> None:
    members = {member.id: member.identity for member in roster.members}
    # Require an exact match. Otherwise, one member could sign a forged roster with fewer members.
    if members.keys() != identities.keys():
        raise RosterError(
            f"its members are {', '.join(members)}, but you supplied keys for {', '.join(sorted(identities))}"
        )
    if wrong := [member for member, identity in members.items() if identities[member] != identity]:
        raise RosterError(f"{', '.join(wrong)}: the identity key does not match the one you supplied")
    if not is_valid_membership(roster.members, roster.needed):
        raise RosterError("its quorum is smaller than a majority")


def _check_successor(kept: KeptRoster, last_verified: Roster | None) -> None:
    if last_verified is None:
        raise RosterError("no earlier membership could be verified")
    if kept.elected is None:
        raise RosterError("this home directory does not have its proof")
    if kept.roster.previous != last_verified.id.hash:
        raise RosterError(
            f"it does not follow membership version {last_verified.number}, the last one that was verified"
        )
    kept.elected.check(last_verified)
