"""The signed statements that replicas exchange in a membership change, and the state that a closed guard stores.

Each statement names its roster and is signed with its replica's identity key, so anyone can verify it later. The signed
message has a domain separation prefix and is never 32 raw bytes, because SecretConnection signs such challenges with
the same key.

Only statements that count, one per member, are stored and forwarded (see `counted`). This module performs no I/O.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import lru_cache
from typing import Annotated, Final, TypeVar

import msgspec
from msgspec import Meta, Struct, field
from msgspec.structs import replace
from nacl.exceptions import BadSignatureError
from nacl.signing import SigningKey, VerifyKey

from cmkms.core.guard.initial_watermark import possible
from cmkms.core.guard.roster import IN_SHARES, MAX_ROSTER_MEMBERS, Plan, Roster, Watermark, can_sign
from cmkms.core.guard.roster_id import Member
from cmkms.core.json_text import unpack
from cmkms.core.membership.rules import LEGACY_BALLOT, MAX_BALLOT_INCREMENT, Choice, RosterError, Statement, plan_of
from cmkms.core.votes.hrs import HRS

_DOMAIN: Final = b"cmkms roster statement v1\n"
APPROVED_SECONDS: Final = 24 * 3600
"""How long an open guard honors an approval, and how far ahead the approving replica's clock may be."""
_KEY_BYTES: Final = 32
_SIGNATURE_BYTES: Final = 64


MAX_BODY_BYTES: Final = 8192
"""Room for the longest statement, about 6,000 bytes: a promise with a vote and the agreements of 16 members."""


class SignedStatement(Struct, frozen=True):
    """An encoded statement, its signer's public identity key and the signature."""

    body: Annotated[bytes, Meta(max_length=MAX_BODY_BYTES)]
    key: Annotated[bytes, Meta(max_length=_KEY_BYTES)]
    signature: Annotated[bytes, Meta(max_length=_SIGNATURE_BYTES)]

    @property
    def identity(self) -> bytes:
        """The hash that identifies the replica in a roster."""
        return hashlib.sha256(self.key).digest()


OnePerMember = Annotated[tuple[SignedStatement, ...], Meta(max_length=MAX_ROSTER_MEMBERS)]
"""At most one statement per member. More would only waste the receiver's CPU time and disk space."""


class Machine(Struct, frozen=True):
    """A replica as specified by an operator: its ID and the hash of its identity key."""

    id: str
    identity: bytes


# In the statements below, `roster` is the hash of the roster that the statement refers to.


class Approval(Struct, frozen=True, tag="approval"):
    """An operator's approval of the next members. It is created only by a command run on the replica that signs it.

    `at` is the time of approval (Unix time). `lowers_to` requests a watermark reset, in which all guards discard later
    votes; such an approval is void once the approving replica's guard is no longer at `watermark`.
    """

    roster: bytes
    machines: tuple[Machine, ...]
    needed: int
    at: int
    lowers_to: HRS | None = None
    watermark: HRS | None = field(default=None, name="stand")

    @property
    def change(self) -> tuple[tuple[Machine, ...], int, HRS | None]:
        """The change being approved. Approvals of the same change are counted together."""
        return self.machines, self.needed, self.lowers_to


class JoinStatement(Struct, frozen=True, tag="joins"):
    """A replica's attestation of its own new guard file and key share, which stops others from fabricating a guard."""

    roster: bytes
    member: Member
    epoch: bytes = b""


class LastVote(Struct, frozen=True):
    """A member's last vote and the agreements that justified it. A vote from an older release has no agreements."""

    choice: Choice
    agreements: OnePerMember = ()


class Promise(Struct, frozen=True, tag="closes"):
    """A member's promise for a ballot. `file_id` identifies its guard file, and `watermark` is its watermark."""

    roster: bytes
    ballot: int
    file_id: bytes = field(name="nonce")
    watermark: Watermark = field(name="stand")
    voted: LastVote | None = None


class Agreement(Struct, frozen=True, tag="agrees"):
    """A member's agreement that the roster with hash `next` may be the successor."""

    roster: bytes
    ballot: int
    next: bytes


