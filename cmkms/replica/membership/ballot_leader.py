"""The proposer for membership changes, which leads Paxos-style ballots to elect the next roster.

It queries the members and counts their responses. Each guard validates every request against
`core/membership/rules.py`, so this module is responsible only for liveness, not for safety.

A ballot has the four steps that docs/design/SAFETY_REVIEW.md describes: close, agree, vote and install. The leader
collects responses in the first three (`BallotLeader._run_ballot`), and each guard takes the last one by itself.

The ballot number determines the leader, and each member advances to the next ballot on a growing monotonic timeout.
`docs/design/adr/0014-members-choose-the-next-roster.md` explains why the members converge.
"""

from collections.abc import Callable, Collection, Generator, Iterable, Sequence
from dataclasses import dataclass, field
from math import inf
from statistics import median_low
from typing import Final, NamedTuple, cast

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
_QUEUED_SECONDS: Final = 30.0
"""How long other keys' ballots excuse a leader from starting this one. The limit keeps it from stalling that way."""
_EXTENSION_SECONDS: Final = 1.0
"""How long a leader's requests keep restarting the timer, which gives it time to outbid the members' promises."""
_TIMER_SLACK_SECONDS: Final = 0.001
"""A timer may fire slightly early, so a deadline that it must find expired is set earlier by this much."""
_STRAGGLER_SECONDS: Final = 0.02
"""How long the leader waits for stragglers once a quorum has closed.

The more statements it collects, the more precisely it can determine the last signed height.
"""


type _Steps[Result] = Generator[None, tuple[str, Ready | SignedStatement] | None, Result]
"""A part of a ballot. It is resumed with each member's ID and response, and with None when time has passed."""


