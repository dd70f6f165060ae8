"""The proposer for membership changes, which leads Paxos-style ballots to elect the next roster.

It queries the members and counts their responses. Each guard validates every request against
`core/membership/rules.py`, so this module is responsible only for liveness, not for safety.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from math import inf
from statistics import median_low
from typing import Final

from cmkms.common.binary import quoted
from cmkms.config.syntax import MIN_TTL_SECONDS
from cmkms.core.guard.roster import Roster
from cmkms.core.membership.rules import MAX_BALLOT_INCREMENT, OLD_BALLOT, Choice, RosterError, may_follow
from cmkms.core.membership.signed_statements import (
    Agreement,
    ApprovedPlan,
    MembershipProof,
    MembershipVote,
    Promise,
    SignedStatement,
    are_enough,
    statements,
)
from cmkms.core.votes.hrs import NEVER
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

_TURN_LEASES: Final = 2.0
"""Base length of a member's turn as leader, in lease durations. A ballot takes a few round trips and disk writes."""
_LONGEST_TURN: Final = 8
_TURNS_PER_CYCLE: Final = 1 + 2 + 4 + _LONGEST_TURN
"""Base turns per member in one cycle of doubling turn lengths, after which the lengths reset."""
_MAX_WAIT_SECONDS: Final = 30.0
_STRAGGLE_SECONDS: Final = 0.02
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

    question: AskToClose
    ready: set[str]
    closes: dict[str, SignedStatement] = field(default_factory=dict)
    until: float = inf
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
    started_at: float
    step: _Preparing | _Closing | _Agreeing | _Voting = field(default_factory=_Preparing)