class MembershipVote(Struct, frozen=True, tag="votes"):
    """A member's vote for a roster. A quorum of votes in one ballot (`reach_quorum`) proves that it is in effect."""

    roster: bytes
    ballot: int
    next: bytes


class GuardProgress(Struct, frozen=True, tag="stands"):
    """A guard file's sequence number, as seen by the process with this `boot` ID. Only its own replica acts on it.

    This statement does not refer to a roster, so `roster` holds the guard file's ID instead.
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
    """Return a function that signs statements with the identity key derived from `seed`."""
    key = SigningKey(seed)

    def sign(body: Body) -> SignedStatement:
        data = msgspec.msgpack.encode(body)
        return SignedStatement(data, bytes(key.verify_key), key.sign(_DOMAIN + data).signature)

    return sign


def progress_in(signed: SignedStatement) -> GuardProgress | None:
    """Decode a `GuardProgress` statement without verifying its signature. Return None for any other kind."""
    try:
        body = unpack(_BODY, signed.body)
    except ValueError:
        return None
    return body if isinstance(body, GuardProgress) else None


@lru_cache(maxsize=4096)  # A change rereads its statements at every step, and there may be hundreds of keys.
def _verify(signed: SignedStatement) -> None:
    VerifyKey(signed.key).verify(_DOMAIN + signed.body, signed.signature)


def read(signed: SignedStatement, kind: type[_Kind], roster: bytes) -> _Kind:
    """Verify and decode a statement of the given kind about the given roster, or raise `RosterError`."""
    try:
        body = unpack(_BODY, signed.body)
        if msgspec.msgpack.encode(body) != signed.body:
            raise RosterError("the statement is not canonically encoded")
        if not isinstance(body, kind) or body.roster != roster:
            raise RosterError("the statement is of the wrong kind or refers to another membership")
        _verify(signed)
    except (BadSignatureError, ValueError, TypeError) as error:
        raise RosterError(f"the statement is not validly signed: {error}") from error
    return body


def read_all(signed: Iterable[SignedStatement], kind: type[_Kind], roster: Roster) -> dict[str, _Kind]:
    """Return the valid statements by the roster's members, keyed by member ID, and ignore all others."""
    return {member.id: statement for member, statement in _valid_statements(signed, kind, roster, roster.members)}


def _valid_statements(
    signed: Iterable[SignedStatement], kind: type[_Kind], roster: Roster, members: Iterable[Member]
) -> Iterator[tuple[Member, _Kind]]:
    """Yield every valid statement by these members, so that a replayed statement cannot mask a newer one."""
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
    """Return each member's first valid statement that satisfies `counts`, keyed by member ID."""
    found: dict[str, SignedStatement] = {}
    known = tuple(members)
    for statement in signed:
        for member, said in _valid_statements((statement,), kind, roster, known):
            if member.id not in found and counts(said):
                found[member.id] = statement
    return found


def for_choice(
    signed: Iterable[SignedStatement], kind: type[_Backing], roster: Roster, choice: Choice
) -> dict[str, SignedStatement]:
    """Return the agreements to `choice` or the votes for it, keyed by member ID."""
    wanted = choice.ballot, choice.roster.id.hash
    return counted(signed, kind, roster, roster.members, lambda said: (said.ballot, said.next) == wanted)


def reach_quorum(signed: Iterable[SignedStatement], kind: type[_Backing], roster: Roster, choice: Choice) -> bool:
    """Return True if a quorum of `roster` has agreed to `choice` or, for votes, has put it into effect."""
    return roster.is_ballot_quorum(plan_of(choice.roster), {*for_choice(signed, kind, roster, choice)})


def statements(signed: Iterable[SignedStatement], roster: Roster, ballot: int) -> list[Statement]:
    """Return the statements of the members that promised `ballot`, dropping any whose vote lacks its agreements."""
    found: list[Statement] = []
    for member, said in _valid_statements(signed, Promise, roster, roster.members):
        voted = said.voted
        if said.ballot == ballot and (voted is None or _is_justified(voted, roster)):
            watermark = possible(said.watermark, roster.chain_id)
            choice = voted.choice if voted else None
            found.append(Statement(member.id, ballot, watermark, choice, is_replacement=member.file_id != said.file_id))
    return found


