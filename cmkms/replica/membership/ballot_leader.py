"""The proposer for membership changes, which leads Paxos-style ballots to elect the next roster.

It queries the members and counts their responses. Each guard validates every request against
`core/membership/rules.py`, so this module is responsible only for liveness, not for safety.

The ballot number determines the leader, and each member advances to the next ballot on a growing monotonic timeout.
`docs/adr/0014-members-choose-the-next-roster.md` explains why the members converge.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from math import inf
from statistics import median_low
from typing import Final

from cmkms.common.binary import quoted
from cmkms.config.syntax import MIN_TTL_SECONDS
from cmkms.core.guard.roster import Roster
from cmkms.core.membership.rules import (
    FIRST_BALLOT,
    LEGACY_BALLOT,
    MAX_BALLOT_INCREMENT,
    Choice,
    RosterError,
    derive_successor,
)
from cmkms.core.membership.signed_statements import (
    Agreement,
    ApprovedPlan,
    MembershipProof,
    MembershipVote,
    Promise,
    SignedStatement,
    is_quorum_for,
    statements,
)
from cmkms.core.votes.hrs import HRS, NEVER
from cmkms.problems import Problem, problem_of
from cmkms.problems.membership import ClocksDiffer, MemberRejects
from cmkms.replica.membership.ballot_limit import BallotLimit
from cmkms.replica.membership.guard_set import GuardSet
from cmkms.replica.membership.messages import (
    AskToAgree,
    AskToClose,
    AskToVote,
    BallotRejected,
    BallotResponse,
    Message,
    Prepare,
    Ready,
)
from cmkms.replica.membership.operator_approvals import UNUSABLE, Approvals, readable
from cmkms.replica.ports import Environment, ReplicaInfo
from cmkms.signing.last_signature import Signatures

_GROWTH_SECONDS: Final = 30.0
"""How long the timeouts keep growing. The limit bounds the delay that an unresponsive leader can cause."""
_EXTENSION_SECONDS: Final = 1.0
"""How long a leader's requests keep restarting the timer, which gives it time to outbid the members' promises."""
_TIMER_SLACK_SECONDS: Final = 0.001
"""A timer may fire slightly early, so a deadline that it must find expired is set earlier by this much."""
_STRAGGLER_SECONDS: Final = 0.02
"""How long the leader waits for stragglers once a quorum has closed.

