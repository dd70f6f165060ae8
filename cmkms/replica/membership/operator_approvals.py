"""Track operator approvals of a membership change, and decide when the change can start.

The replicas exchange approvals and announcements of new guard files. `core/membership/signed_statements.py` defines
which of them count.
"""

from __future__ import annotations

from collections import Counter
from typing import Final, TypeVar

from cmkms.core.guard.roster import Plan, Roster, Watermark
from cmkms.core.guard.roster_id import Member, majority
from cmkms.core.guard.status import GuardPhase, ObservedGuard
from cmkms.core.membership.rules import RosterError, max_false_statements, starting_watermark
from cmkms.core.membership.signed_statements import (
    APPROVED_SECONDS,
    Agreement,
    Approval,
    ApprovedPlan,
    JoinStatement,
    Machine,
    MembershipVote,
    Promise,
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

_Kind = TypeVar("_Kind", Approval, JoinStatement, Promise, Agreement, MembershipVote)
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

    @property
    def own(self) -> SignedStatement | None:
        """The local operator's approval. It is never stored, so it was given after this process started."""
        return self._approvals.get(self._info.identity)

    @property
    def news(self) -> News:
        """This replica's own statements, to send to its peers. Other replicas' statements are never forwarded."""
        approval = self.own
        joins = self._joins.get(self._info.identity)
        return News(self._guards.roster, (approval,) if approval else (), (joins,) if joins else ())

    @property
    def leading_approval(self) -> Approval | None:
        """The change that has the most unexpired approvals, preferring the newest on a tie. None if there are none."""
        roster = self._guards.roster
        if roster is None or not self._approvals:
            return None
        approvals = list(self._recent_approvals(roster).values())
        counts = Counter(approval.change for approval in approvals)
        # The `repr` breaks any remaining tie in the same way on every replica.
        return max(approvals, key=lambda approval: (counts[approval.change], approval.at, repr(approval)), default=None)

    def approved_by(self, wanted: Approval) -> list[str]:
        roster = self._guards.roster
        approvals = {} if roster is None else self._recent_approvals(roster)
        return [member for member, approval in approvals.items() if approval.change == wanted.change]

    def operator_keeps(self, member: str, roster: Roster) -> bool:
        """Return True if the local operator has approved a change whose new members include `member`."""
        own = self._recent_approvals(roster).get(self._info.me)
        return own is not None and any(machine.id == member for machine in own.machines)

    def quorum_size_for(self, machines: tuple[Machine, ...]) -> int:
        """Return the quorum size for these members: a majority or, with key shares, the chosen threshold."""
        roster = self._guards.roster
        sharing = self._sharing
        count = len(machines)
        if sharing is None:
            return majority(count)
        if roster is None or count != len(roster.members):
            return usual_threshold(count)
        if roster.epoch or _are_members(machines, roster):
            return roster.needed
        return sharing.peer_list.threshold_for(count)

    def needed_approvals(self, roster: Roster, machines: tuple[Machine, ...], needed: int, *, lowers: bool) -> int:
        return approvals_needed(roster, machines, needed, lowers=lowers, in_shares=self._sharing is not None)

    def approvals_required_at(self, roster: Roster, machines: tuple[Machine, ...], needed: int, *, lowers: bool) -> int:
        """Return the number of members on which the operator must run the command.

        With key shares this can exceed `needed_approvals`, because each host deals only to identities entered on it.
        """
        approvals = self.needed_approvals(roster, machines, needed, lowers=lowers)
        if approvals == 1 or self._sharing is None:
            return approvals
        staying = {Machine(member.id, member.identity) for member in roster.members}.intersection(machines)
        return max(approvals, len(staying))

    def staying_members(self, roster: Roster, approved: ApprovedPlan | None) -> list[str]:
        """Return the members that the change keeps. No peer's approval or plan overrides the local operator's."""
        wanted = self._recent_approvals(roster).get(self._info.me) or self.leading_approval
        if wanted:
            kept = set(wanted.machines)
        else:
            members = approved.plan.members if approved else roster.members
            kept = {Machine(member.id, member.identity) for member in members}
        return [member.id for member in roster.members if Machine(member.id, member.identity) in kept]

    def _recent_approvals(self, roster: Roster) -> dict[str, Approval]:
        approvals = read_all(self._approvals.values(), Approval, roster)
        return {member: approval for member, approval in approvals.items() if self._is_recent(approval)}

    # ------------------------------------------------------------------------------------------------------- statements

    def approve(self, roster: Roster, machines: tuple[Machine, ...], needed: int, lowers_to: HRS | None) -> None:
        guard = self._guards.local
        watermark = None if guard.record is None or lowers_to is None else guard.record.hrs
        before = self._recent_approvals(roster).get(self._info.me)
        # The newest approval wins, so this one must be later than our last, even within the same second.
        earliest = 0 if before is None else before.at + 1
        at = max(int(self._environment.wall()), earliest)
        approval = Approval(roster.id.hash, machines, needed, at, lowers_to, watermark)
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
        wanted = None
        self._approvals.pop(sender, None)
        self._joins.pop(sender, None)
        for signed in (*news.approvals, *news.joins):
            if signed.identity != sender:
                continue
            approval = readable(signed, Approval, roster)
            if approval is not None and self._is_recent(approval):
                if wanted is None or approval.at > wanted.at:
                    self._approvals[sender] = signed
                    wanted = approval
            elif readable(signed, JoinStatement, roster) is not None:
                self._joins[sender] = signed
        return wanted

    def _is_recent(self, approval: Approval) -> bool:
        return abs(self._environment.wall() - approval.at) <= APPROVED_SECONDS

    def sign_join(self, roster: Roster, wanted: Approval) -> bool:
        """Sign a join statement if the local guard or its key share is new. Return True if `news` changed."""
        own = self._guards.own
        guard = self._guards.local
        if Machine(own.member_id, own.identity) not in wanted.machines:
            return False
        if guard.refused or guard.disabled or guard.record is None:
            return False
        if guard.phase is GuardPhase.BOUND and guard.closed is None:
            return False  # The peers may still complete its activation.
        epoch, _ = self._share_epoch(roster, wanted)
        if roster.has(own.member) and epoch == roster.epoch:
            return False  # Neither the guard nor its share is new.
        if roster.epoch and not epoch:
            return False  # The new shares have not been dealt yet.
        statement = JoinStatement(roster.id.hash, own.member, epoch)
        last = self._joins.get(self._info.identity)
        if last and readable(last, JoinStatement, roster) == statement:
            return False
        self._joins[self._info.identity] = self._sign(statement)
        return True

    def _share_epoch(self, roster: Roster, wanted: Approval) -> tuple[bytes, bool]:
        """Return the members' share epoch and whether it has been dealt. An unchanged membership keeps its epoch."""
        sharing = self._sharing
        if sharing is None or (_are_members(wanted.machines, roster) and wanted.needed == roster.needed):
            return roster.epoch, True
        ids = tuple(machine.id for machine in wanted.machines)
        epoch = sharing.dealt_to(ids, wanted.needed)
        return epoch, bool(epoch)

    # --------------------------------------------------------------------------------------------------------- planning

    def plan(self, roster: Roster) -> ApprovedPlan | Problem | None:
        """Return the approved plan if it is ready to run, otherwise the condition (if any) that it is waiting for.

        If the plan needs new key shares, this also starts dealing them.
        """
        wanted = self.leading_approval
        if wanted is None:
            return None
        approvers = self.approved_by(wanted)
        lowers = wanted.lowers_to is not None
        missing = self.needed_approvals(roster, wanted.machines, wanted.needed, lowers=lowers) - len(approvers)
        if missing > 0:
            return ApprovalsMissing(
                missing, tuple(member.id for member in roster.members if member.id not in approvers)
            )
        epoch, is_dealt = self._share_epoch(roster, wanted)
        if not is_dealt and self._sharing is not None:
            return _start_dealing(self._sharing, wanted)
        members = [self._planned_member(roster, machine, epoch) for machine in wanted.machines]
        if problems := [member for member in members if isinstance(member, Problem)]:
            return all_of(problems)
        ordered = sorted((member for member in members if isinstance(member, Member)), key=lambda member: member.id)
        plan = Plan(tuple(ordered), wanted.needed, epoch, wanted.lowers_to)
        if not lowers and plan == roster.renewed:
            return None
        if too_few := self._member_shortage(roster, plan):
            return too_few
        return ApprovedPlan(plan, tuple(self._approvals.values()), tuple(self._joins.values())).counted(roster)

    def _planned_member(self, roster: Roster, machine: Machine, epoch: bytes) -> Member | Problem:
        """Return the `Member` that this replica will become, or the problem that is blocking it."""
        current = roster.member(machine.id)
        if current is not None and current.identity != machine.identity:
            current = None
        if epoch != roster.epoch:
            current = None  # Every member must confirm that it has its new share.
        # A current member keeps its place even if it is offline or its guard is unusable.
        guard = self.guard_of(machine.id)
        if guard is None or guard.identity != machine.identity:
            return current or NewMemberOffline(machine.id)
        if guard.member == current or guard.claim.phase in UNUSABLE:
            return current or NewMemberUnusable(machine.id, guard.claim.reason)
        signed = self._joins.get(machine.identity)
        statement = None if signed is None else readable(signed, JoinStatement, roster)
        if statement is None or (statement.member, statement.epoch) != (guard.member, epoch):
            return NewMemberNotReady(machine.id)
        return statement.member

    def guard_of(self, member: str) -> ObservedGuard | None:
        return self._guards.own if member == self._info.me else self._guards.peers.get(member)

    def _member_shortage(self, roster: Roster, plan: Plan) -> Problem | None:
        """Return a problem if too few members are available to start the change."""
        available = sum(self.is_available(member) for member in plan.members)
        if available < plan.needed:
            return TooFewNewMembers(available, plan.needed)
        present = {member.id for member in roster.members if self.is_available(member)}
        if len(present) < roster.needed:
            return TooFewOldMembers(len(present), roster.needed)
        if roster.is_ballot_quorum(plan, present):
            return None
        return MembersOffline(tuple(member.id for member in roster.members if member.id not in present))

    def are_enough_ready(self, roster: Roster, ready: set[str], approved: ApprovedPlan | None) -> bool:
        """Return True if `ready` can choose the approved plan. A lost guard's replacement may report falsely."""
        guards = [self.guard_of(member) for member in ready]
        originals = sum(guard is not None and roster.has(guard.member) for guard in guards)
        replacements = len(ready) - originals
        tolerated = max_false_statements(len(roster.members), roster.needed, len(ready))
        if originals + min(replacements, tolerated) < roster.needed:
            return False
        if self._guards.is_closed:
            return True  # Signing has stopped anyway.
        return approved is None or roster.is_ballot_quorum(approved.plan, ready)

    def check_start_height(self, roster: Roster, plan: Plan) -> None:
        """Raise `RosterError` if the members' watermarks are too far apart to determine the starting height."""
        if plan.lowers_to is not None or roster.keeps_watermarks(plan):
            return
        if self._guards.is_closed:
            return  # Signing has stopped anyway.
        guards = [self.guard_of(member.id) for member in roster.members if self.is_available(member)]
        watermarks = [Watermark(guard.claim.hrs) for guard in guards if guard is not None]
        issued = self._signatures.last
        signed = NEVER if issued is None or issued.roster_number < roster.number else issued.hrs
        starting_watermark(len(roster.members), roster.min_quorum, watermarks, signed)  # Called only for its error.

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
        return guard is not None and guard.member == member and guard.claim.phase not in UNUSABLE

    def check(self, approved: ApprovedPlan, roster: Roster, now: float | None) -> None:
        """Run `check_approved`, which also refuses to reset a guard that has signed since the approval."""
        record = self._guards.local.record
        watermarks = {} if record is None else {self._info.me: record.hrs}
        check_approved(approved, roster, now, watermarks, in_shares=self._sharing is not None)


def _are_members(machines: tuple[Machine, ...], roster: Roster) -> bool:
    return {*machines} == {Machine(member.id, member.identity) for member in roster.members}


def _start_dealing(sharing: Sharing, wanted: Approval) -> Problem:
    """Deal shares if this host's operator has entered the new members, and return what the change is waiting for."""
    identities = {machine.id: machine.identity for machine in wanted.machines}
    if not sharing.peer_list.matches(identities, wanted.needed):
        return DealingShares()
    return sharing.deal_to_list() or DealingShares()


def readable(signed: SignedStatement, kind: type[_Kind], roster: Roster) -> _Kind | None:
    """Return the statement, or None if it is invalid, of another kind or about another roster."""
    try:
        return read(signed, kind, roster.id.hash)
    except RosterError:
        return None
