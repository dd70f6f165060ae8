"""One guard in the search: the content of its disk, and each step by the product's own functions."""

from contextlib import contextmanager
from functools import cache
from typing import NamedTuple

from msgspec.structs import replace

from cmkms.core.guard import decide
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.roster import Roster, Watermark
from cmkms.core.guard.roster_id import Member
from cmkms.core.membership import rules, signed_statements
from cmkms.core.membership.rules import OLD_BALLOT, Choice, RosterError
from cmkms.core.membership.signed_statements import (
    Agreement,
    LastVote,
    MembershipProof,
    MembershipVote,
    Promise,
    PromiseRecord,
)
from cmkms.core.votes.hrs import NEVER
from tests.support.guard_records import CHAIN, KEY_HASH, NOW, request
from tests.support.voters import sign


class Guard(NamedTuple):
    """A guard file. `roster`: the newest one that its replica knows. A new file is no member of it yet."""

    me: Member
    roster: Roster
    stand: Watermark = Watermark(NEVER)
    closed: PromiseRecord | None = None

    @property
    def is_open(self):
        return self.closed is None and self.roster.has(self.me)

    def accept(self, sign_bytes):
        """Accept a vote for the installed roster. Raises RosterError."""
        asked = request(sign_bytes, self.roster.id)
        stand = _parts(self.stand)
        record = GuardRecord(CHAIN, self.me.id, KEY_HASH, self.me.nonce, self.roster.id, 1, self.is_open, *stand, NOW)
        verdict = decide.decide(record, asked)
        if not isinstance(verdict, decide.Accepted):
            raise RosterError(verdict)
        return self._replace(stand=Watermark(asked.hrs, sign_bytes)) if verdict.advances else self

    def close(self, ballot):
        """Promise a ballot. Returns the guard and its signed statement. A new file replaces the lost one."""
        if self.roster.member(self.me.id) is None:
            raise RosterError("not a member")
        closed = (self.closed or PromiseRecord(self.roster)).promise(ballot, None)
        said = Promise(self.roster.id.hash, closed.promised, self.me.nonce, self.stand, closed.voted)
        return self._replace(closed=closed), sign(self.me.id)(said)

    def agree(self, choice):
        return self._replace(closed=self._promised().agree(choice)), said(Agreement, self.me.id, choice)

    def vote(self, choice, agreements):
        return self._replace(closed=self._promised().vote(choice, agreements)), said(MembershipVote, self.me.id, choice)

    def _promised(self):
        if self.closed is None:
            raise RosterError("this guard has promised nothing")
        return self.closed

    def install(self, chain):
        """Sign for the last of these rosters in force, if this file is a member of it."""
        missed = [proof.roster for proof in signed_statements.follow(self.roster, chain)]
        newest, stand = missed[-1], rules.where_it_stands(self.stand, missed)
        if not newest.has(self.me):
            raise RosterError("not a member")
        return Guard(self.me, newest, stand)

    def mark_lost(self, file):
        """Return the new file that the machine makes after a loss."""
        return Guard(file, self.roster, closed=PromiseRecord(self.roster))

    def move(self, plan):
        """Move to this plan alone, as guards of older releases did."""
        return self._replace(
            closed=PromiseRecord(self.roster, voted=LastVote(Choice(OLD_BALLOT, moved_to(self.roster, plan))))
        )


def _parts(stand):
    return stand.hrs, stand.sign_bytes


@cache
def said(kind, name, choice):
    """A member's signed statement about a choice."""
    return sign(name)(kind(choice.roster.previous, choice.ballot, choice.roster.id.hash))


def moved_to(before, plan):
    """The roster after `before` as older releases made it: without a start."""
    return replace(
        before, number=before.number + 1, previous=before.id.hash, members=plan.members, needed=plan.needed, begins=None
    )


def proof(before, choice, names):
    """The proof that these members voted for a roster."""
    return MembershipProof(
        before, choice.roster, choice.ballot, tuple(said(MembershipVote, name, choice) for name in sorted(names))
    )


def propose(before, ballot, closes, plan):
    """Return what a leader with the plan `plan` may propose after these signed statements. Raises RosterError."""
    return Choice(ballot, rules.may_follow(before, ballot, signed_statements.statements(closes, before, ballot), plan))


def go_on(guards, known, proofs, plans):
    """Let the remaining guards finish an interrupted change. Returns the guards that sign then.

    `plans` returns the approved plans after a roster. `proofs` led to `known`, the newest roster of these guards. If
    too few are left for these plans and for the same members again, an operator removes the lost ones. No guard signs
    if too many files are lost, or if a vote needs a missing guard, until that returns.
    """
    guards = [_brought_up(guard, known, proofs) for guard in guards]
    mine = [guard for guard in guards if guard.roster == known and known.member(guard.me.id)]
    if sum(not known.has(guard.me) for guard in mine) > rules.most_false(len(known.members), known.needed, len(mine)):
        return []
    if len(mine) >= known.needed > sum(guard.is_open for guard in mine):
        ballot = 1 + max(guard.closed.promised if guard.closed else OLD_BALLOT for guard in mine)
        closed, reported = zip(*(_climb(guard, ballot) for guard in mine), strict=True)
        there, voters = {guard.me for guard in guards}, {guard.me.id for guard in mine}
        alive = [plan for plan in plans(known) if len(there & {*plan.members}) >= plan.needed]
        without = replace(known.renewed, members=tuple(member for member in known.members if member.id in voters))
        if (bound := _bound_by(closed)) is not None and not known.chooses(rules.plan_of(bound), voters):
            return []
        plan = next(plan for plan in (*alive, known.renewed, without) if known.chooses(plan, voters))
        choice = propose(known, ballot, reported, plan)
        agreements = tuple(guard.agree(choice)[1] for guard in closed)
        voters = [guard.me.id for guard in closed if guard.vote(choice, agreements)]
        proofs, known = (*proofs, proof(known, choice, voters)), choice.roster
        guards = [guard.install(proofs) for guard in guards if known.has(guard.me)]
    mine = [guard for guard in guards if guard.roster == known and guard.is_open]
    return mine if len(mine) >= known.needed else []


def _bound_by(closed):
    """The roster that one of these voted for last; None without a vote in a ballot."""
    votes = [guard.closed.voted.choice for guard in closed if guard.closed.voted]
    newest = max(votes, key=lambda vote: vote.ballot, default=None)
    return newest.roster if newest is not None and newest.ballot > OLD_BALLOT else None


def _climb(guard, ballot):
    guard, closes = guard.close(ballot)
    return (guard, closes) if guard.closed.promised == ballot else _climb(guard, ballot)


def _brought_up(guard, roster, proofs):
    if guard.roster == roster or not proofs:
        return guard
    if roster.has(guard.me):
        return guard.install(proofs)
    speaks = guard.closed and not guard.roster.has(guard.me) and roster.member(guard.me.id)
    return Guard(guard.me, roster).mark_lost(guard.me) if speaks else guard


@contextmanager
def each_step_taken_once():
    """Cache the answers of guards, and valid signatures, because a search asks the same millions of times."""
    steps = [(Guard, name) for name in ("accept", "close", "agree", "vote", "install")]
    whole = [
        (owner, name, getattr(owner, name))
        for owner, name in (*steps, (signed_statements, "read"), (signed_statements, "possible"))
    ]
    for owner, name, step in whole:
        setattr(owner, name, cache(step))
    try:
        yield
    finally:
        for owner, name, step in whole:
            setattr(owner, name, step)
