"""Plan a membership change: compute its effect, and refuse it if it cannot succeed. Performs no I/O."""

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
from cmkms.replica.key.queries import waiting_for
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
    quorum_size = request.threshold or approvals.quorum_size_for(machines)
    if not majority(len(machines)) <= quorum_size <= len(machines):
        raise OperatorError(f"the quorum size must be between {majority(len(machines))} and {len(machines)}")

    # Work out what would change.
    roles = _roles(replica, key, roster, machines)
    new = [member for member, role in roles.items() if role is _Role.NEW]
    unavailable = [member for member, role in roles.items() if role is _Role.UNAVAILABLE]
    dropped = [member.id for member in roster.members if member.id not in roles]
    changes_membership = bool(new or dropped) or quorum_size != roster.needed
    has_effect = changes_membership or lowers_to is not None
    # With key shares, the command also updates this host's approved list, even if the peers have already completed the
    # change.
    must_have_effect = key.sharing is None and not request.allow_no_effect
    if must_have_effect and not has_effect:
        raise OperatorError(_explain_no_effect(replica, key, unavailable))
    highest_vote = key.guards.highest_vote
    if lowers_to is not None:
        _check_reset(lowers_to, highest_vote, unavailable)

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
        quorum_size=quorum_size,
        approvals=approvals.count_hosts_to_approve(roster, machines, quorum_size, lowers=lowers_to is not None),
        lowers_to=None if lowers_to is None else str(lowers_to),
        watermark=str(highest_vote),
    )
    return PlannedChange(machines, lowers_to, summary)


def _explain_no_effect(replica: Replica, key: OpenKey, unavailable: list[str]) -> str:
    message = f"nothing to change: these replicas already sign for chain {key.chain_id}"
    if unavailable:
        message += f"; {', '.join(unavailable)} would remain unusable or unreachable"
    if unlisted := [member for member in unavailable if member not in replica.listed_identities]:
        message += f". Editing `peer` does not remove a member; run `cmkms cluster remove {' '.join(unlisted)}`"
    return message


def _check_reset(lowers_to: HRS, highest: HRS, unavailable: list[str]) -> None:
    if unavailable:
        raise OperatorError(
            f"a watermark reset needs every member online; start {', '.join(unavailable)} and try again"
        )
    if highest <= lowers_to:
        raise OperatorError(f"nothing to reset: the highest watermark is {highest}, which is not above {lowers_to}")


def _current_roster(key: OpenKey) -> Roster:
    """Return the current roster, or raise `OperatorError` if this replica cannot change it."""
    if key.roster is None:
        active_members = [
            guard.member_id for guard in key.guards.all.values() if guard.report.phase is GuardPhase.ARMED
        ]
        if active_members:
            raise OperatorError(f"this replica is not a member yet; run this command on {' or '.join(active_members)}")
        raise OperatorError(f"chain {key.chain_id} is not active yet: {waiting_for(key)}")
    if key.custody.stopped_count:
        raise OperatorError(ReclaimTakenKey(key.chain_id) if key.custody.is_taken else ReclaimExportedKey(key.chain_id))
    return key.roster


def _lowers_to(request: PlanChange) -> HRS | None:
    """Return the position to which the request resets the watermark, or None if it is not a reset."""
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
    errors: list[str] = []
    for machine in machines:
        try:
            roles[machine.id] = _role(machine, key, roster, is_connected=machine in connected)
        except OperatorError as error:
            errors.append(str(error))
    for member, role in roles.items():
        if role is _Role.NEW and key.roster_change.is_foreign(member):
            errors.append(
                f"{member} has a guard that belongs, or belonged, to another cluster; if that cluster no longer "
                f"signs, stop the replica, run `cmkms guard replace {quote(key.chain_id)}` there, restart it and "
                "try again"
            )
    if errors:
        raise OperatorError("; ".join(errors))
    return roles