def _is_justified(voted: LastVote, roster: Roster) -> bool:
    choice = voted.choice
    if choice.ballot == LEGACY_BALLOT:
        return choice.roster.previous == roster.id.hash
    return choice.roster.follows(roster) and reach_quorum(voted.agreements, Agreement, roster, choice)


# ------------------------------------------------------------------------------------------------------- approved plans


class ApprovedPlan(Struct, frozen=True):
    """A plan, its operators' approvals and a join statement from each replica that has a new guard file."""

    plan: Plan
    approvals: OnePerMember = ()
    joins: OnePerMember = ()

    def counted(self, roster: Roster) -> ApprovedPlan:
        """Return a copy with only the statements that count: at most one of each kind per member."""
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
    """Return how many members' operators must approve a change to `machines` with a quorum size of `needed`.

    Set `in_shares` if the key was split after this roster was elected, in which case the roster has no epoch.
    """
    if lowers:
        return len(roster.members)
    return 1 if _keeps_shares(roster, tuple(machines), needed, in_shares=in_shares) else roster.needed


def check_approved(
    approved: ApprovedPlan, roster: Roster, now: float | None, watermarks: Mapping[str, HRS], *, in_shares: bool = False
) -> None:
    """Raise `RosterError` if the plan has too few approvals, or a new guard file has no join statement.

    `now` is the Unix time, or None if the guard is already closed and the age of an approval no longer matters.
    `watermarks` maps member IDs to watermarks and includes at least the local guard; a member's approval of a watermark
    reset is void once its guard has accepted anything else. For `in_shares`, see `approvals_needed`.
    """
    plan = approved.plan
    if not can_sign(plan.members, plan.needed):
        raise RosterError("the proposed membership is invalid")
    machines = tuple(Machine(member.id, member.identity) for member in plan.members)
    wanted, lowers = (machines, plan.needed, plan.lowers_to), plan.lowers_to is not None
    said = {
        member.id
        for member, approval in _valid_statements(approved.approvals, Approval, roster, roster.members)
        if approval.change == wanted
        and (now is None or abs(now - approval.at) <= APPROVED_SECONDS)
        and not (lowers and watermarks.get(member.id, approval.watermark) != approval.watermark)
    }
    needed = approvals_needed(roster, machines, plan.needed, lowers=lowers, in_shares=in_shares)
    if len(said) < needed:
        raise RosterError(f"{len(said)} of {needed} approvals")
    joined = {
        member.id
        for member, joins in _valid_statements(approved.joins, JoinStatement, roster, plan.members)
        if (joins.member, joins.epoch) == (member, plan.epoch)
    }
    stay = {member.id for member in plan.members if roster.has(member)}
    if _keeps_shares(roster, machines, plan.needed, in_shares=in_shares):
        ready = joined | stay if plan.epoch == roster.epoch else joined
    elif plan.epoch in {b"", IN_SHARES, roster.epoch}:
        raise RosterError("these members do not have their own key shares yet")
    else:
        # A member that was offline or has a different peer list can get its share at the next resharing, provided that
        # the others can tolerate one failure until then.
        ready = joined | stay if len(joined) > plan.needed else joined
    if missing := [member.id for member in plan.members if member.id not in ready]:
        raise RosterError(f"{', '.join(missing)}: not ready to sign")


def _keeps_shares(roster: Roster, machines: tuple[Machine, ...], needed: int, *, in_shares: bool) -> bool:
    """Return True if the proposed members can sign with their existing key material (the whole key or shares)."""
    same = needed == roster.needed and {*machines} == {Machine(member.id, member.identity) for member in roster.members}
    return same or not (roster.epoch or in_shares)


# -------------------------------------------------------------------------------------------------------- closed guards


