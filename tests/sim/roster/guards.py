"""The model of a guard for the roster search: its on-disk state, with transitions that call the production rules."""

from contextlib import contextmanager
from functools import cache
from typing import NamedTuple

from msgspec.structs import replace

from cmkms.core.guard import decide
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.roster import Roster, Watermark
from cmkms.core.guard.roster_id import Member
from cmkms.core.membership import rules, signed_statements
from cmkms.core.membership.rules import LEGACY_BALLOT, Choice, RosterError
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
    """A guard file. `roster` is the newest one that its replica knows, which does not yet include a new file."""

    me: Member
    roster: Roster
    stand: Watermark = Watermark(NEVER)
    closed: PromiseRecord | None = None

    @property
    def is_open(self):
        return self.closed is None and self.roster.has(self.me)

    def accept(self, sign_bytes):
        """Accept a vote under the installed roster, or raise `RosterError`."""
        asked = request(sign_bytes, self.roster.id)
        stand = _parts(self.stand)
        record = GuardRecord(CHAIN, self.me.id, KEY_HASH, self.me.file_id, self.roster.id, 1, self.is_open, *stand, NOW)
        decision = decide.decide(record, asked)
        if not isinstance(decision, decide.Accepted):
            raise RosterError(decision)
        return self._replace(stand=Watermark(asked.hrs, sign_bytes)) if decision.advances else self

    def close(self, ballot):
        """Promise a ballot, and return the guard and its signed statement. A new file stands in for a lost one."""
        if self.roster.member(self.me.id) is None:
            raise RosterError("not a member")
        closed = (self.closed or PromiseRecord(self.roster)).promise(ballot, None)
        said = Promise(self.roster.id.hash, closed.promised, self.me.file_id, self.stand, closed.voted)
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
        """Install the last roster in a chain of proofs, provided that this file is a member of it."""
        missed = [proof.roster for proof in signed_statements.follow(self.roster, chain)]
        newest = missed[-1]
        stand = rules.watermark_after_install(self.stand, missed)
        if not newest.has(self.me):
            raise RosterError("not a member")
        return Guard(self.me, newest, stand)

    def mark_lost(self, file):
        """Return the new guard file that the host creates after losing this one."""
        return Guard(file, self.roster, closed=PromiseRecord(self.roster))

    def move(self, plan):
        """Move to `plan` unilaterally, as guards in older releases did."""
        return self._replace(
            closed=PromiseRecord(self.roster, voted=LastVote(Choice(LEGACY_BALLOT, moved_to(self.roster, plan))))
        )


def _parts(stand):
    return stand.hrs, stand.sign_bytes


@cache
def said(kind, name, choice):
    """Return a member's signed statement about a choice."""
    return sign(name)(kind(choice.roster.previous, choice.ballot, choice.roster.id.hash))


def moved_to(before, plan):
    """Return the successor of `before` as older releases built it, without a starting watermark."""
    return replace(
        before, number=before.number + 1, previous=before.id.hash, members=plan.members, needed=plan.needed, begins=None
    )


def proof(before, choice, names):
    """Return the proof that these members voted for a roster."""
    return MembershipProof(
        before, choice.roster, choice.ballot, tuple(said(MembershipVote, name, choice) for name in sorted(names))
    )


def propose(before, ballot, closes, plan):
    """Return the choice that a leader with `plan` may propose given these promises, or raise `RosterError`."""
    return Choice(
        ballot, rules.derive_successor(before, ballot, signed_statements.statements(closes, before, ballot), plan)
    )


def go_on(guards, known, proofs, plans):
    """Have the remaining guards finish an interrupted change, and return those that can then sign.

    `known` is the newest roster among the guards, `proofs` is the chain that leads to it, and `plans` returns the
    approved plans after a roster. If too few guards remain both for those plans and for an unchanged membership, an
    operator removes the lost ones. The result is empty if too many files are lost, or if an earlier vote requires a
    guard that is missing.
    """
    guards = [_brought_up(guard, known, proofs) for guard in guards]
    mine = [guard for guard in guards if guard.roster == known and known.member(guard.me.id)]
    if sum(not known.has(guard.me) for guard in mine) > rules.max_false_statements(
        len(known.members), known.needed, len(mine)
    ):
        return []
    if len(mine) >= known.needed > sum(guard.is_open for guard in mine):
        ballot = 1 + max(guard.closed.promised if guard.closed else LEGACY_BALLOT for guard in mine)
        closed, reported = zip(*(_climb(guard, ballot) for guard in mine), strict=True)
        there = {guard.me for guard in guards}
        voters = {guard.me.id for guard in mine}
        alive = [plan for plan in plans(known) if len(there & {*plan.members}) >= plan.needed]
        without = replace(
            known.unchanged_plan, members=tuple(member for member in known.members if member.id in voters)
        )
        if (bound := _bound_by(closed)) is not None and not known.is_ballot_quorum(rules.plan_of(bound), voters):
            return []
        plan = next(plan for plan in (*alive, known.unchanged_plan, without) if known.is_ballot_quorum(plan, voters))
        choice = propose(known, ballot, reported, plan)
        agreements = tuple(guard.agree(choice)[1] for guard in closed)
        voters = [guard.me.id for guard in closed if guard.vote(choice, agreements)]
        proofs = (*proofs, proof(known, choice, voters))
        known = choice.roster
        guards = [guard.install(proofs) for guard in guards if known.has(guard.me)]
    mine = [guard for guard in guards if guard.roster == known and guard.is_open]
    return mine if len(mine) >= known.needed else []


def _bound_by(closed):
    """Return the roster that these guards most recently voted for in a ballot, or None."""
    votes = [guard.closed.voted.choice for guard in closed if guard.closed.voted]
    newest = max(votes, key=lambda vote: vote.ballot, default=None)
    return newest.roster if newest is not None and newest.ballot > LEGACY_BALLOT else None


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
    """Memoize guard transitions and signature checks, which a search repeats millions of times."""
    steps = [(Guard, name) for name in ("accept", "close", "agree", "vote", "install")]
    whole = [
        (owner, name, getattr(owner, name))
        for owner, name in (*steps, (signed_statements, "read"), (signed_statements, "sanitized_watermark"))
    ]
    for owner, name, step in whole:
        setattr(owner, name, cache(step))
    try:
        yield
    finally:
        for owner, name, step in whole:
            setattr(owner, name, step)
