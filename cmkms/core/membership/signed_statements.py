"""The statements that replicas sign to choose the next members, and what a closed guard stores of them. Pure.

Each statement is signed with the identity key of its replica, so that anybody can verify it later. It names its roster.
The signature covers a purpose of its own, and never 32 bare bytes, because SecretConnection signs such with the same
key.

Only statements that were counted are stored and passed on (`counted`): one of each member.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Annotated, Final, TypeVar

import msgspec
from msgspec import Meta, Struct
from msgspec.structs import replace
from nacl.exceptions import BadSignatureError
from nacl.signing import SigningKey, VerifyKey

from cmkms.core.guard.initial_watermark import possible
from cmkms.core.guard.roster import IN_SHARES, MOST_MEMBERS, Plan, Roster, Watermark, can_sign
from cmkms.core.guard.roster_id import Member
from cmkms.core.json_text import unpack
from cmkms.core.membership.rules import MOST_BALLOTS_AT_ONCE, OLD_BALLOT, Choice, RosterError, Statement, plan_of
from cmkms.core.votes.hrs import HRS

_PURPOSE: Final = b"cmkms roster statement v1\n"
APPROVED_SECONDS: Final = 24 * 3600
"""How long an open guard follows an approval, and how far ahead the clock of its replica may be."""
_KEY_BYTES: Final = 32
_SIGNATURE_BYTES: Final = 64


MAX_BODY_BYTES: Final = 8192
"""The longest statement contains a vote, with the agreements of 16 members: 6 000 bytes."""


class SignedStatement(Struct, frozen=True):
    """A signed statement, the public identity key, and the signature."""

    body: Annotated[bytes, Meta(max_length=MAX_BODY_BYTES)]
    key: Annotated[bytes, Meta(max_length=_KEY_BYTES)]
    signature: Annotated[bytes, Meta(max_length=_SIGNATURE_BYTES)]

    @property
    def identity(self) -> bytes:
        """The hash that identifies the replica in a roster."""
        return hashlib.sha256(self.key).digest()


Many = Annotated[tuple[SignedStatement, ...], Meta(max_length=MOST_MEMBERS)]
"""One statement of each member. More would only make the receiver verify signatures, and fill its disk."""


class Machine(Struct, frozen=True):
    """A replica as an operator names it: its id, and the hash of its identity key."""

    id: str
    identity: bytes


# `roster`: the hash of the roster that a statement is about.


class Approval(Struct, frozen=True, tag="approval"):
    """An operator approves these machines as the next members. Only a command typed at this replica makes an approval.

    `at`: Unix seconds. `lowers_to`: all guards forget later votes. That is void if the own guard is not at `stand` any
    more.
    """

    roster: bytes
    machines: tuple[Machine, ...]
    needed: int
    at: int
    lowers_to: HRS | None = None
    stand: HRS | None = None

    @property
    def change(self) -> tuple[tuple[Machine, ...], int, HRS | None]:
        """The approved change. Two approvals of the same change count together."""
        return self.machines, self.needed, self.lowers_to


class JoinStatement(Struct, frozen=True, tag="joins"):
    """A machine's own statement about its new guard file, and its key share. So nobody can invent a guard."""

    roster: bytes
    member: Member
    epoch: bytes = b""


class LastVote(Struct, frozen=True):
    """The last vote of a member, with the agreements that allowed it. None if an older release moved the guard."""

    choice: Choice
    agreements: Many = ()


class Promise(Struct, frozen=True, tag="closes"):
    """A member promises a ballot. `nonce` is that of its guard file."""

    roster: bytes
    ballot: int
    nonce: bytes
    stand: Watermark
    voted: LastVote | None = None


class Agreement(Struct, frozen=True, tag="agrees"):
    """A member agrees that the roster with the hash `next` may follow."""

    roster: bytes
    ballot: int
    next: bytes


class MembershipVote(Struct, frozen=True, tag="votes"):
    """A member votes for a roster. Enough votes in one ballot (`are_enough`) prove that it is in force."""

    roster: bytes
    ballot: int
    next: bytes


class GuardProgress(Struct, frozen=True, tag="stands"):
    """The sequence number of a guard file, in the process with this `boot`. Only the replica itself acts on it.

    `roster`: the nonce of that file, because it is about no roster.
    """

    roster: bytes
    boot: bytes
    sequence: int