class PromiseRecord(Struct, frozen=True):
    """The state that a guard stores from its first promise until it installs the next roster.

    Each method either raises `RosterError` or returns the new state, which must be durable before the response is sent.
    `outgoing` is the roster under which the guard no longer accepts votes; `approved` is the plan that closed it.
    """

    outgoing: Roster = field(name="left")
    promised: int = LEGACY_BALLOT
    approved: ApprovedPlan | None = None
    agreed: Choice | None = None
    voted: LastVote | None = None

    def promise(self, ballot: int, approved: ApprovedPlan | None) -> PromiseRecord:
        """Promise a ballot. A guard that is far behind promises a lower ballot, and the leader retries."""
        if ballot <= self.promised:
            raise RosterError(f"this guard has already made a promise for attempt {self.promised}")
        ballot = min(ballot, self.promised + MAX_BALLOT_INCREMENT)
        return replace(self, promised=ballot, approved=approved or self.approved)

    def agree(self, choice: Choice) -> PromiseRecord:
        """Agree to a roster that the caller has independently derived with `derive_successor`."""
        self._check(choice)
        if self.agreed is not None and self.agreed.ballot == choice.ballot and self.agreed != choice:
            raise RosterError("this guard has already agreed to a different membership in this attempt")
        return replace(self, agreed=choice)

    def vote(self, choice: Choice, agreements: tuple[SignedStatement, ...]) -> PromiseRecord:
        """Vote for a roster that a quorum has agreed to."""
        self._check(choice)
        if not reach_quorum(agreements, Agreement, self.outgoing, choice):
            raise RosterError("too few members agreed")
        if self.voted is not None and self.voted.choice.ballot == choice.ballot and self.voted.choice != choice:
            raise RosterError("this guard has already voted for a different membership")
        return replace(
            self, voted=LastVote(choice, tuple(for_choice(agreements, Agreement, self.outgoing, choice).values()))
        )

    def _check(self, choice: Choice) -> None:
        if not choice.roster.follows(self.outgoing) or choice.ballot != self.promised:
            raise RosterError("the membership or attempt is not the one that this guard promised")


# --------------------------------------------------------------------------------------------------------------- proofs


class MembershipProof(Struct, frozen=True):
    """An elected roster, with the previous members' votes as proof and the operators' approvals."""

    before: Roster
    roster: Roster
    ballot: int
    votes: OnePerMember
    approvals: OnePerMember = ()

    def check(self, before: Roster) -> None:
        """Raise `RosterError` unless a quorum of `before` voted for this roster as its successor.

        The caller supplies its own copy of `before`, because an older release's roster hash does not cover `needed`.
        """
        roster = self.roster
        if not roster.follows(before):
            raise RosterError(f"membership version {roster.id} is not the successor of {before.id}")
        if not reach_quorum(self.votes, MembershipVote, before, Choice(self.ballot, roster)):
            raise RosterError(f"membership version {roster.id} has too few votes")

    def check_for_new_guard(self, typed: frozenset[bytes]) -> None:
        """Raise `RosterError` unless a new guard, which has no roster yet, can trust this proof.

        Anyone can fabricate members and their votes, so if the operator entered any identities on this host (`typed`),
        at least one voter must be among them.
        """
        if not self.before.is_sound:
            raise RosterError("it was chosen by fewer than a majority")
        if typed and typed.isdisjoint(vote.identity for vote in self.counted().votes):
            raise RosterError(
                "none of the members that voted for it is in this replica's peer list; add their entries to the list"
            )
        self.check(self.before)

    def counted(self) -> MembershipProof:
        """Return a copy with only the statements that count: at most one vote and one approval per member."""
        before = self.before
        votes = for_choice(self.votes, MembershipVote, before, Choice(self.ballot, self.roster))
        approvals = counted(self.approvals, Approval, before, before.members, lambda _one: True)
        return replace(self, votes=tuple(votes.values()), approvals=tuple(approvals.values()))


def follow(known: Roster, chain: Iterable[MembershipProof]) -> tuple[MembershipProof, ...]:
    """Return the verified proofs that lead from `known` to the newest roster.

    Raises `RosterError` if there are none.
    """
    missed: list[MembershipProof] = []
    after = {elected.roster.previous: elected for elected in chain}
    while (elected := after.get(known.id.hash)) is not None:
        elected.check(known)
        known = elected.roster
        missed.append(elected)
    if not missed:
        raise RosterError(f"no successor of membership version {known.id} was found")
    return tuple(missed)
