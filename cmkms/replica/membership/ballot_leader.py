"""The proposer for membership changes, which leads Paxos-style ballots to elect the next roster.

It queries the members and counts their responses. Each guard validates every request against
`core/membership/rules.py`, so this module is responsible only for liveness, not for safety.

A ballot has the four steps that docs/design/SAFETY_REVIEW.md describes: close, agree, vote and install. The leader
collects responses in the first three, and each guard takes the last one by itself. Before step 1, the leader also
checks that enough members are ready, so that a ballot that cannot succeed does not pause signing.

The ballot number determines the leader, and each member advances to the next ballot on a growing monotonic timeout.
`docs/design/adr/0014-members-choose-the-next-roster.md` explains why the members converge.
"""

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
from cmkms.replica.membership.operator_approvals import UNUSABLE, Approvals, read_if_valid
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
    """Before step 1: members report whether they are ready, and keep signing. Once enough are, `_Closing` follows."""

    ready: set[str] = field(default_factory=set)


@dataclass(slots=True)
class _Closing:
    """Step 1: the ready members close. `_Agreeing` follows once all have, or a quorum has and the wait expires."""

    request: AskToClose
    ready: set[str]
    promises: dict[str, SignedStatement] = field(default_factory=dict)
    wait_until: float = inf
    """The monotonic time at which the leader stops waiting for stragglers."""


@dataclass(slots=True)
class _Agreeing:
    """Step 2: the closed members agree to the roster that their statements imply. `_Voting` follows on a quorum."""

    choice: Choice
    closed_members: Collection[str]
    agreements: dict[str, SignedStatement] = field(default_factory=dict)