Body = Approval | JoinStatement | Promise | Agreement | MembershipVote | GuardProgress
_Kind = TypeVar("_Kind", Approval, JoinStatement, Promise, Agreement, MembershipVote, GuardProgress)
_Backing = TypeVar("_Backing", Agreement, MembershipVote)
_BODY: Final = msgspec.msgpack.Decoder(Body)
Sign = Callable[[Body], SignedStatement]


def signs(seed: bytes) -> Sign:
    """Return a function that signs statements with the identity key of this seed."""
    key = SigningKey(seed)

    def sign(body: Body) -> SignedStatement:
        data = msgspec.msgpack.encode(body)
        return SignedStatement(data, bytes(key.verify_key), key.sign(_PURPOSE + data).signature)

    return sign


def progress_in(signed: SignedStatement) -> GuardProgress | None:
    """Return the guard's progress in this statement, without checking the signature; None for another kind."""
    try:
        body = unpack(_BODY, signed.body)
    except ValueError:
        return None
    return body if isinstance(body, GuardProgress) else None


def read(signed: SignedStatement, kind: type[_Kind], roster: bytes) -> _Kind:
    """Return the statement, if it is signed, of that kind, and about that roster. Raises RosterError."""
    try:
        body = unpack(_BODY, signed.body)
        if msgspec.msgpack.encode(body) != signed.body:
            raise RosterError("a statement with more in it than it says")
        if not isinstance(body, kind) or body.roster != roster:
            raise RosterError("a statement of another kind, or about another member list")
        VerifyKey(signed.key).verify(_PURPOSE + signed.body, signed.signature)
    except (BadSignatureError, ValueError, TypeError) as error:
        raise RosterError(f"a statement that nobody signed: {error}") from error
    return body


def read_all(signed: Iterable[SignedStatement], kind: type[_Kind], roster: Roster) -> dict[str, _Kind]:
    """Return the statements of the members of a roster, by id. Ignores those of others, and invalid ones."""
    return {member.id: statement for member, statement in _each(signed, kind, roster, roster.members)}


def _each(
    signed: Iterable[SignedStatement], kind: type[_Kind], roster: Roster, members: Iterable[Member]
) -> Iterator[tuple[Member, _Kind]]:
    """Yield all statements of these members, so that an old one that is shown again never hides a newer one."""
    known = {member.identity: member for member in members}
    for statement in signed:
        if (member := known.get(statement.identity)) is not None:
            try:
                yield member, read(statement, kind, roster.id.hash)
            except RosterError:
                continue


def counted(
    signed: Iterable[SignedStatement],
    kind: type[_Kind],
    roster: Roster,
    members: Iterable[Member],
    counts: Callable[[_Kind], bool],
) -> dict[str, SignedStatement]:
    """Return the first valid statement of each of these members, by id."""
    found: dict[str, SignedStatement] = {}
    known = tuple(members)
    for statement in signed:
        for member, said in _each((statement,), kind, roster, known):
            if member.id not in found and counts(said):
                found[member.id] = statement
    return found


def for_choice(
    signed: Iterable[SignedStatement], kind: type[_Backing], roster: Roster, choice: Choice
) -> dict[str, SignedStatement]:
    """Return the agreements to this choice, or the votes for it, by member."""
    wanted = choice.ballot, choice.roster.id.hash
    return counted(signed, kind, roster, roster.members, lambda said: (said.ballot, said.next) == wanted)


def are_enough(signed: Iterable[SignedStatement], kind: type[_Backing], roster: Roster, choice: Choice) -> bool:
    """Return whether enough members of `roster` agreed to this choice; or voted for it, which puts it in force."""
    return roster.chooses(plan_of(choice.roster), {*for_choice(signed, kind, roster, choice)})


def statements(signed: Iterable[SignedStatement], roster: Roster, ballot: int) -> list[Statement]:
    """Return the statements of members that promised this ballot. A vote counts only with its agreements."""
    found: list[Statement] = []
    for member, said in _each(signed, Promise, roster, roster.members):
        voted = said.voted
        if said.ballot == ballot and (voted is None or _is_borne_out(voted, roster)):
            stand = possible(said.stand, roster.chain_id)
            choice = voted.choice if voted else None
            found.append(Statement(member.id, ballot, stand, choice, forgot=member.nonce != said.nonce))
    return found


