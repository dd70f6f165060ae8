"""Handlers that report and change a key's membership."""

from cmkms.config.ids import key_named
from cmkms.core.errors import OperatorError
from cmkms.core.guard.status import GuardPhase, GuardStatus
from cmkms.privval.member_report import identity_of
from cmkms.problems import text_of
from cmkms.replica.commands.approved_lists import explain_differences, list_differences
from cmkms.replica.commands.context import Context
from cmkms.replica.commands.planning import plan_change
from cmkms.replica.control.replies import (
    AccessReply,
    Done,
    MachinesReply,
    PlanReply,
    Progress,
    RenewGuardReply,
)
from cmkms.replica.control.requests import (
    ApproveChange,
    CheckApprovals,
    GetAccess,
    GetMachines,
    GetProgress,
    PlanChange,
    RenewGuard,
)
from cmkms.replica.home.guard_status import guard_state
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.key.proof_forecast import Prospect
from cmkms.replica.replica import Replica


def get_machines(context: Context, _request: GetMachines) -> MachinesReply:
    """Report the members of each key, the configured peers, and any problems with the guards, links and keys."""
    replica = context.replica
    config = context.process.config
    network = context.process.network
    peer_guards = (*other.guards.values() for other in replica.others)
    is_connecting = replica.others.cut_off or network.awaits_contacts
    return MachinesReply(
        me=config.id,
        members={
            key_id: {member.id: member.identity.hex() for member in key.roster.members}
            for key_id, key in replica.keys.items()
            if key.roster is not None
        },
        guard_problems={key_id: guard_problems(replica, key) for key_id, key in replica.keys.items()},
        peers=[str(peer) for peer in config.peers],
        lines=network.lines() | {peer.id: str(peer) for peer in config.peers},
        is_catching_up=is_connecting or bool(replica.key_rotation.ineligible_chains),
        is_cut_off=replica.others.cut_off,
        others_sign=any(guard.phase is GuardPhase.ARMED for guard in peer_guards),
        unreachable={link.id: link.detail for link in network.statuses() if link.detail},
        load_errors={key_id: str(error) for key_id, error in context.process.load_errors().items()},
    )


def guard_problems(replica: Replica, key: OpenKey) -> dict[str, str]:
    """Return the problem with each of a key's unusable guards, by member."""
    problems = {member.replica: str(member.guard) for member in key.availability.participants if member.guard}
    if reporters := replica.rollback_reporters(key):
        problems.setdefault(replica.others.me, f"this guard was rolled back, according to {', '.join(reporters)}")
    return problems


def get_progress(context: Context, request: GetProgress) -> Progress:
    return _progress(context.key(request))


def get_access(context: Context, request: GetAccess) -> AccessReply:
    key = context.key(request)
    survey = context.replica.access_survey
    members = () if key.roster is None else key.roster.members
    pins = [peer.pin for peer in context.process.config.peers if peer.pin]
    pins += [contact.key.hex() for contact in context.process.network.contacts]
    pin_of = {identity_of(bytes.fromhex(pin)): pin for pin in pins}
    awaits_proof = any(guard.needs_proof_at for guard in key.proof_forecast.unverified.values())
    return AccessReply(
        me=context.replica.others.me,
        members={member.id: member.identity.hex() for member in members},
        fingerprints={member.id: pin_of[member.identity] for member in members if member.identity in pin_of},
        is_served=key.nodes.is_served,
        access=survey.poll(key.chain_id, key.guards.highest_vote.height),
        older_peers=survey.older_peers,
        obstacles=_signing_obstacles(key),
        needs_confirmation=awaits_proof and key.proof_forecast.prospect is Prospect.CONFIRMATION,
    )


def _signing_obstacles(key: OpenKey) -> dict[str, str]:
    """Return why each member that cannot take part in the next signature cannot."""
    unverified = key.proof_forecast.unverified
    obstacles = {}
    for member in key.availability.self_reported:
        guard = unverified.get(member.replica)
        if problem := member.guard or member.key:
            obstacles[member.replica] = str(problem)
        elif guard is not None and guard.needs_proof_at:
            obstacles[member.replica] = "its guard is waiting for a new block"
    return obstacles


def renew_guard(context: Context, request: RenewGuard) -> RenewGuardReply:
    if request.chain is None or request.member != context.replica.others.me:
        raise OperatorError("a guard can be renewed only on its own replica, and only for a named chain")
    renewed = [*filter(context.replica.renew_guard, (key_named(request.chain), *request.other_keys))]
    return RenewGuardReply(is_renewing=bool(renewed))


def check_approvals(context: Context, request: CheckApprovals) -> Done:
    """Raise `OperatorError` unless each host's peer list approves the key's members to hold its shares."""
    differences = list_differences(context.replica, context.key(request))
    if request.changing is not None:
        # A membership change rewrites this host's list, so it matters only that the unaffected members are approved.
        changing = set(request.changing)
        differences = [
            difference
            for difference in differences
            if difference.is_local and not changing.issuperset(difference.unapproved)
        ]
    if differences:
        raise OperatorError(explain_differences(differences))
    return Done()


def plan(context: Context, request: PlanChange) -> PlanReply:
    return plan_change(context.replica, context.key(request), request).summary


def change(context: Context, request: ApproveChange) -> Progress:
    """Record the local operator's approval of a change. With key shares, also update this host's approved list."""
    key = context.key(request)
    planned = plan_change(context.replica, key, request.as_plan())
    summary = planned.summary
    if summary.generation != request.generation:
        raise OperatorError("the membership has changed since this change was planned; review the plan again")
    if key.sharing is not None and planned.lowers_to is None:
        key.sharing.set_holders({machine.id: machine.identity for machine in planned.machines}, summary.quorum_size)
    if summary.has_effect:
        key.roster_change.approve(planned.machines, summary.quorum_size, planned.lowers_to)
    else:
        key.roster_change.withdraw_approval()
    return _progress(key)


def _progress(key: OpenKey) -> Progress:
    """Describe a key's current membership, and how far any change to it has come."""
    roster = key.roster
    roster_change = key.roster_change
    guards = key.guards.all

    # A replica lags if it is a member that is not yet active under this roster, or a nonmember that still has a share.
    members = [] if roster is None else [member.id for member in roster.members]
    up_to_date = {member for member, guard in guards.items() if roster and guard.report.is_active_under(roster.id)}
    lagging_members = [member for member in members if member not in up_to_date]
    sharing = key.sharing
    former_holders = [] if sharing is None or sharing.is_whole else sharing.holders_outside(members)

    approval = roster_change.approvals.most_supported_approval
    lowers_to = None if approval is None else approval.lowers_to
    return Progress(
        key_id=key.key_id,
        is_under_way=approval is not None or key.guards.is_closed,
        waiting_for=text_of(roster_change.waiting_for),
        generation=0 if roster is None else roster.number,
        members=members,
        quorum_size=0 if roster is None else roster.needed,
        lagging=[*lagging_members, *former_holders],
        in_shares=sharing is not None,
        guards={member: _describe_guard(guard.report) for member, guard in guards.items()},
        lower_to=None if lowers_to is None else lowers_to.height,
        approved_by=[] if approval is None else roster_change.approvals.approved_by(approval),
    )


def _describe_guard(report: GuardStatus) -> str:
    detail = f"; {report.reason}" if report.reason else ""
    return f"{guard_state(report.phase, report.roster_id)}, at {report.hrs}{detail}"
