"""Plan a membership change: compute its effect, and refuse it if it cannot succeed. Performs no I/O."""

from __future__ import annotations

from collections.abc import Iterable
from enum import Enum, auto
from shlex import quote
from typing import Final

from msgspec import Struct

from cmkms.cluster.peers.messages import MAX_MEMBERS
from cmkms.core.errors import OperatorError
from cmkms.core.guard.roster import Roster
from cmkms.core.guard.roster_id import majority
from cmkms.core.guard.status import NO_FILE_ID, GuardPhase
from cmkms.core.membership.signed_statements import Machine
from cmkms.core.votes.hrs import HRS, MAX_HEIGHT, end_of
from cmkms.problems.guards import ReclaimExportedKey, ReclaimTakenKey
from cmkms.replica.control.replies import (
    PlanReply,
)
from cmkms.replica.control.requests import (
    PlanChange,
)
from cmkms.replica.home.guard_recovery import check_may_lower
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.replica import Replica

_MALFORMED_MEMBERS: Final = "expected a list of unique replica IDs and hex-encoded identities"


class PlannedChange(Struct, frozen=True):
    """A validated change: the new members, the new watermark (for a reset) and a summary for the operator."""

    machines: tuple[Machine, ...]
    lowers_to: HRS | None
    summary: PlanReply


class _Role(Enum):
    """A replica's prospective role in the next roster."""

    KEPT = auto()
    NEW = auto()
    UNAVAILABLE = auto()


def plan_change(replica: Replica, key: OpenKey, request: PlanChange) -> PlannedChange:
    """Return the effect of a change, including the number of replicas on which it must be approved.

    Raises:
        OperatorError: If the change is impossible, or if it would have no effect on an unsplit key and the request does
            not allow that.
    """
    if request.lower_to is not None:
        check_may_lower(key.files.state_file)
    roster = _current_roster(key)
    lowers_to = _lowers_to(request)
    machines = _machines(replica, key, roster, request)
    approvals = key.roster_change.approvals
    needed = request.threshold or approvals.needed_for(machines)
    if not len(machines) // 2 < needed <= len(machines):
        raise OperatorError(f"the quorum size must be between {majority(len(machines))} and {len(machines)}")
    roles = _roles(replica, key, roster, machines)
    new, unavailable = (
        [member for member in roles if roles[member] is role] for role in (_Role.NEW, _Role.UNAVAILABLE)
    )
    dropped = [member.id for member in roster.members if member.id not in roles]
    has_effect = bool(new or dropped or needed != roster.needed or lowers_to is not None)
    # With key shares, the command also updates this host's approved list, even if the peers have already completed the
    # change.
    if not has_effect and key.sharing is None and not request.allow_no_effect:
        consequence = f"; {', '.join(unavailable)} would remain unusable or unreachable" if unavailable else ""
        unlisted = " ".join(member for member in unavailable if member not in replica.listed)
        hint = f". Editing `peer` does not remove a member; run `cmkms cluster remove {unlisted}`" if unlisted else ""
        raise OperatorError(
            f"nothing to change: these replicas already sign for chain {key.chain_id}{consequence}{hint}"
        )
    highest = key.guards.highest_vote
    if lowers_to is not None and unavailable:
        raise OperatorError(
            f"a watermark reset needs every member online; start {', '.join(unavailable)} and try again"
        )
    if lowers_to is not None and highest <= lowers_to:
        raise OperatorError(f"nothing to reset: the highest watermark is {highest}, which is not above {lowers_to}")
    summary = PlanReply(
        key_id=key.key_id,
        has_effect=has_effect,
        generation=roster.number,
        members=[machine.id for machine in machines],
        identities={machine.id: machine.identity.hex() for machine in machines},
        former_members=[member.id for member in roster.members],
        new=new,
        unavailable=unavailable,
        dropped=dropped,
        quorum_size=needed,
        approvals=approvals.approvals_required_at(roster, machines, needed, lowers=lowers_to is not None),
        lowers_to=None if lowers_to is None else str(lowers_to),
        watermark=str(highest),
    )
    return PlannedChange(machines, lowers_to, summary)


def _current_roster(key: OpenKey) -> Roster:
    """Return the current roster, or raise `OperatorError` if this replica cannot change it."""
    if key.roster is None:
        armed = [member.member_id for member in key.guards.all.values() if member.claim.phase is GuardPhase.ARMED]
        if armed:
            raise OperatorError(f"this replica is not a member yet; run this command on {' or '.join(armed)}")
        raise OperatorError(f"chain {key.chain_id} is not active yet: {key.waiting_for}")
    if key.custody.stopped:
        raise OperatorError(ReclaimTakenKey(key.chain_id) if key.custody.is_taken else ReclaimExportedKey(key.chain_id))
    return key.roster