def _is_borne_out(voted: LastVote, roster: Roster) -> bool:
    choice = voted.choice
    if choice.ballot == OLD_BALLOT:
        return choice.roster.previous == roster.id.hash
    return choice.roster.follows(roster) and are_enough(voted.agreements, Agreement, roster, choice)


# ---------------------------------------------------------------------------------------------------- an approved plan


class ApprovedPlan(Struct, frozen=True):
    """A plan, the approvals of operators, and the statement of each machine with a new guard file."""

    plan: Plan
    approvals: Many = ()
    joins: Many = ()

    def counted(self, roster: Roster) -> ApprovedPlan:
        """Return the same with one statement of each, and nothing else."""
        plan = self.plan
        wanted = tuple(Machine(member.id, member.identity) for member in plan.members), plan.needed, plan.lowers_to
        approvals = counted(
            self.approvals,
            Approval,
            roster,
            roster.members,
            lambda approval: approval.change == wanted,
        )
        joins = counted(
            self.joins,
            JoinStatement,
            roster,
            plan.members,
            lambda joins: joins.member in plan.members and joins.epoch == plan.epoch,
        )
        return ApprovedPlan(plan, tuple(approvals.values()), tuple(joins.values()))


def approvals_needed(
    roster: Roster, machines: Iterable[Machine], needed: int, *, lowers: bool, in_shares: bool = False
) -> int:
    """Return at how many members the operator has to type a change, after which `needed` of these machines sign.

    `in_shares`: the key was split after this roster was elected, so the roster has no epoch.
    """
    if lowers:
        return len(roster.members)
    return 1 if _keeps_shares(roster, tuple(machines), needed, in_shares=in_shares) else roster.needed


def check_approved(
    approved: ApprovedPlan, roster: Roster, now: float | None, stands: Mapping[str, HRS], *, in_shares: bool = False
) -> None:
    """Raise RosterError if too few operators approved this plan, or if a new guard file has no statement of its
    machine.

    `now`: Unix seconds; None if the guard is closed already, because the age of an approval does not count then.
    `stands`: the watermarks of members, by id, at least that of the own guard. An approval that lowers them is void
    after one of them has accepted anything. `in_shares`: see `approvals_needed`.
    """
    plan = approved.plan
    if not can_sign(plan.members, plan.needed):
        raise RosterError("no plan for who signs next")
    machines = tuple(Machine(member.id, member.identity) for member in plan.members)
    wanted, lowers = (machines, plan.needed, plan.lowers_to), plan.lowers_to is not None
    said = {
        member.id
        for member, approval in _each(approved.approvals, Approval, roster, roster.members)
        if approval.change == wanted
        and (now is None or abs(now - approval.at) <= APPROVED_SECONDS)
        and not (lowers and stands.get(member.id, approval.stand) != approval.stand)
    }
    needed = approvals_needed(roster, machines, plan.needed, lowers=lowers, in_shares=in_shares)
    if len(said) < needed:
        raise RosterError(f"{len(said)} of {needed} approvals")
    joined = {
        member.id
        for member, joins in _each(approved.joins, JoinStatement, roster, plan.members)
        if (joins.member, joins.epoch) == (member, plan.epoch)
    }
    stay = {member.id for member in plan.members if roster.has(member)}
    if _keeps_shares(roster, machines, plan.needed, in_shares=in_shares):
        ready = joined | stay if plan.epoch == roster.epoch else joined
    elif plan.epoch in {b"", IN_SHARES, roster.epoch}:
        raise RosterError("these members have no shares of their own yet")
    else:
        # A member that was offline, or has another list, gets a share in the next renewal, if one may fail meanwhile.
        ready = joined | stay if len(joined) > plan.needed else joined
    if missing := [member.id for member in plan.members if member.id not in ready]:
        raise RosterError(f"{', '.join(missing)}: not ready to sign")


def _keeps_shares(roster: Roster, machines: tuple[Machine, ...], needed: int, *, in_shares: bool) -> bool:
    """Return whether the members of a plan sign with what they have: the whole key, or their present shares."""
    same = needed == roster.needed and {*machines} == {Machine(member.id, member.identity) for member in roster.members}
    return same or not (roster.epoch or in_shares)