The more statements it collects, the more precisely it can determine the last signed height.
"""


@dataclass(slots=True)
class _Preparing:
    """Phase 1: members report whether they are ready, and keep signing. Once enough are, `_Closing` follows."""

    ready: set[str] = field(default_factory=set)


@dataclass(slots=True)
class _Closing:
    """Phase 2: the ready members close. `_Agreeing` follows once all have, or a quorum has and the wait expires."""

    request: AskToClose
    ready: set[str]
    promises: dict[str, SignedStatement] = field(default_factory=dict)
    wait_until: float = inf
    """The monotonic time at which the leader stops waiting for stragglers."""


@dataclass(slots=True)
class _Agreeing:
    """Phase 3: the closed members agree to the roster that their statements imply. `_Voting` follows on a quorum."""

    choice: Choice
    asked: Collection[str]
    agreements: dict[str, SignedStatement] = field(default_factory=dict)


@dataclass(slots=True)
class _Voting:
    """Phase 4: the members vote for the roster. A quorum of votes proves it was chosen, and ends the election."""

    choice: Choice
    votes: dict[str, SignedStatement] = field(default_factory=dict)


@dataclass(slots=True)
class _Ballot:
    """A ballot led by this replica, either for an approved plan or to keep the current members."""

    number: int
    approved: ApprovedPlan | None
    phase: _Preparing | _Closing | _Agreeing | _Voting = field(default_factory=_Preparing)


@dataclass(slots=True)
class BallotLeader:
    """Leads this replica's ballots in the election of the next roster, and tracks whose turn it is to lead.

    It exists from when an approved plan can be carried out until a new roster is chosen or the plan is dropped.
    """

    _roster: Roster
    _guards: GuardSet
    _signatures: Signatures
    _info: ReplicaInfo
    _environment: Environment
    _approvals: Approvals
    _limit: BallotLimit
    _send: Callable[[str, Message], None]
    _schedule_step: Callable[[], None]
    """Calls `step` if this election is still running."""
    _started_at: float
    offered_plan: ApprovedPlan | None = None
    """The last plan received from a leader, which this replica may not have derived itself."""
    waiting_for: Problem | None = None
    """The condition that the election is waiting for, other than the members' responses."""
    _own_ballot: _Ballot | None = None
    _current_number: int = field(init=False)
    """The ballot that this replica has reached, by timing out or by following a leader."""
    _times_out_at: float = field(init=False)
    _turn_claimed_at: dict[str, float] = field(default_factory=dict)
    """When each leader claimed the turn, for those that have done so since our own turn last timed out."""
    _promised_ballots: dict[str, int] = field(default_factory=dict)
    """The ballot that each member reports having promised."""

    def __post_init__(self) -> None:
        self._current_number = self._own_promise + 1
        self._restart_timer()

    @property
    def _own_promise(self) -> int:
        """The ballot that the local guard has promised, or `LEGACY_BALLOT` if the guard is not closed."""
        return LEGACY_BALLOT if (closed := self._guards.local.closed) is None else closed.promised

    def _restart_timer(self) -> None:
        """Allow time for one ballot, and more as the election ages. The median ignores an outlying `default_ttl`."""
        now = self._environment.clock()
        stretch = self._guards.others.leadership.election.timing.stretch
        ttl = median_low([self._info.ttl_seconds, *(other.ttl for other in self._guards.others.voters)])
        growth = min(now - self._started_at, _GROWTH_SECONDS) / len(self._roster.members) / 2
        one_ballot = max(ttl, float(MIN_TTL_SECONDS), stretch)
        self._times_out_at = now + one_ballot + stretch + growth

    def _eligible_leaders(self, approved: ApprovedPlan | None) -> list[str]:
        """Return the members that may lead. Those that are leaving do so only if the others are not a quorum."""
        roster = self._roster
        guards = self._guards.all
        others = self._guards.others
        silent = {other.member for other in others if others.is_silent(other)}
        heard = [member for member in self._connected_members if member in guards and member not in silent]
        usable = [member for member in heard if guards[member].claim.phase not in UNUSABLE]
        staying = [member for member in self._approvals.staying_members(roster, approved) if member in usable]
        with_original_guard = [member for member in staying if roster.has(guards[member].member)]
        return staying if len(with_original_guard) >= roster.needed else usable

    def _next_ballot_of(self, member: str, lowest: int) -> int:
        return next_ballot([listed.id for listed in self._roster.members], member, lowest)

    def _current_leader(self, leaders: list[str]) -> str | None:
        """Return the owner of the current ballot, skipping the ballots of members that may not lead."""
        return min(leaders, key=lambda member: self._next_ballot_of(member, self._current_number), default=None)

    def leads(self, member: str, approved: ApprovedPlan | None) -> bool:
        return member == self._current_leader(self._eligible_leaders(approved))

    def _check_timer(self, leaders: list[str], now: float) -> None:
        """Advance to the next ballot if the current one has timed out."""
        if now < self._times_out_at:
            return
        leader = self._current_leader(leaders)
        if leader is None:
            return
        if leader == self._info.me or self._info.me not in leaders:
            # Our own turn is over, or we get none, so each leader may claim the turn again.
            self._turn_claimed_at.clear()
        self._current_number = self._next_ballot_of(leader, self._current_number) + 1
        self._own_ballot = None
        self._restart_timer()

    def follow(self, member: str, ballot: int, approved: ApprovedPlan | None) -> None:
        """Admit a leader's request, or raise `RosterError` if this replica may not advance to its ballot yet.

        Each leader may claim the turn once between two of our own. That brings together members whose timers are far
        apart, yet lets none of them keep the turn. Earlier releases use any ballot number, so it is rounded up.
        """
        leaders = self._eligible_leaders(approved)
        now = self._environment.clock()
        if member not in leaders:
            raise RosterError("it is another member's turn to lead")
        self._check_timer(leaders, now)
        ballot = self._next_ballot_of(member, min(ballot, self._own_promise + MAX_BALLOT_INCREMENT))
        if member not in self._turn_claimed_at or self.leads(member, approved):
            self._current_number = self._next_ballot_of(member, max(ballot, self._current_number))
            claimed_at = self._turn_claimed_at.setdefault(member, now)
            if now < claimed_at + _EXTENSION_SECONDS:
                self._restart_timer()
        elif ballot > self._current_number:
            raise RosterError  # This is routine, so there is no reason for the leader's status to show.

    def step(self, approved: ApprovedPlan | None, available: Collection[str]) -> None:
        """Advance our ballot, or start a new ballot if it is our turn.

        Args:
            approved: The current plan. Defaults to the plan that the local guard closed for, or else to `offered_plan`.
            available: The replicas that take part in elections.
        """
        now = self._environment.clock()
        closed = self._guards.local.closed
        if approved is None:
            approved = self.offered_plan if closed is None else closed.approved
        leaders = self._eligible_leaders(approved)
        self._check_timer(leaders, now)
        ballot = self._own_ballot
        try:
            if ballot is not None and not self._is_outbid(ballot, leaders):
                if isinstance(ballot.phase, _Closing) and now >= ballot.phase.wait_until:
                    self._propose_roster(ballot, ballot.phase.promises)
                return
            self._own_ballot = None
            if self._current_leader(leaders) == self._info.me:
                self._start_ballot(approved, available)
        except RosterError as error:
            self.waiting_for = problem_of(error)

    def _is_outbid(self, ballot: _Ballot, leaders: list[str]) -> bool:
        """Return True if every quorum includes a higher promise. Members that may not lead are not relied on."""
        promised = sorted(self._promised_ballots.get(member, LEGACY_BALLOT) for member in leaders)
        lowest_quorum = promised[: self._roster.needed]
        return any(number > ballot.number for number in lowest_quorum)

    def _start_ballot(self, approved: ApprovedPlan | None, available: Collection[str]) -> None:
        """Start a ballot by asking which members are ready. Raises `RosterError` if too few are available."""
        roster = self._roster
        reachable = self._connected_members
        asked = [member for member in reachable if member in available]
        if len(asked) < roster.needed:
            silent = ", ".join(member for member in reachable if member not in available)
            hint = f"; {silent} may be running an older release and need an upgrade first" if silent else ""
            raise RosterError(
                f"only {len(asked)} of the {roster.needed} members needed for a membership change are available{hint}"
            )
        self._approvals.check_start_height(roster, roster.renewed if approved is None else approved.plan)
        if self._guards.local.closed is None and not self._limit.acquire(self._guards.key_id):
            return  # A closed guard does not wait for its turn, because it cannot sign in the meantime.
        self._promised_ballots[self._info.me] = self._own_promise
        highest_promise = max(self._promised_ballots.values())
        self._current_number = self._next_ballot_of(self._info.me, max(self._current_number, highest_promise + 1))
        self._own_ballot = _Ballot(self._current_number, approved)
        for member in asked:
            self._send(member, Prepare(roster.id.hash, self._current_number, approved))

    @property
    def _connected_members(self) -> list[str]:
        """The connected members, matched by identity because a different host may be using the same ID."""
        others = {other.member: other.identity for other in self._guards.others} | {self._info.me: self._info.identity}
        return [member.id for member in self._roster.members if others.get(member.id) == member.identity]

    def handle_reply(self, member: str, answer: Ready | BallotResponse | BallotRejected) -> MembershipProof | None:
        """Handle a member's response to our ballot. Return the new roster's proof if this response completes it."""
        ballot = self._own_ballot
        identities = {listed.id: listed.identity for listed in self._roster.members}
        match answer:
            case BallotRejected(ballot=promised, why=reason):
                # A member may lie, so cap how far a single response can raise the ballot.
                self._promised_ballots[member] = min(promised, self._current_number + MAX_BALLOT_INCREMENT)
                if reason and ballot is not None:
                    self.waiting_for = MemberRejects(member, quoted(reason))
            case Ready(agrees=False) if not self._guards.is_closed:
                # If the members closed now, they would deadlock until the approval had expired on both clocks.
                self.waiting_for = ClocksDiffer(member, self._info.me)
            case Ready(ballot=number) if ballot is not None and ballot.number == number and member in identities:
                self._count_ready(ballot, member)
            case BallotResponse(signed=signed) if ballot is not None and identities.get(member) == signed.identity:
                return self._count_response(ballot, member, signed)
        return None

    def _count_ready(self, ballot: _Ballot, member: str) -> None:
        """Ask the members to close once enough are ready. Closing too few guards would only interrupt signing."""
        match ballot.phase:
            case _Preparing(ready):
                ready.add(member)
                if self._approvals.are_enough_ready(self._roster, ready, ballot.approved):
                    request = AskToClose(self._roster.id.hash, ballot.number, ballot.approved)
                    ballot.phase = _Closing(request, ready)
                    for other in sorted(ready):
                        self._send(other, request)
            case _Closing(request, ready):
                ready.add(member)
                self._send(member, request)

    def _count_response(self, ballot: _Ballot, member: str, signed: SignedStatement) -> MembershipProof | None:
        """Count a member's statement toward the ballot's current phase. Return the proof once a quorum has voted."""
        roster = self._roster
        match ballot.phase:
            case _Closing() as closing:
                self._count_promise(ballot, closing, member, signed)
            case _Agreeing(choice, asked, agreements):
                agreements[member] = signed
                evidence = tuple(agreements.values())
                if is_quorum_for(evidence, Agreement, roster, choice):
                    ballot.phase = _Voting(choice)
                    for other in asked:
                        self._send(other, AskToVote(choice, evidence))
            case _Voting(choice, votes):
                votes[member] = signed
                evidence = tuple(votes.values())
                if is_quorum_for(evidence, MembershipVote, roster, choice):
                    approvals = () if ballot.approved is None else ballot.approved.approvals
                    return MembershipProof(roster, choice.roster, choice.ballot, evidence, approvals)
        return None

    def _count_promise(self, ballot: _Ballot, closing: _Closing, member: str, signed: SignedStatement) -> None:
        """Count the promise that a member signs when it closes its guard, and decide how long to wait for the rest."""
        previous_ballot = self._promised_ballots.get(member, LEGACY_BALLOT)
        match readable(signed, Promise, self._roster):
            case Promise(ballot=ballot.number):
                closing.promises[member] = signed
                now = self._environment.clock()
                expected = closing.ready.union(self._connected_members)
                have_all_promised = expected <= closing.promises.keys()
                has_quorum = len(closing.promises) >= self._roster.needed
                has_deadline = closing.wait_until != inf
                if have_all_promised:
                    closing.wait_until = now
                elif has_quorum and not has_deadline:
                    closing.wait_until = now + _STRAGGLER_SECONDS - _TIMER_SLACK_SECONDS
                    self._environment.timer(_STRAGGLER_SECONDS, self._schedule_step)
            case Promise(ballot=raised_to) if previous_ballot + MAX_BALLOT_INCREMENT <= raised_to < ballot.number:
                # A member raises its promise by at most `MAX_BALLOT_INCREMENT` per request. This one has taken a full
                # step and is still below our ballot, so we ask again.
                self._promised_ballots[member] = raised_to
                self._send(member, closing.request)

    def _propose_roster(self, ballot: _Ballot, promises: dict[str, SignedStatement]) -> None:
        """Propose the roster that follows from a quorum of statements. Raises `RosterError` if there is none."""
        roster = self._roster
        signed, proof = self._last_signature()
        reported = statements(promises.values(), roster, ballot.number)
        # A replacement has no record of what the lost guard did, so it is used only if the quorum needs it.
        from_original_guards = [statement for statement in reported if not statement.is_replacement]
        if len(from_original_guards) >= roster.needed:
            reported = from_original_guards
        evidence = tuple(promises[statement.member_id] for statement in reported)
        approved = ballot.approved
        plan = roster.renewed  # By default, keep the current members, so that the closed guards can reopen.
        if approved is not None and self._approvals.can_start(approved, roster):
            plan = approved.plan
        choice = Choice(ballot.number, derive_successor(roster, ballot.number, reported, plan, signed))
        ballot.phase = _Agreeing(choice, promises.keys())
        for member in promises:
            self._send(member, AskToAgree(choice, evidence, approved, proof))

    def _last_signature(self) -> tuple[HRS, tuple[bytes, bytes] | None]:
        """Return the last HRS signed under this roster with its sign-bytes and signature, or `(NEVER, None)`."""
        issued = self._signatures.last
        if issued is None or issued.roster_number < self._roster.number:
            return NEVER, None
        if not issued.sign_bytes or not issued.signature:
            return NEVER, None
        return issued.hrs, (issued.sign_bytes, issued.signature)


def next_ballot(members: Sequence[str], leader: str, lowest: int) -> int:
    """Return the first ballot from `lowest` on that belongs to `leader`. The members own the ballots in rotation."""
    return lowest + (FIRST_BALLOT + members.index(leader) - lowest) % len(members)