def _lowers_to(request: PlanChange) -> HRS | None:
    if request.lower_to is None:
        return None
    if request.members is not None or not 0 <= request.lower_to <= MAX_HEIGHT:
        raise OperatorError(
            "a watermark reset takes a valid height and no member list, because it applies to all guards at once"
        )
    return end_of(request.lower_to)


def _roles(replica: Replica, key: OpenKey, roster: Roster, machines: Iterable[Machine]) -> dict[str, _Role]:
    """Return each replica's role, or raise an `OperatorError` that lists all replicas that cannot take part."""
    connected = {Machine(other.member, other.identity) for other in replica.others}
    roles: dict[str, _Role] = {}
    unfit: list[str] = []
    for machine in machines:
        try:
            roles[machine.id] = _role(machine, key, roster, is_connected=machine in connected)
        except OperatorError as error:
            unfit.append(str(error))
    unfit += [
        (
            f"{member} has a guard that belongs, or belonged, to another cluster; if that cluster no longer "
            f"signs, stop the replica, run `cmkms guard replace {quote(key.chain_id)}` there, restart it and "
            "try again"
        )
        for member, role in roles.items()
        if role is _Role.NEW and key.roster_change.is_foreign(member)
    ]
    if unfit:
        raise OperatorError("; ".join(unfit))
    return roles


def _role(machine: Machine, key: OpenKey, roster: Roster, *, is_connected: bool) -> _Role:
    former = next((member for member in roster.members if Machine(member.id, member.identity) == machine), None)
    guard = key.guards.all.get(machine.id)
    if guard is None and former is None and is_connected:
        if key.sharing is None:
            raise OperatorError(f"{machine.id} is connected but does not have the key {key.address}")
        return _Role.NEW  # With key shares, it creates its guard only after receiving a share.
    if guard is None or guard.identity != machine.identity:
        if former:
            return _Role.UNAVAILABLE
        raise OperatorError(
            f"{machine.id} is not connected; start it or, if it is already running, run this command on a replica "
            "listed in its `peer` setting"
        )
    claim = guard.claim
    if claim.phase in {GuardPhase.REFUSED, GuardPhase.DISABLED} or claim.file_id == NO_FILE_ID:
        if former:
            return _Role.UNAVAILABLE
        raise OperatorError(f"{machine.id} has an unusable guard: {claim.reason or claim.phase.name.lower()}")
    return _Role.KEPT if guard.member == former else _Role.NEW


def _machines(replica: Replica, key: OpenKey, roster: Roster, request: PlanChange) -> tuple[Machine, ...]:
    """Return the requested members with their identities.

    A member keeps its identity unless an operator entered a different one on this host, either in the peer list or in
    the request.

    Raises:
        OperatorError: If an identity is unknown.
    """
    present = {member.id: member.identity for member in roster.members}
    wanted = _member_ids(replica, key, present, request)
    typed = _identities(request)
    listed = replica.listed
    guards = key.guards.all

    def identity(member: str) -> bytes:
        if given := typed.get(member):
            return given
        if key.sharing is not None:
            # The member will receive a share, so trust only an identity that was entered on this host.
            return key.sharing.listed.identity_of(member) or listed.get(member, b"")
        connected = guards[member].identity if member in guards else b""
        is_listed = bool(connected) and member in listed and listed[member] in {connected, b""}
        return connected if is_listed else present.get(member) or listed.get(member) or connected

    machines = [Machine(member, identity(member)) for member in wanted]
    if unknown := sorted(machine.id for machine in machines if not machine.identity):
        names = ", ".join(unknown)
        if key.sharing is not None:
            raise OperatorError(
                f"{names}: fingerprint has not been approved on {replica.others.me}; run `cmkms cluster add LINE`"
            )
        raise OperatorError(f"{names}: not in the peer list ({', '.join(sorted({**listed, **present}))})")
    return tuple(sorted(machines, key=lambda machine: machine.id))


def _member_ids(replica: Replica, key: OpenKey, present: Iterable[str], request: PlanChange) -> set[str]:
    """Resolve `PlanChange.members` to a set of replica IDs."""
    named = request.members
    if request.lower_to is not None:
        return {*present}
    if named is None:
        former = {member.id for proof in key.roster_change.proofs for member in proof.before.members}
        return {*present, *(replica.listed.keys() - former)}
    if not 0 < len(named) <= MAX_MEMBERS or len({*named}) != len(named):
        raise OperatorError(_MALFORMED_MEMBERS)
    if all(entry.startswith(("+", "!")) for entry in named):
        joining, leaving = ({entry[1:] for entry in named if entry[0] == sign} for sign in "+!")
        return ({*present} | joining) - leaving
    return {*named}


def _identities(request: PlanChange) -> dict[str, bytes]:
    try:
        return {member: bytes.fromhex(identity) for member, identity in (request.identities or {}).items()}
    except ValueError:
        raise OperatorError(_MALFORMED_MEMBERS) from None