@dataclass(slots=True)
class _Voting:
    """Step 3: the members vote for the roster. A quorum of votes proves it was chosen, and ends the election."""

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
    _current_ballot_number: int = field(init=False)
    """The ballot that this replica has reached, by timing out or by following a leader."""
    _times_out_at: float = field(init=False)
    _turn_claimed_at: dict[str, float] = field(default_factory=dict)
    """When each leader claimed the turn, for those that have done so since our own turn last timed out."""
    _promised_ballots: dict[str, int] = field(default_factory=dict)
    """The ballot that each member reports having promised."""

    def __post_init__(self) -> None:
        self._current_ballot_number = self._own_promised_ballot + 1
        self._restart_timer()

    @property
    def _own_promised_ballot(self) -> int:
        """The ballot that the local guard has promised, or `LEGACY_BALLOT` if the guard is not closed."""
        closed = self._guards.local.closed
        return LEGACY_BALLOT if closed is None else closed.promised

    def _restart_timer(self) -> None:
        """Give the current ballot a new deadline. Each ballot gets more time the longer the election has lasted."""
        now = self._environment.clock()
        # The election stretches its lease to fit slow links and disks, and a ballot has to allow for those too.
        stretch = self._guards.others.leadership.election.timing.stretch
        # Take the median lease, so that one replica with an unusual `default_ttl` does not set the pace.
        ttls = [self._info.ttl_seconds, *(other.ttl for other in self._guards.others.voters)]
        ballot_seconds = max(median_low(ttls), float(MIN_TTL_SECONDS), stretch)
        election_age = min(now - self._started_at, _GROWTH_SECONDS)
        backoff_seconds = election_age / len(self._roster.members) / 2
        self._times_out_at = now + ballot_seconds + stretch + backoff_seconds

    def _eligible_leaders(self, approved: ApprovedPlan | None) -> list[str]:
        """Return the members that may lead a ballot. Each must be responsive and have a usable guard.

        Normally only the members that stay may lead. If those are not a quorum, the members that are leaving may too.
        """
        roster = self._roster
        guards = self._guards.all
        others = self._guards.others
        silent = {other.member for other in others if others.is_silent(other)}
        responsive = [member for member in self._connected_members if member in guards and member not in silent]
        usable = [member for member in responsive if guards[member].report.phase not in UNUSABLE]
        staying = [member for member in self._approvals.staying_members(roster, approved) if member in usable]
        # A guard file that replaces a lost one is not in the roster, and does not count toward the quorum.
        staying_with_original_guard = [member for member in staying if roster.has(guards[member].member)]
        return staying if len(staying_with_original_guard) >= roster.needed else usable

    def _next_ballot_of(self, member: str, lowest: int) -> int:
        return next_ballot([listed.id for listed in self._roster.members], member, lowest)

    def _current_leader(self, leaders: list[str]) -> str | None:
        """Return the owner of the current ballot, skipping the ballots of members that may not lead."""
        return min(leaders, key=lambda member: self._next_ballot_of(member, self._current_ballot_number), default=None)

    def leads(self, member: str, approved: ApprovedPlan | None) -> bool:
        return member == self._current_leader(self._eligible_leaders(approved))

    def _check_timer(self, leaders: list[str], now: float) -> None:
        """Advance to the next ballot if the current one has timed out."""
        if now < self._times_out_at:
            return
        leader = self._current_leader(leaders)
        if leader is None:
            return
        me = self._info.me
        if leader == me or me not in leaders:
            # Each leader may claim the turn once between two of our own turns. Ours has just ended, or we get none, so
            # all of them may claim it again.
            self._turn_claimed_at.clear()
        timed_out_ballot = self._next_ballot_of(leader, self._current_ballot_number)
        self._current_ballot_number = timed_out_ballot + 1
        self._own_ballot = None
        self._restart_timer()

    def follow(self, member: str, ballot: int, approved: ApprovedPlan | None) -> None:
        """Handle a request from `member`, the leader of `ballot`, by advancing to that ballot if the rules allow it.

        The members' timers can be far apart, so a leader may ask before we consider it that leader's turn. We let each
        leader claim the turn in this way once between two of our own turns. That brings the members to the same ballot,
        yet lets none of them keep the turn.

        Raises:
            RosterError: If `member` may not lead, or if we may not advance to its ballot yet.
        """
        leaders = self._eligible_leaders(approved)
        now = self._environment.clock()
        if member not in leaders:
            raise RosterError("it is another member's turn to lead")
        self._check_timer(leaders, now)
        capped_ballot = min(ballot, self._own_promised_ballot + MAX_BALLOT_INCREMENT)
        # A faulty leader may name any ballot number, so round it up to one that belongs to this leader.
        requested_ballot = self._next_ballot_of(member, capped_ballot)
        may_claim_turn = member not in self._turn_claimed_at
        if may_claim_turn or self.leads(member, approved):
            lowest_usable = max(requested_ballot, self._current_ballot_number)  # Never go back to an earlier ballot.
            self._current_ballot_number = self._next_ballot_of(member, lowest_usable)
            claimed_at = self._turn_claimed_at.setdefault(member, now)
            if now < claimed_at + _EXTENSION_SECONDS:
                self._restart_timer()
        elif requested_ballot > self._current_ballot_number:
            raise RosterError  # This is routine, so the error has no message for the leader's status to show.

    def step(self, approved: ApprovedPlan | None, available: Collection[str]) -> None:
        """Advance our ballot, or start a new ballot if it is our turn.

        Args:
            approved: The current plan. If None, a closed guard's own plan applies, and otherwise `offered_plan`.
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
                # Our ballot is still running. Responses drive it, except when it waits for stragglers to close.
                if isinstance(ballot.phase, _Closing) and now >= ballot.phase.wait_until:
                    self._propose_roster(ballot, ballot.phase.promises)
                return
            self._own_ballot = None
            if self._current_leader(leaders) == self._info.me:
                self._start_ballot(approved, available)
        except RosterError as error:
            self.waiting_for = problem_of(error)

    def _is_outbid(self, ballot: _Ballot, leaders: list[str]) -> bool:
        """Return True if our ballot cannot succeed, because every quorum has a member that promised a higher one.

        Only the eligible `leaders` are considered, since the other members cannot be relied on to take part.
        """
        promises = sorted(self._promised_ballots.get(member, LEGACY_BALLOT) for member in leaders)
        # The members with the lowest promises are the quorum that is most likely to accept our ballot.
        lowest_promises = promises[: self._roster.needed]
        return any(promise > ballot.number for promise in lowest_promises)

    def _start_ballot(self, approved: ApprovedPlan | None, available: Collection[str]) -> None:
        """Start a ballot by asking which members are ready. Raises `RosterError` if too few are available."""
        roster = self._roster
        connected = self._connected_members
        participants = [member for member in connected if member in available]
        if len(participants) < roster.needed:
            raise RosterError(
                f"only {len(participants)} of the {roster.needed} members needed for a membership change are available"
            )
        self._approvals.check_start_height(roster, roster.unchanged_plan if approved is None else approved.plan)

        # Only a few keys run ballots at once. A closed guard skips that queue, because it cannot sign while it waits.
        is_guard_open = self._guards.local.closed is None
        if is_guard_open and not self._limit.acquire(self._guards.key_id):
            return

        # Choose the first of our ballots that is above every promise that we know of.
        self._promised_ballots[self._info.me] = self._own_promised_ballot
        highest_promise = max(self._promised_ballots.values())
        lowest_usable = max(self._current_ballot_number, highest_promise + 1)
        self._current_ballot_number = self._next_ballot_of(self._info.me, lowest_usable)
        self._own_ballot = _Ballot(self._current_ballot_number, approved)
        for member in participants:
            self._send(member, Prepare(roster.id.hash, self._current_ballot_number, approved))

    @property
    def _connected_members(self) -> list[str]:
        """The connected members, matched by identity because a different host may be using the same ID."""
        identities = {other.member: other.identity for other in self._guards.others}
        identities[self._info.me] = self._info.identity
        return [member.id for member in self._roster.members if identities.get(member.id) == member.identity]

    def handle_reply(self, member: str, answer: Ready | BallotResponse | BallotRejected) -> MembershipProof | None:
        """Handle a member's response to our ballot. Return the new roster's proof if this response completes it."""
        ballot = self._own_ballot
        identities = {listed.id: listed.identity for listed in self._roster.members}
        match answer:
            case BallotRejected(ballot=promised, why=reason):
                # A member may lie, so cap how far a single response can raise the ballot.
                self._promised_ballots[member] = min(promised, self._current_ballot_number + MAX_BALLOT_INCREMENT)
                if reason and ballot is not None:
                    self.waiting_for = MemberRejects(member, quoted(reason))
            case Ready(is_approval_recent=False) if not self._guards.is_closed:
                # The approval is recent by our clock but not by the member's. If the guards closed now, they would
                # deadlock until it had expired on both clocks. Once they have closed, only a ballot can reopen them,
                # so such a member then counts as ready.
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
            case _Closing(request, ready):  # The others have already been asked, so let this straggler close too.
                ready.add(member)
                self._send(member, request)

    def _count_response(self, ballot: _Ballot, member: str, signed: SignedStatement) -> MembershipProof | None:
        """Count a member's statement toward the ballot's current phase. Return the proof once a quorum has voted."""
        roster = self._roster
        match ballot.phase:
            case _Closing() as closing:
                self._count_promise(ballot, closing, member, signed)
            case _Agreeing(choice, closed_members, agreements):
                agreements[member] = signed
                evidence = tuple(agreements.values())
                if is_quorum_for(evidence, Agreement, roster, choice):
                    ballot.phase = _Voting(choice)
                    for other in closed_members:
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
        match read_if_valid(signed, Promise, self._roster):
            case Promise(ballot=ballot.number):
                closing.promises[member] = signed
                self._set_closing_deadline(closing)
            case Promise(ballot=raised_to) if previous_ballot + MAX_BALLOT_INCREMENT <= raised_to < ballot.number:
                # A member raises its promise by at most `MAX_BALLOT_INCREMENT` per request. This one has taken a full
                # step and is still below our ballot, so we ask again.
                self._promised_ballots[member] = raised_to
                self._send(member, closing.request)

    def _set_closing_deadline(self, closing: _Closing) -> None:
        """End the wait for promises now if every member has promised, or shortly if a quorum has."""
        now = self._environment.clock()
        expected_members = closing.ready.union(self._connected_members)
        have_all_promised = expected_members <= closing.promises.keys()
        has_quorum = len(closing.promises) >= self._roster.needed
        has_deadline = closing.wait_until != inf
        if have_all_promised:
            closing.wait_until = now
        elif has_quorum and not has_deadline:
            closing.wait_until = now + _STRAGGLER_SECONDS - _TIMER_SLACK_SECONDS
            self._environment.timer(_STRAGGLER_SECONDS, self._schedule_step)

    def _propose_roster(self, ballot: _Ballot, promises: dict[str, SignedStatement]) -> None:
        """Propose the roster that follows from a quorum of statements. Raises `RosterError` if there is none."""
        roster = self._roster
        highest_signed, last_signature = self._last_signature()

        # Choose the statements to rely on. A guard that replaces a lost one has no record of what that one accepted, so
        # its statement is used only if the quorum needs it.
        reports = statements(promises.values(), roster, ballot.number)
        from_original_guards = [report for report in reports if not report.is_replacement]
        if len(from_original_guards) >= roster.needed:
            reports = from_original_guards
        evidence = tuple(promises[report.member_id] for report in reports)

        # If the approved plan cannot start, keep the current members, so that the closed guards can reopen.
        approved = ballot.approved
        plan = roster.unchanged_plan
        if approved is not None and self._approvals.can_start(approved, roster):
            plan = approved.plan

        choice = Choice(ballot.number, derive_successor(roster, ballot.number, reports, plan, highest_signed))
        ballot.phase = _Agreeing(choice, closed_members=promises.keys())
        for member in promises:
            self._send(member, AskToAgree(choice, evidence, approved, last_signature))

    def _last_signature(self) -> tuple[HRS, tuple[bytes, bytes] | None]:
        """Return the last HRS signed under this roster with its sign-bytes and signature, or `(NEVER, None)`."""
        issued = self._signatures.last
        if issued is None or issued.roster_number < self._roster.number:
            return NEVER, None
        if not issued.sign_bytes or not issued.signature:
            return NEVER, None
        return issued.hrs, (issued.sign_bytes, issued.signature)


def next_ballot(members: Sequence[str], leader: str, lowest: int) -> int:
    """Return the first ballot from `lowest` on that belongs to `leader`.

    The members own the ballots in rotation. With three members, the first owns `FIRST_BALLOT` and every third ballot
    after it.
    """
    leaders_first_ballot = FIRST_BALLOT + members.index(leader)
    ballots_to_skip = (leaders_first_ballot - lowest) % len(members)
    return lowest + ballots_to_skip