@dataclass(slots=True)
class RosterElection:
    """The election of the next roster.

    It starts when an approved plan can be carried out, and lasts until a new roster is chosen or the plan is dropped.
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
    offered: ApprovedPlan | None = None
    """The last plan received from a leader, which this replica may not have derived itself."""
    why: Problem | None = None
    """The condition that the election is waiting for, other than the members' responses."""
    _ballot: _Ballot | None = None
    _last_ballot: int = OLD_BALLOT
    """The number of the last ballot that this replica led."""
    _promised: dict[str, int] = field(default_factory=dict)
    """The ballot that each member reports having promised."""

    def leads(self, member: str, approved: ApprovedPlan | None, after: float = 0.0) -> bool:
        """Return True if it is `member`'s turn to lead a ballot for `approved` in `after` seconds.

        Turns are counted from the time of the approval, so that all replicas agree on them. Turns get longer over time,
        which tolerates a few seconds of clock skew.
        """
        waited = max(0.0, self._environment.wall() - self._approvals.approved_at(self._roster, approved))
        ids = tuple(member.id for member in self._roster.members)
        turn = int((waited + after) / self._turn_seconds)
        return leader(ids, turn % (_TURNS_PER_CYCLE * len(ids))) == member

    @property
    def _turn_seconds(self) -> float:
        """The base length of a turn. Members agree on the median `default_ttl` even while it is being changed."""
        ttls = [self._info.ttl_seconds, *(other.ttl for other in self._guards.others.voters)]
        return _TURN_LEASES * max(median_low(ttls), float(MIN_TTL_SECONDS))

    def _has_time_for_ballot(self, approved: ApprovedPlan | None) -> bool:
        """Return True if our turn lasts long enough for a ballot. An unfinished one would leave guards closed."""
        needed = min(self._guards.others.leadership.election.timing.stretch, _LONGEST_TURN / 2 * self._turn_seconds)
        return all(self.leads(self._info.me, approved, after) for after in (0.0, needed / 2, needed))

    def step(self, approved: ApprovedPlan | None, available: Collection[str]) -> None:
        """Advance our ballot, or start a new ballot if it is our turn.

        Args:
            approved: The current plan. Defaults to the plan that the local guard closed for, or else to `offered`.
            available: The replicas that take part in elections.
        """
        ballot, now, closed = self._ballot, self._environment.clock(), self._guards.local.closed
        try:
            if ballot is not None and self._may_succeed(ballot, now):
                if isinstance(ballot.step, _Closing) and now >= ballot.step.until:
                    self._choose(ballot, ballot.step.closes)
                return
            self._ballot = None
            approved = approved or (self.offered if closed is None else closed.approved)
            if self._has_time_for_ballot(approved) and self._guards.claim.phase not in UNUSABLE:
                self._start_ballot(approved, available, now)
        except RosterError as error:
            self.why = problem_of(error)

    def _may_succeed(self, ballot: _Ballot, now: float) -> bool:
        members, waited = self._roster.members, min(now - self._started_at, _MAX_WAIT_SECONDS)
        timing = self._guards.others.leadership.election.timing
        # A turn lasts about as long as all earlier turns combined, divided by the number of members.
        timeout = max(timing.lease + timing.stretch, waited / len(members) / 2)
        ahead = sum(self._promised.get(member.id, 0) > ballot.number for member in members)
        return ahead <= len(members) - self._roster.needed and now < ballot.started_at + timeout

    def _start_ballot(self, approved: ApprovedPlan | None, available: Collection[str], now: float) -> None:
        """Start a ballot by asking which members are ready. Raises `RosterError` if too few are available."""
        roster, reachable, closed = self._roster, self._reachable, self._guards.local.closed
        asked = [member for member in reachable if member in available]
        if len(asked) < roster.needed:
            silent = ", ".join(member for member in reachable if member not in available)
            old = f"; {silent} may be running an older release and need an upgrade first" if silent else ""
            raise RosterError(
                f"only {len(asked)} of the {roster.needed} members needed for a membership change are available{old}"
            )
        self._approvals.check_start_height(roster, roster.renewed if approved is None else approved.plan)
        if closed is None and not self._limit.acquire(self._guards.key_id):
            return  # A closed guard does not wait for its turn, because it cannot sign in the meantime.
        self._promised[self._info.me] = OLD_BALLOT if closed is None else closed.promised
        # Pick the lowest ballot that a quorum can accept. A single member may be far ahead because it is lying or was
        # lied to.
        promised = sorted(self._promised.get(member, OLD_BALLOT) for member in asked)
        # That quorum may count on a member that never responds, so a retry is also high enough for the local guard.
        own = self._promised[self._info.me] if self._last_ballot > OLD_BALLOT else OLD_BALLOT
        self._last_ballot = max(self._last_ballot, own, promised[roster.needed - 1]) + 1
        self._ballot = _Ballot(self._last_ballot, approved, now)
        for member in asked:
            self._send(member, Prepare(roster.id.hash, self._last_ballot, approved))

    @property
    def _reachable(self) -> list[str]:
        """The connected members, matched by identity because a different host may be using the same ID."""
        others = {other.member: other.identity for other in self._guards.others} | {self._info.me: self._info.identity}
        return [member.id for member in self._roster.members if others.get(member.id) == member.identity]

    def handle_reply(self, member: str, answer: Ready | BallotResponse | BallotRejected) -> MembershipProof | None:
        """Handle a member's response to our ballot. Return the new roster's proof if this response completes it."""
        ballot, identities = self._ballot, {known.id: known.identity for known in self._roster.members}
        match answer:
            case BallotRejected(ballot=promised, why=why):
                # A member may lie, so cap how far a single response can raise the ballot.
                self._promised[member] = min(promised, self._last_ballot + MAX_BALLOT_INCREMENT)
                if why and ballot is not None:
                    self.why = MemberRejects(member, quoted(why))
            case Ready(agrees=False) if not self._guards.is_closed:
                # If the members closed now, they would deadlock until the approval had expired on both clocks.
                self.why = ClocksDiffer(member, self._info.me)
            case Ready(ballot=number) if ballot is not None and ballot.number == number and member in identities:
                self._close(ballot, member)
            case BallotResponse(signed=signed) if ballot is not None and identities.get(member) == signed.identity:
                return self._count(ballot, member, signed)
        return None

    def _close(self, ballot: _Ballot, member: str) -> None:
        """Ask the members to close once enough are ready. Closing too few guards would only interrupt signing."""
        match ballot.step:
            case _Preparing(ready):
                ready.add(member)
                if self._approvals.are_enough_ready(self._roster, ready, ballot.approved):
                    question = AskToClose(self._roster.id.hash, ballot.number, ballot.approved)
                    ballot.step = _Closing(question, ready)
                    for other in sorted(ready):
                        self._send(other, question)
            case _Closing(question, ready):
                ready.add(member)
                self._send(member, question)

    def _count(self, ballot: _Ballot, member: str, signed: SignedStatement) -> MembershipProof | None:
        roster = self._roster
        match ballot.step:
            case _Closing() as closing:
                self._count_closed(ballot, closing, member, signed)
            case _Agreeing(choice, asked, agreements):
                agreements[member] = signed
                evidence = tuple(agreements.values())
                if are_enough(evidence, Agreement, roster, choice):
                    ballot.step = _Voting(choice)
                    for other in asked:
                        self._send(other, AskToVote(choice, evidence))
            case _Voting(choice, votes):
                votes[member] = signed
                evidence = tuple(votes.values())
                if are_enough(evidence, MembershipVote, roster, choice):
                    approvals = () if ballot.approved is None else ballot.approved.approvals
                    return MembershipProof(roster, choice.roster, choice.ballot, evidence, approvals)
        return None

    def _count_closed(self, ballot: _Ballot, closing: _Closing, member: str, signed: SignedStatement) -> None:
        before = self._promised.get(member, OLD_BALLOT)
        match readable(signed, Promise, self._roster):
            case Promise(ballot=ballot.number):
                closing.closes[member], now = signed, self._environment.clock()
                if {*self._reachable} | closing.ready <= closing.closes.keys():
                    closing.until = now
                elif len(closing.closes) >= self._roster.needed and closing.until == inf:
                    closing.until = now + _STRAGGLE_SECONDS
                    self._environment.timer(_STRAGGLE_SECONDS, self._schedule_step)
            case Promise(ballot=behind) if before + MAX_BALLOT_INCREMENT <= behind < ballot.number:
                # The member raises its promise in bounded steps, so ask again.
                self._promised[member] = behind
                self._send(member, closing.question)

    def _choose(self, ballot: _Ballot, closes: dict[str, SignedStatement]) -> None:
        """Propose the roster that follows from a quorum of statements. Raises `RosterError` if there is none."""
        roster, released, signed, proof = self._roster, self._signatures.last, NEVER, None
        if released and released.sign_bytes and released.signature and released.roster_number >= roster.number:
            signed, proof = released.hrs, (released.sign_bytes, released.signature)
        reported = statements(closes.values(), roster, ballot.number)
        if sum(not statement.forgot for statement in reported) >= roster.needed:
            reported = [statement for statement in reported if not statement.forgot]
        evidence = tuple(closes[statement.member_id] for statement in reported)
        approved = ballot.approved
        plan = approved.plan if approved is not None and self._approvals.can_start(approved, roster) else roster.renewed
        choice = Choice(ballot.number, may_follow(roster, ballot.number, reported, plan, signed))
        ballot.step = _Agreeing(choice, closes.keys())
        for member in closes:
            self._send(member, AskToAgree(choice, evidence, approved, proof))


def leader(members: tuple[str, ...], turn: int) -> str:
    """Return the member that leads in `turn`, counting from 0.

    Leadership rotates round-robin, even through unresponsive members, and the turns double in length each round. A
    partitioned or malicious member therefore cannot delay the others for long.
    """
    length = 1
    while turn >= len(members) * length:
        turn, length = turn - len(members) * length, 2 * length
    return members[turn // length]
