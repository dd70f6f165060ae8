"""Track operator approvals of a membership change, and decide when the change can start.

The replicas exchange approvals and announcements of new guard files. `core/membership/signed_statements.py` defines
which of them count.
"""

from collections import Counter
from collections.abc import Iterable
from typing import Final

from cmkms.core.guard.roster import Plan, Roster, Watermark
from cmkms.core.guard.roster_id import Member, majority
from cmkms.core.guard.status import GuardPhase, ObservedGuard
from cmkms.core.membership.rules import RosterError, max_false_statements, starting_watermark
from cmkms.core.membership.signed_statements import (
    APPROVED_SECONDS,
    Approval,
    ApprovedPlan,
    Body,
    JoinStatement,
    Machine,
    Sign,
    SignedStatement,
    approvals_needed,
    check_approved,
    read,
    read_all,
)
from cmkms.core.votes.hrs import HRS, NEVER
from cmkms.problems import Problem, all_of
from cmkms.problems.membership import (
    ApprovalsMissing,
    DealingShares,
    MembersOffline,
    NewMemberNotReady,
    NewMemberOffline,
    NewMemberUnusable,
    TooFewNewMembers,
    TooFewOldMembers,
)
from cmkms.replica.membership.guard_set import GuardSet
from cmkms.replica.membership.messages import News
from cmkms.replica.ports import Environment, ReplicaInfo
from cmkms.signing.last_signature import Signatures
from cmkms.signing.shares.shamir import usual_threshold
from cmkms.signing.shares.sharing import Sharing

UNUSABLE: Final = {GuardPhase.REFUSED, GuardPhase.DISABLED}