class _Ballot(NamedTuple):
    """A ballot that this replica is leading."""

    number: int
    steps: _Steps[MembershipProof]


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
        if self._is_queued(now):
            # A full timeout would add up over keys whose members each wait for another to lead.
            self._times_out_at = max(self._times_out_at, self._limit.advancing_until)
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

    def _is_queued(self, now: float) -> bool:
        """Return True if the ballot has not begun, so that the leader may still be working through other keys.

        If it timed out meanwhile, two members would soon lead it at once, and hold its votes while they compete.
        """
        has_begun = self._own_ballot is not None or self._guards.local.closed is not None
        return not has_begun and now < self._started_at + _QUEUED_SECONDS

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
        if ballot is not None and not self._is_outbid(ballot, leaders):
            next(ballot.steps, None)  # It may be waiting for stragglers.
            return
        self._own_ballot = None
        if self._current_leader(leaders) == self._info.me:
            try:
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
        """Choose a ballot number and start that ballot. Raises `RosterError` if too few members are available."""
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
        steps = self._run_ballot(self._current_ballot_number, approved, participants)
        self._own_ballot = _Ballot(self._current_ballot_number, steps)
        next(steps)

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
                return _resume(ballot, member, answer)
            case BallotResponse(signed=signed) if ballot is not None and identities.get(member) == signed.identity:
                return _resume(ballot, member, signed)
        return None

    # ------------------------------------------------------------------------------------------------------- one ballot

    def _run_ballot(self, number: int, approved: ApprovedPlan | None, members: list[str]) -> _Steps[MembershipProof]:
        """Lead a ballot, either for an approved plan or to keep the current members, and return the result's proof."""
        roster = self._roster

        # Closing too few guards would only interrupt signing, so first ask which members are ready.
        self._send_to_each(members, Prepare(roster.id.hash, number, approved))
        ready = yield from self._await_ready(approved)

        # Step 1: the members close their guards, and promise to ignore lower ballots.
        request = AskToClose(roster.id.hash, number, approved)
        self._send_to_each(sorted(ready), request)
        closed, proposal = yield from self._await_promises(request, ready)

        # Step 2: they agree to the roster that follows from their promises.
        choice = proposal.choice
        self._send_to_each(closed, proposal)
        agreements = yield from self._await_quorum(Agreement, choice)

        # Step 3: they vote for it. A quorum of votes proves that it was chosen.
        self._send_to_each(closed, AskToVote(choice, agreements))
        votes = yield from self._await_quorum(MembershipVote, choice)
        approvals = () if approved is None else approved.approvals
        return MembershipProof(roster, choice.roster, number, votes, approvals)

    def _send_to_each(self, members: Iterable[str], message: Message) -> None:
        for member in members:
            self._send(member, message)

    def _await_ready(self, approved: ApprovedPlan | None) -> _Steps[set[str]]:
        ready: set[str] = set()
        while True:
            match (yield):
                case member, Ready():
                    ready.add(member)
                    if self._approvals.are_enough_ready(self._roster, ready, approved):
                        return ready

    def _await_promises(self, request: AskToClose, ready: set[str]) -> _Steps[tuple[list[str], AskToAgree]]:
        """Wait until a roster follows from the promises, and return the members that have closed and the proposal."""
        promises: dict[str, SignedStatement] = {}
        propose_at = inf
        while True:
            match (yield):
                case member, Ready():  # The others have already been asked, so let this straggler close too.
                    ready.add(member)
                    self._send(member, request)
                case member, SignedStatement() as signed:
                    promise = read_if_valid(signed, Promise, self._roster)
                    if promise is not None and promise.ballot == request.ballot:
                        promises[member] = signed
                        propose_at = self._schedule_proposal(promises.keys(), ready, propose_at)
                    elif promise is not None:
                        self._ask_to_raise_promise(member, promise.ballot, request)
                case None if self._environment.clock() >= propose_at:
                    try:
                        return list(promises), self._proposal(request, promises)
                    except RosterError as error:
                        self.waiting_for = problem_of(error)  # A further promise may resolve this.

    def _await_quorum[Backing: (Agreement, MembershipVote)](
        self, kind: type[Backing], choice: Choice
    ) -> _Steps[tuple[SignedStatement, ...]]:
        received: dict[str, SignedStatement] = {}
        while True:
            match (yield):
                case member, SignedStatement() as signed:
                    received[member] = signed
                    evidence = tuple(received.values())
                    if is_quorum_for(evidence, kind, self._roster, choice):
                        return evidence

    def _ask_to_raise_promise(self, member: str, promised: int, request: AskToClose) -> None:
        """Repeat the request if a member has raised its promise by as much as it may at once, but not far enough."""
        previous = self._promised_ballots.get(member, LEGACY_BALLOT)
        if previous + MAX_BALLOT_INCREMENT <= promised < request.ballot:
            self._promised_ballots[member] = promised
            self._send(member, request)

    def _schedule_proposal(self, closed: Collection[str], ready: set[str], scheduled_at: float) -> float:
        """Return when to stop waiting for promises: now if every member has closed, or shortly after a quorum has."""
        now = self._environment.clock()
        if ready.union(self._connected_members).issubset(closed):
            return now
        if len(closed) >= self._roster.needed and scheduled_at == inf:
            self._environment.timer(_STRAGGLER_SECONDS, self._schedule_step)
            return now + _STRAGGLER_SECONDS - _TIMER_SLACK_SECONDS
        return scheduled_at

    def _proposal(self, request: AskToClose, promises: dict[str, SignedStatement]) -> AskToAgree:
        """Derive the next roster from a quorum of statements. Raises `RosterError` if there is none."""
        roster = self._roster
        highest_signed, last_signature = self._last_signature()

        # Choose the statements to rely on. A guard that replaces a lost one has no record of what that one accepted, so
        # its statement is used only if the quorum needs it.
        reports = statements(promises.values(), roster, request.ballot)
        from_original_guards = [report for report in reports if not report.is_replacement]
        if len(from_original_guards) >= roster.needed:
            reports = from_original_guards
        evidence = tuple(promises[report.member_id] for report in reports)

        # If the approved plan cannot start, keep the current members, so that the closed guards can reopen.
        approved = request.approved
        if approved is not None and self._approvals.can_start(approved, roster):
            plan = approved.plan
        else:
            plan = roster.unchanged_plan

        successor = derive_successor(roster, request.ballot, reports, plan, highest_signed)
        return AskToAgree(Choice(request.ballot, successor), evidence, approved, last_signature)

    def _last_signature(self) -> tuple[HRS, tuple[bytes, bytes] | None]:
        """Return the last HRS signed under this roster with its sign-bytes and signature, or `(NEVER, None)`."""
        issued = self._signatures.last
        if issued is None or issued.roster_number < self._roster.number:
            return NEVER, None
        if not issued.sign_bytes or not issued.signature:
            return NEVER, None
        return issued.hrs, (issued.sign_bytes, issued.signature)


def _resume(ballot: _Ballot, member: str, response: Ready | SignedStatement) -> MembershipProof | None:
    """Pass a member's response to a ballot, and return the proof if that completes it."""
    try:
        return ballot.steps.send((member, response))
    except StopIteration as finished:
        return cast("MembershipProof | None", finished.value)


def next_ballot(members: Sequence[str], leader: str, lowest: int) -> int:
    """Return the first ballot from `lowest` on that belongs to `leader`.

    The members own the ballots in rotation. With three members, the first owns `FIRST_BALLOT` and every third ballot
    after it.
    """
    leaders_first_ballot = FIRST_BALLOT + members.index(leader)
    ballots_to_skip = (leaders_first_ballot - lowest) % len(members)
    return lowest + ballots_to_skip