def _role(machine: Machine, key: OpenKey, roster: Roster, *, is_connected: bool) -> _Role:
    """Return a replica's role in the next roster.

    A current member may stay although it is unavailable. For any other replica, that raises `OperatorError`.
    """
    current_member = next((member for member in roster.members if Machine(member.id, member.identity) == machine), None)
    guard = key.guards.all.get(machine.id)
    is_joining = current_member is None and is_connected
    if is_joining and guard is None:
        if key.sharing is None:
            raise OperatorError(f"{machine.id} is connected but does not have the key {key.address}")
        return _Role.NEW  # With key shares, it creates its guard only after receiving a share.
    if guard is None or guard.identity != machine.identity:
        if current_member:
            return _Role.UNAVAILABLE
        raise OperatorError(
            f"{machine.id} is not connected; start it or, if it is already running, run this command on a replica "
            "listed in its `peer` setting"
        )
    report = guard.report
    is_unusable = report.phase in {GuardPhase.REFUSED, GuardPhase.DISABLED} or report.file_id == NO_FILE_ID
    if is_unusable:
        if current_member:
            return _Role.UNAVAILABLE
        raise OperatorError(f"{machine.id} has an unusable guard: {report.reason or report.phase.name.lower()}")
    # A member whose guard file was replaced counts as new.
    return _Role.KEPT if guard.member == current_member else _Role.NEW


def _machines(replica: Replica, key: OpenKey, roster: Roster, request: PlanChange) -> tuple[Machine, ...]:
    """Return the requested members with their identities.

    A member keeps its identity unless an operator entered a different one on this host, either in the peer list or in
    the request.

    Raises:
        OperatorError: If an identity is unknown.
    """
    current_identities = {member.id: member.identity for member in roster.members}
    member_ids = _member_ids(replica, key, current_identities, request)
    requested_identities = _requested_identities(request)
    listed_identities = replica.listed_identities
    guards = key.guards.all

    def identity(member: str) -> bytes:
        """Return the identity that `member` will have, or empty if it is unknown."""
        if requested := requested_identities.get(member):
            return requested
        if key.sharing is not None:
            # The member will receive a share, so trust only an identity that was entered on this host.
            return key.sharing.peer_list.identity_of(member) or listed_identities.get(member, b"")
        connected_identity = guards[member].identity if member in guards else b""
        listed_identity = listed_identities.get(member)
        # A peer entry without a fingerprint has an empty identity, and admits whichever host has connected.
        is_admitted_by_peer_list = listed_identity in {connected_identity, b""}
        if connected_identity and is_admitted_by_peer_list:
            return connected_identity
        if member in current_identities:
            return current_identities[member]
        return listed_identity or connected_identity

    machines = [Machine(member, identity(member)) for member in member_ids]
    if unknown := sorted(machine.id for machine in machines if not machine.identity):
        names = ", ".join(unknown)
        if key.sharing is not None:
            raise OperatorError(
                f"{names}: fingerprint has not been approved on {replica.others.me}; run `cmkms cluster add LINE`"
            )
        known_ids = sorted({*listed_identities, *current_identities})
        raise OperatorError(f"{names}: not in the peer list ({', '.join(known_ids)})")
    return tuple(sorted(machines, key=lambda machine: machine.id))


def _member_ids(replica: Replica, key: OpenKey, current: Iterable[str], request: PlanChange) -> set[str]:
    """Resolve `PlanChange.members` to a set of replica IDs."""
    entries = request.members
    if request.lower_to is not None:
        return set(current)  # A watermark reset keeps the members.
    if entries is None:
        # By default, add every replica in the peer list, except those that were members once and have been removed.
        past_members = {member.id for proof in key.roster_change.proofs for member in proof.before.members}
        return {*current, *(replica.listed_identities.keys() - past_members)}
    has_duplicates = len(set(entries)) != len(entries)
    if has_duplicates or not 0 < len(entries) <= MAX_MEMBERS:
        raise OperatorError(_MALFORMED_MEMBERS)
    is_relative = all(entry.startswith(("+", "!")) for entry in entries)  # `+ID` adds a member and `!ID` removes one.
    if is_relative:
        joining = {entry.removeprefix("+") for entry in entries if entry.startswith("+")}
        leaving = {entry.removeprefix("!") for entry in entries if entry.startswith("!")}
        return (set(current) | joining) - leaving
    return set(entries)


def _requested_identities(request: PlanChange) -> dict[str, bytes]:
    try:
        return {member: bytes.fromhex(identity) for member, identity in (request.identities or {}).items()}
    except ValueError:
        raise OperatorError(_MALFORMED_MEMBERS) from None