class Approvals:
    """The approvals and join statements that one replica has collected for one key."""

    def __init__(
        self,
        guards: GuardSet,
        signatures: Signatures,
        sharing: Sharing | None,
        info: ReplicaInfo,
        environment: Environment,
        sign: Sign,
    ) -> None:
        self._guards = guards
        self._signatures = signatures
        self._sharing = sharing
        self._info = info
        self._others = guards.others
        self._environment = environment
        self._sign = sign
        self._approvals: dict[bytes, SignedStatement] = {}
        self._joins: dict[bytes, SignedStatement] = {}
        """Like `_approvals`, this holds at most one statement per replica, keyed by the replica's identity."""

    @property
    def own(self) -> SignedStatement | None:
        """The local operator's approval. It is never stored, so it was given after this process started."""
        return self._approvals.get(self._info.identity)

    @property
    def news(self) -> News:
        """This replica's own statements, to send to its peers. Other replicas' statements are never forwarded."""
        approval = self.own
        join = self._joins.get(self._info.identity)
        approvals = (approval,) if approval else ()
        joins = (join,) if join else ()
        return News(self._guards.roster, approvals, joins)

    @property
    def most_supported_approval(self) -> Approval | None:
        """An approval of the change that the most operators have approved, or None if no approval is recent."""
        roster = self._guards.roster
        if roster is None or not self._approvals:
            return None
        approvals = list(self._recent_approvals(roster).values())
        supporters = Counter(approval.change for approval in approvals)

        def rank(approval: Approval) -> tuple[int, int, str]:
            # The newer approval wins a tie, and the `repr` breaks any remaining one in the same way on every replica.
            return supporters[approval.change], approval.at, repr(approval)

        return max(approvals, key=rank, default=None)

    def approved_by(self, proposal: Approval) -> list[str]:
        """Return the members whose operators have recently approved the same change as `proposal`."""
        roster = self._guards.roster
        approvals = {} if roster is None else self._recent_approvals(roster)
        return [member for member, approval in approvals.items() if approval.change == proposal.change]

    def operator_keeps(self, member: str, roster: Roster) -> bool:
        """Return True if the local operator has approved a change whose new members include `member`."""
        own_approval = self._recent_approvals(roster).get(self._info.me)
        return own_approval is not None and any(machine.id == member for machine in own_approval.machines)

    def quorum_size_for(self, machines: tuple[Machine, ...]) -> int:
        """Return the quorum size for these members: a majority or, with key shares, the chosen threshold."""
        roster = self._guards.roster
        sharing = self._sharing
        count = len(machines)
        if sharing is None:
            return majority(count)
        if roster is None or count != len(roster.members):
            return usual_threshold(count)  # A threshold that was chosen for another cluster size does not carry over.
        roster_records_shares = bool(roster.epoch)
        if roster_records_shares or _are_members(machines, roster):
            return roster.needed
        # The key was split after this roster was elected, so the roster's quorum size is not the threshold.
        return sharing.peer_list.threshold_for(count)

    def _min_approvals(self, roster: Roster, machines: tuple[Machine, ...], quorum_size: int, *, lowers: bool) -> int:
        """Return how many approvals the guards demand for a change to `machines`. `lowers` marks a watermark reset."""
        return approvals_needed(roster, machines, quorum_size, lowers=lowers, in_shares=self._sharing is not None)

    def count_hosts_to_approve(
        self, roster: Roster, machines: tuple[Machine, ...], quorum_size: int, *, lowers: bool
    ) -> int:
        """Return on how many hosts the operator must run the command that changes the members to `machines`."""
        min_approvals = self._min_approvals(roster, machines, quorum_size, lowers=lowers)
        is_one_host_enough = min_approvals == 1  # For example, the change only renews a guard and deals no new shares.
        if is_one_host_enough or self._sharing is None:
            return min_approvals
        # A host deals key shares only to the identities that an operator has entered on it. The command must therefore
        # run on every member that stays, even if the guards would accept fewer approvals.
        staying_hosts = _machines_of(roster.members).intersection(machines)
        return max(min_approvals, len(staying_hosts))

    def staying_members(self, roster: Roster, approved: ApprovedPlan | None) -> list[str]:
        """Return the IDs of the current members that will still be members after the change."""
        next_machines = self._next_machines(roster, approved)
        return [member.id for member in roster.members if Machine(member.id, member.identity) in next_machines]

    def _next_machines(self, roster: Roster, approved: ApprovedPlan | None) -> set[Machine]:
        """Return the hosts that we expect in the next roster, according to the most trusted source that names any."""
        # The local operator comes first, so that no peer can override what was approved on this host.
        own_approval = self._recent_approvals(roster).get(self._info.me)
        approval = own_approval or self.most_supported_approval
        if approval:
            return set(approval.machines)
        if approved:
            return _machines_of(approved.plan.members)
        return _machines_of(roster.members)

    def _recent_approvals(self, roster: Roster) -> dict[str, Approval]:
        approvals = read_all(self._approvals.values(), Approval, roster)
        return {member: approval for member, approval in approvals.items() if self._is_recent(approval)}

    # ------------------------------------------------------------------------------------------------------- statements

    def approve(self, roster: Roster, machines: tuple[Machine, ...], needed: int, lowers_to: HRS | None) -> None:
        """Sign the local operator's approval of `machines` as the next members, with a quorum size of `needed`."""
        record = self._guards.local.record
        # The approval of a watermark reset names the current watermark, so that any further vote makes it void.
        watermark = None if record is None or lowers_to is None else record.hrs
        previous = self._recent_approvals(roster).get(self._info.me)
        now = int(self._environment.wall())
        # The newest approval wins, so this one must be dated after our last, even within the same second.
        earliest = 0 if previous is None else previous.at + 1
        approved_at = max(now, earliest)
        approval = Approval(roster.id.hash, machines, needed, approved_at, lowers_to, watermark)
        self._approvals[self._info.identity] = self._sign(approval)

    def withdraw(self) -> None:
        self._approvals.pop(self._info.identity, None)

    def clear(self) -> None:
        """Drop all statements, which are obsolete once a new roster is installed."""
        self._approvals.clear()
        self._joins.clear()

    def store_news(self, sender: bytes, roster: Roster, news: News) -> Approval | None:
        """Replace a peer's stored statements with those in `news`, and return the change that it approves.

        `sender` is the identity that the connection authenticated. Statements signed by anyone else are ignored.
        """
        newest_approval = None
        self._approvals.pop(sender, None)
        self._joins.pop(sender, None)
        for signed in (*news.approvals, *news.joins):
            if signed.identity != sender:
                continue
            approval = read_if_valid(signed, Approval, roster)
            if approval is not None and self._is_recent(approval):
                if newest_approval is None or approval.at > newest_approval.at:
                    self._approvals[sender] = signed
                    newest_approval = approval
            elif read_if_valid(signed, JoinStatement, roster) is not None:
                self._joins[sender] = signed
        return newest_approval

    def _is_recent(self, approval: Approval) -> bool:
        return abs(self._environment.wall() - approval.at) <= APPROVED_SECONDS

    def sign_join(self, roster: Roster, approval: Approval) -> bool:
        """Sign a join statement if this replica enters the change with a new guard or a new key share.

        The statement tells the members that this replica is ready for the next roster.

        Returns:
            True if a new statement was signed, which the caller must send to the peers.
        """
        own = self._guards.own
        guard = self._guards.local
        if Machine(own.member_id, own.identity) not in approval.machines:
            return False
        if guard.refused or guard.disabled or guard.record is None:
            return False
        if guard.phase is GuardPhase.BOUND and guard.closed is None:
            return False  # The peers may still complete its activation.
        epoch, _ = self._share_epoch(roster, approval)
        if roster.has(own.member) and epoch == roster.epoch:
            return False  # Neither the guard nor its share is new.
        if roster.epoch and not epoch:
            return False  # The new shares have not been dealt yet.
        statement = JoinStatement(roster.id.hash, own.member, epoch)
        previous = self._joins.get(self._info.identity)
        if previous and read_if_valid(previous, JoinStatement, roster) == statement:
            return False  # We have already signed this statement.
        self._joins[self._info.identity] = self._sign(statement)
        return True

    def _share_epoch(self, roster: Roster, approval: Approval) -> tuple[bytes, bool]:
        """Return the share epoch that the members will hold after the approved change, and whether it has been dealt.

        The epoch is empty for a whole key, and for new shares that have yet to be dealt.
        """
        sharing = self._sharing
        if sharing is None:
            return roster.epoch, True
        if _are_members(approval.machines, roster) and approval.needed == roster.needed:
            return roster.epoch, True  # The members and the threshold stay the same, and so do the shares.
        member_ids = tuple(machine.id for machine in approval.machines)
        epoch = sharing.dealt_to(member_ids, approval.needed)
        return epoch, bool(epoch)

    # --------------------------------------------------------------------------------------------------------- planning

    def plan(self, roster: Roster, approval: Approval) -> ApprovedPlan | Problem | None:
        """Return the plan for a change if it is ready to run, otherwise the condition (if any) that it is waiting for.

        If the plan needs new key shares, this also starts dealing them.
        """
        # Enough operators must have approved the change.
        approvers = self.approved_by(approval)
        is_reset = approval.lowers_to is not None
        min_approvals = self._min_approvals(roster, approval.machines, approval.needed, lowers=is_reset)
        if len(approvers) < min_approvals:
            yet_to_approve = tuple(member.id for member in roster.members if member.id not in approvers)
            return ApprovalsMissing(min_approvals - len(approvers), yet_to_approve)

        # Every member of the next roster must have its key share and its guard.
        epoch, is_dealt = self._share_epoch(roster, approval)
        if not is_dealt and self._sharing is not None:
            return _start_dealing(self._sharing, approval)
        outcomes = [self._planned_member(roster, machine, epoch) for machine in approval.machines]
        if problems := [outcome for outcome in outcomes if isinstance(outcome, Problem)]:
            return all_of(problems)
        members = [outcome for outcome in outcomes if isinstance(outcome, Member)]
        members.sort(key=lambda member: member.id)

        plan = Plan(tuple(members), approval.needed, epoch, approval.lowers_to)
        if not is_reset and plan == roster.unchanged_plan:
            return None  # The plan would change nothing.
        if shortage := self._member_shortage(roster, plan):
            return shortage
        approved = ApprovedPlan(plan, tuple(self._approvals.values()), tuple(self._joins.values()))
        return approved.counted(roster)

    def _planned_member(self, roster: Roster, machine: Machine, epoch: bytes) -> Member | Problem:
        """Return the entry that `machine` will have in the next roster, or the reason why it cannot have one yet."""
        # A host that is already a member can keep its entry, even if it is offline or its guard is unusable.
        existing_entry = roster.member(machine.id)
        if existing_entry is not None and existing_entry.identity != machine.identity:
            existing_entry = None  # A new host is taking over this ID.
        if epoch != roster.epoch:
            existing_entry = None  # Every member must confirm that it has its new share.
        guard = self.guard_of(machine.id)
        if guard is None or guard.identity != machine.identity:
            return existing_entry or NewMemberOffline(machine.id)
        if guard.member == existing_entry:
            return guard.member
        if guard.report.phase in UNUSABLE:
            return existing_entry or NewMemberUnusable(machine.id, guard.report.reason)

        # The host needs a new entry, so it must have signed a join statement for this guard file and these shares.
        signed = self._joins.get(machine.identity)
        statement = None if signed is None else read_if_valid(signed, JoinStatement, roster)
        if statement is None or statement.member != guard.member or statement.epoch != epoch:
            return NewMemberNotReady(machine.id)
        return statement.member

    def guard_of(self, member: str) -> ObservedGuard | None:
        return self._guards.own if member == self._info.me else self._guards.peers.get(member)

    def _member_shortage(self, roster: Roster, plan: Plan) -> Problem | None:
        """Return a problem if too few members are available to start the change."""
        new_member_count = sum(self.is_available(member) for member in plan.members)
        if new_member_count < plan.needed:
            return TooFewNewMembers(new_member_count, plan.needed)
        old_members = {member.id for member in roster.members if self.is_available(member)}
        if len(old_members) < roster.needed:
            return TooFewOldMembers(len(old_members), roster.needed)
        if roster.is_ballot_quorum(plan, old_members):
            return None
        return MembersOffline(tuple(member.id for member in roster.members if member.id not in old_members))

    def are_enough_ready(self, roster: Roster, ready: set[str], approved: ApprovedPlan | None) -> bool:
        """Return True if the `ready` members are enough to finish a ballot, so that their guards may be closed."""
        guards = [self.guard_of(member) for member in ready]
        original_count = sum(guard is not None and roster.has(guard.member) for guard in guards)
        # A guard that replaces a lost one cannot report what that one had accepted, so its statement may be false. Such
        # guards count only up to the number of false statements that the quorum tolerates.
        replacement_count = len(ready) - original_count
        tolerated_count = max_false_statements(len(roster.members), roster.needed, len(ready))
        if original_count + min(replacement_count, tolerated_count) < roster.needed:
            return False
        if self._guards.is_closed:
            return True  # Signing has stopped anyway.
        return approved is None or roster.is_ballot_quorum(approved.plan, ready)

    def check_start_height(self, roster: Roster, plan: Plan) -> None:
        """Raise `RosterError` if the members' watermarks are too far apart to determine the starting height."""
        if plan.lowers_to is not None or roster.keeps_watermarks(plan):
            return  # The starting height of such a plan does not depend on the members' reports.
        if self._guards.is_closed:
            return  # Signing has stopped anyway.
        guards = [self.guard_of(member.id) for member in roster.members if self.is_available(member)]
        watermarks = [Watermark(guard.report.hrs) for guard in guards if guard is not None]
        if not watermarks:
            return  # Every connected member has lost its guard, so the ballot will not find enough of them ready.
        issued = self._signatures.last
        highest_signed = NEVER if issued is None or issued.roster_number < roster.number else issued.hrs
        # The result is not needed. We call this only for the error that it may raise.
        starting_watermark(len(roster.members), roster.min_quorum, watermarks, highest_signed)

    def can_start(self, approved: ApprovedPlan, roster: Roster) -> bool:
        return self.is_recent(approved, roster) and not self._member_shortage(roster, approved.plan)

    def is_recent(self, approved: ApprovedPlan | None, roster: Roster) -> bool:
        """Return True unless there is a plan whose approval is invalid or has expired by this host's clock."""
        try:
            if approved is not None:
                self.check(approved, roster, self._environment.wall())
        except RosterError:
            return False
        return True

    def is_available(self, member: Member) -> bool:
        """Return True if this exact guard file is connected and usable."""
        guard = self.guard_of(member.id)
        return guard is not None and guard.member == member and guard.report.phase not in UNUSABLE

    def check(self, approved: ApprovedPlan, roster: Roster, now: float | None) -> None:
        """Raise `RosterError` unless the plan is validly approved as of `now`, or at any age if `now` is None.

        The approval of a watermark reset is void if the local guard has accepted a vote since.
        """
        record = self._guards.local.record
        watermarks = {} if record is None else {self._info.me: record.hrs}
        check_approved(approved, roster, now, watermarks, in_shares=self._sharing is not None)


def _machines_of(members: Iterable[Member]) -> set[Machine]:
    return {Machine(member.id, member.identity) for member in members}


def _are_members(machines: tuple[Machine, ...], roster: Roster) -> bool:
    return set(machines) == _machines_of(roster.members)


def _start_dealing(sharing: Sharing, approval: Approval) -> Problem:
    """Deal shares if this host's operator has entered the new members, and return what the change is waiting for."""
    identities = {machine.id: machine.identity for machine in approval.machines}
    if not sharing.peer_list.matches(identities, approval.needed):
        return DealingShares()
    return sharing.deal_to_list() or DealingShares()


def read_if_valid[Kind: Body](signed: SignedStatement, kind: type[Kind], roster: Roster) -> Kind | None:
    """Return the statement, or None if it is invalid, of another kind or about another roster."""
    try:
        return read(signed, kind, roster.id.hash)
    except RosterError:
        return None