# ------------------------------------------------------------------------------------------------------- a closed guard


class PromiseRecord(Struct, frozen=True):
    """What a guard stores from its first promise until it installs the next roster. Each method returns the new state,
    which must be on disk before the answer leaves, or raises RosterError.

    `left`: the roster for which it accepts nothing more. `approved`: the plan for which it closed.
    """

    left: Roster
    promised: int = OLD_BALLOT
    approved: ApprovedPlan | None = None
    agreed: Choice | None = None
    voted: LastVote | None = None

    def promise(self, ballot: int, approved: ApprovedPlan | None) -> PromiseRecord:
        """Promise a ballot. A guard that is far behind promises a lower one, and the leader asks again."""
        if ballot <= self.promised:
            raise RosterError(f"a vote of number {self.promised} is promised already")
        ballot = min(ballot, self.promised + MOST_BALLOTS_AT_ONCE)
        return replace(self, promised=ballot, approved=approved or self.approved)

    def agree(self, choice: Choice) -> PromiseRecord:
        """Agree to a roster that the caller has derived again with `may_follow`."""
        self._check(choice)
        if self.agreed is not None and self.agreed.ballot == choice.ballot and self.agreed != choice:
            raise RosterError("this guard agreed to another member list in this vote")
        return replace(self, agreed=choice)

    def vote(self, choice: Choice, agreements: tuple[SignedStatement, ...]) -> PromiseRecord:
        """Vote for the roster to which enough members agreed."""
        self._check(choice)
        if not are_enough(agreements, Agreement, self.left, choice):
            raise RosterError("too few members agreed")
        if self.voted is not None and self.voted.choice.ballot == choice.ballot and self.voted.choice != choice:
            raise RosterError("this guard voted for another member list already")
        return replace(
            self, voted=LastVote(choice, tuple(for_choice(agreements, Agreement, self.left, choice).values()))
        )

    def _check(self, choice: Choice) -> None:
        if not choice.roster.follows(self.left) or choice.ballot != self.promised:
            raise RosterError("another member list, or another vote than the promised one")


# -------------------------------------------------------------------------------------------------------------- a proof


class MembershipProof(Struct, frozen=True):
    """A roster in force, with the votes of the members before as its proof, and the operators' approvals."""

    before: Roster
    roster: Roster
    ballot: int
    votes: Many
    approvals: Many = ()

    def check(self, before: Roster) -> None:
        """Raise RosterError if enough members of `before` did not vote for this roster as the next one.

        `before` is the reader's own, because the hash of an older release's roster does not contain `needed`.
        """
        roster = self.roster
        if not roster.follows(before):
            raise RosterError(f"member list {roster.id} does not follow {before.id}")
        if not are_enough(self.votes, MembershipVote, before, Choice(self.ballot, roster)):
            raise RosterError(f"member list {roster.id} has too few votes")

    def introduce(self, typed: frozenset[bytes]) -> None:
        """Raise RosterError if a new guard, which knows no roster, may not trust this one.

        Anybody can invent members who vote. So one voter must have an identity that was `typed` on this machine, if any
        was.
        """
        if not self.before.is_sound:
            raise RosterError("fewer than a majority chose it")
        if typed and typed.isdisjoint(vote.identity for vote in self.counted().votes):
            raise RosterError("nobody who voted for it stands in the peer list here: write their lines there")
        self.check(self.before)

    def counted(self) -> MembershipProof:
        """Return the same with one vote and one approval of each member, and nothing else."""
        before = self.before
        votes = for_choice(self.votes, MembershipVote, before, Choice(self.ballot, self.roster))
        approvals = counted(self.approvals, Approval, before, before.members, lambda _one: True)
        return replace(self, votes=tuple(votes.values()), approvals=tuple(approvals.values()))


def follow(known: Roster, chain: Iterable[MembershipProof]) -> tuple[MembershipProof, ...]:
    """Return the proofs that lead from the known roster to the newest one. Raises RosterError if none does."""
    missed: list[MembershipProof] = []
    after = {elected.roster.previous: elected for elected in chain}
    while (elected := after.get(known.id.hash)) is not None:
        elected.check(known)
        known = elected.roster
        missed.append(elected)
    if not missed:
        raise RosterError(f"nothing follows member list {known.id}")
    return tuple(missed)
