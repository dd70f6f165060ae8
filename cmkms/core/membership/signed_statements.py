"""The signed statements that replicas exchange in a membership change, and the state that a closed guard stores.

Each statement names its roster and is signed with its replica's identity key, so anyone can verify it later. The signed
message has a domain separation prefix and is never 32 raw bytes, because SecretConnection signs such challenges with
the same key.

Only statements that count, one per member, are stored and forwarded (see `_first_per_member`). This module performs
no I/O.
"""

import hashlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import lru_cache
from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct, field
from msgspec.structs import replace
from nacl.exceptions import BadSignatureError
from nacl.signing import SigningKey, VerifyKey

from cmkms.core.guard.initial_watermark import sanitized_watermark
from cmkms.core.guard.roster import IN_SHARES, MAX_ROSTER_MEMBERS, Plan, Roster, Watermark, is_valid_membership
from cmkms.core.guard.roster_id import Member
from cmkms.core.json_text import unpack
from cmkms.core.membership.rules import LEGACY_BALLOT, MAX_BALLOT_INCREMENT, Choice, RosterError, Statement, plan_of
from cmkms.core.votes.hrs import HRS

_DOMAIN: Final = b"cmkms roster statement v1\n"
APPROVED_SECONDS: Final = 24 * 3600
"""How long an approval is valid, and how far ahead the approving replica's clock may be."""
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


def _machines_of(members: Iterable[Member]) -> tuple[Machine, ...]:
    return tuple(Machine(member.id, member.identity) for member in members)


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


def _change_of(plan: Plan) -> tuple[tuple[Machine, ...], int, HRS | None]:
    """Return the `Approval.change` that `plan` needs. Operators approve replicas, not guard files or key shares."""
    return _machines_of(plan.members), plan.needed, plan.lowers_to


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
    """A member's promise for a ballot. It reports the member's guard file, watermark and last vote for a roster."""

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
    """A member's vote for a roster. A quorum of votes in one ballot (`is_quorum_for`) proves that it is in effect."""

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
_BODY: Final = msgspec.msgpack.Decoder(Body)
Sign = Callable[[Body], SignedStatement]


def signs(seed: bytes) -> Sign:
    """Return a function that signs statements with the identity key derived from `seed`."""
    key = SigningKey(seed)

    def sign(body: Body) -> SignedStatement:
        data = msgspec.msgpack.encode(body)
        signature = key.sign(_DOMAIN + data).signature
        return SignedStatement(body=data, key=bytes(key.verify_key), signature=signature)

    return sign


def progress_in(signed: SignedStatement) -> GuardProgress | None:
    """Decode a `GuardProgress` statement without verifying its signature. Return None for any other kind."""
    try:
        body = unpack(_BODY, signed.body)
    except ValueError:
        return None
    return body if isinstance(body, GuardProgress) else None


def _verify(signed: SignedStatement) -> None:
    """Raise if the signature is invalid."""
    VerifyKey(signed.key).verify(_DOMAIN + signed.body, signed.signature)


_verify_once: Final = lru_cache(maxsize=4096)(_verify)
"""Caches the successful checks. A change rereads its statements at every step, and there may be hundreds of keys."""


def read[Kind: Body](signed: SignedStatement, kind: type[Kind], roster: bytes) -> Kind:
    """Verify and decode a statement of the given kind about the given roster, or raise `RosterError`."""
    try:
        body = unpack(_BODY, signed.body)
        if msgspec.msgpack.encode(body) != signed.body:
            raise RosterError("the statement is not canonically encoded")
        if not isinstance(body, kind) or body.roster != roster:
            raise RosterError("the statement is of the wrong kind or refers to another membership")
        # Every reconnection brings a new statement of progress, which is read only once and would fill the cache.
        verify = _verify if kind is GuardProgress else _verify_once
        verify(signed)
    except (BadSignatureError, ValueError, TypeError) as error:
        raise RosterError(f"the statement is not validly signed: {error}") from error
    return body


def read_all[Kind: Body](signed: Iterable[SignedStatement], kind: type[Kind], roster: Roster) -> dict[str, Kind]:
    """Return the last valid statement by each of the roster's members, keyed by member ID, and ignore all others."""
    return {member.id: statement for member, statement in _valid_statements(signed, kind, roster, roster.members)}


def _valid_statements[Kind: Body](
    signed: Iterable[SignedStatement], kind: type[Kind], roster: Roster, members: Iterable[Member]
) -> Iterator[tuple[Member, Kind]]:
    """Yield every valid statement by these members, each with its author.

    A member may appear more than once, so that a replayed statement cannot mask a newer one.
    """
    by_identity = {member.identity: member for member in members}
    for statement in signed:
        member = by_identity.get(statement.identity)
        if member is None:
            continue
        try:
            body = read(statement, kind, roster.id.hash)
        except RosterError:
            continue
        yield member, body


def _first_per_member[Kind: Body](
    signed: Iterable[SignedStatement],
    kind: type[Kind],
    roster: Roster,
    members: Iterable[Member],
    counts: Callable[[Kind], bool],
) -> dict[str, SignedStatement]:
    """Return each member's first valid statement that satisfies `counts`, keyed by member ID."""
    by_member: dict[str, SignedStatement] = {}
    members = tuple(members)
    for statement in signed:
        # Validate one statement at a time, because the result needs the signed form and not just the body.
        for member, body in _valid_statements([statement], kind, roster, members):
            if member.id not in by_member and counts(body):
                by_member[member.id] = statement
    return by_member


def for_choice[Backing: (Agreement, MembershipVote)](
    signed: Iterable[SignedStatement], kind: type[Backing], roster: Roster, choice: Choice
) -> dict[str, SignedStatement]:
    """Return the agreements to `choice` or the votes for it, keyed by member ID."""
    expected = (choice.ballot, choice.roster.id.hash)

    def backs_choice(body: Agreement | MembershipVote) -> bool:
        return (body.ballot, body.next) == expected

    return _first_per_member(signed, kind, roster, roster.members, backs_choice)


def is_quorum_for[Backing: (Agreement, MembershipVote)](
    signed: Iterable[SignedStatement], kind: type[Backing], roster: Roster, choice: Choice
) -> bool:
    """Return True if a quorum of `roster` has agreed to `choice` or, for votes, has put it into effect."""
    supporters = set(for_choice(signed, kind, roster, choice))
    return roster.is_ballot_quorum(plan_of(choice.roster), supporters)


def statements(signed: Iterable[SignedStatement], roster: Roster, ballot: int) -> list[Statement]:
    """Return the statements of the members that promised `ballot`, dropping any whose vote lacks its agreements."""
    reported: list[Statement] = []
    for member, promise in _valid_statements(signed, Promise, roster, roster.members):
        if promise.ballot != ballot:
            continue
        voted = None
        if promise.voted is not None:
            if not _is_justified(promise.voted, roster):
                continue
            voted = promise.voted.choice
        # The next roster may start at this watermark, so drop any sign-bytes that a guard could not have accepted.
        watermark = sanitized_watermark(promise.watermark, roster.key_id)
        is_replacement = promise.file_id != member.file_id
        reported.append(Statement(member.id, ballot, watermark, voted, is_replacement))
    return reported


def _is_justified(voted: LastVote, roster: Roster) -> bool:
    """Return True if a reported vote is for a successor of `roster` that a quorum had agreed to."""
    choice = voted.choice
    if choice.ballot == LEGACY_BALLOT:
        # Older releases collected no agreements, so only the link to `roster` can be checked.
        return choice.roster.previous == roster.id.hash
    return choice.roster.follows(roster) and is_quorum_for(voted.agreements, Agreement, roster, choice)


# ------------------------------------------------------------------------------------------------------- approved plans


class ApprovedPlan(Struct, frozen=True):
    """A plan, its operators' approvals and a join statement from each replica that has a new guard file."""

    plan: Plan
    approvals: OnePerMember = ()
    joins: OnePerMember = ()

    def counted(self, roster: Roster) -> ApprovedPlan:
        """Return a copy with only the statements that count: at most one of each kind per member."""
        plan = self.plan
        change = _change_of(plan)

        def approves_plan(approval: Approval) -> bool:
            return approval.change == change

        def joins_plan(join: JoinStatement) -> bool:
            return join.member in plan.members and join.epoch == plan.epoch

        approvals = _first_per_member(self.approvals, Approval, roster, roster.members, approves_plan)
        joins = _first_per_member(self.joins, JoinStatement, roster, plan.members, joins_plan)
        return ApprovedPlan(plan, tuple(approvals.values()), tuple(joins.values()))


def approvals_needed(
    roster: Roster, machines: Iterable[Machine], needed: int, *, lowers: bool, in_shares: bool = False
) -> int:
    """Return how many members' operators must approve a change to `machines` with a quorum size of `needed`.

    Set `in_shares` if the key was split after this roster was elected, in which case the roster has no epoch.
    """
    if lowers:
        return len(roster.members)  # A watermark reset lets heights be signed again.
    if _needs_resharing(roster, tuple(machines), needed, in_shares=in_shares):
        return roster.needed  # Otherwise one compromised host could have the key dealt to replicas that it controls.
    return 1


def check_approved(
    approved: ApprovedPlan, roster: Roster, now: float | None, watermarks: Mapping[str, HRS], *, in_shares: bool = False
) -> None:
    """Raise `RosterError` if the plan is invalid, has too few approvals or lacks a required join statement.

    `now` is the Unix time, or None to accept approvals of any age.
    `watermarks` is keyed by member ID and includes at least the local guard; a member's approval of a watermark
    reset is void once its guard has accepted anything else. For `in_shares`, see `approvals_needed`.
    """
    plan = approved.plan
    if not is_valid_membership(plan.members, plan.needed):
        raise RosterError("the proposed membership is invalid")
    approvers = _approvers(approved, roster, now, watermarks)
    is_reset = plan.lowers_to is not None
    required = approvals_needed(roster, _machines_of(plan.members), plan.needed, lowers=is_reset, in_shares=in_shares)
    if len(approvers) < required:
        raise RosterError(f"{len(approvers)} of {required} approvals")
    ready = _ready_members(approved, roster, in_shares=in_shares)
    missing = [member.id for member in plan.members if member.id not in ready]
    if missing:
        raise RosterError(f"{', '.join(missing)}: not ready to sign")


def _approvers(approved: ApprovedPlan, roster: Roster, now: float | None, watermarks: Mapping[str, HRS]) -> set[str]:
    """Return the IDs of the members whose approval of the plan is still valid."""
    change = _change_of(approved.plan)
    is_reset = approved.plan.lowers_to is not None
    approvers: set[str] = set()
    for member, approval in _valid_statements(approved.approvals, Approval, roster, roster.members):
        if approval.change != change:
            continue
        is_recent = now is None or abs(now - approval.at) <= APPROVED_SECONDS
        if not is_recent:
            continue
        # A guard that has moved since the approval shows that the chain is still running, so a reset is unsafe.
        # A member that is missing from `watermarks` is assumed not to have moved.
        current_watermark = watermarks.get(member.id, approval.watermark)
        if is_reset and current_watermark != approval.watermark:
            continue
        approvers.add(member.id)
    return approvers


def _ready_members(approved: ApprovedPlan, roster: Roster, *, in_shares: bool) -> set[str]:
    """Return the IDs of the plan's members that have sent a join statement or need none.

    Raises `RosterError` if the plan needs new key shares but does not name any.
    """
    plan = approved.plan
    joined = {
        member.id
        for member, join in _valid_statements(approved.joins, JoinStatement, roster, plan.members)
        if (join.member, join.epoch) == (member, plan.epoch)
    }
    if _needs_resharing(roster, _machines_of(plan.members), plan.needed, in_shares=in_shares):
        # An empty epoch stands for the whole key, and `IN_SHARES` for shares that the roster does not identify.
        names_new_shares = plan.epoch not in {b"", IN_SHARES, roster.epoch}
        if not names_new_shares:
            raise RosterError("these members do not have their own key shares yet")
        # A member that was offline or has a different peer list can get its share at the next resharing, provided that
        # the others can tolerate one failure until then.
        staying_may_be_absent = len(joined) > plan.needed
    else:
        # A member that keeps both its guard file and its key or share has nothing new to attest.
        staying_may_be_absent = plan.epoch == roster.epoch
    if staying_may_be_absent:
        return joined | roster.staying(plan)
    return joined


def _needs_resharing(roster: Roster, machines: tuple[Machine, ...], needed: int, *, in_shares: bool) -> bool:
    """Return True if the key is split into shares, and the change alters their holders or their threshold."""
    is_split = bool(roster.epoch) or in_shares
    if not is_split:
        return False
    changes_threshold = needed != roster.needed
    changes_holders = set(machines) != set(_machines_of(roster.members))
    return changes_threshold or changes_holders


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
        """Promise a ballot. A guard that is far behind promises a lower ballot, and the leader retries.

        If `approved` is None, the record keeps the plan that it already has.
        """
        if ballot <= self.promised:
            raise RosterError(f"this guard has already made a promise for attempt {self.promised}")
        ballot = min(ballot, self.promised + MAX_BALLOT_INCREMENT)
        return replace(self, promised=ballot, approved=approved or self.approved)

    def agree(self, choice: Choice) -> PromiseRecord:
        """Agree to a roster that the caller has independently derived with `derive_successor`."""
        self._check(choice)
        if self.agreed is not None and self.agreed.conflicts_with(choice):
            raise RosterError("this guard has already agreed to a different membership in this attempt")
        return replace(self, agreed=choice)

    def vote(self, choice: Choice, agreements: tuple[SignedStatement, ...]) -> PromiseRecord:
        """Vote for a roster that a quorum has agreed to."""
        self._check(choice)
        if not is_quorum_for(agreements, Agreement, self.outgoing, choice):
            raise RosterError("too few members agreed")
        if self.voted is not None and self.voted.choice.conflicts_with(choice):
            raise RosterError("this guard has already voted for a different membership")
        # Later promises report this vote, and count only if they can show its agreements.
        justification = for_choice(agreements, Agreement, self.outgoing, choice)
        return replace(self, voted=LastVote(choice, tuple(justification.values())))

    def _check(self, choice: Choice) -> None:
        """Raise `RosterError` unless `choice` proposes a successor of the outgoing roster in the promised ballot."""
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
        if not is_quorum_for(self.votes, MembershipVote, before, Choice(self.ballot, roster)):
            raise RosterError(f"membership version {roster.id} has too few votes")

    def check_for_new_guard(self, trusted: frozenset[bytes]) -> None:
        """Raise `RosterError` unless a new guard, which has no roster yet, can trust this proof.

        `trusted` holds the identities that the operator entered on this host. Anyone can fabricate members and their
        votes, so unless the set is empty, at least one voter must be in it.
        """
        if not self.before.is_sound:
            raise RosterError("it was chosen by fewer than a majority")
        if trusted and trusted.isdisjoint(vote.identity for vote in self.counted().votes):
            raise RosterError(
                "none of the members that voted for it is in this replica's peer list; add their entries to the list"
            )
        self.check(self.before)

    def counted(self) -> MembershipProof:
        """Return a copy with only the statements that count: at most one vote and one approval per member."""
        before = self.before
        votes = for_choice(self.votes, MembershipVote, before, Choice(self.ballot, self.roster))
        # The votes alone prove the roster, so a validly signed approval is kept whichever change it names.
        approvals = _first_per_member(self.approvals, Approval, before, before.members, counts=lambda _approval: True)
        return replace(self, votes=tuple(votes.values()), approvals=tuple(approvals.values()))


def follow(known: Roster, proofs: Iterable[MembershipProof]) -> tuple[MembershipProof, ...]:
    """Return the verified proofs that lead from `known` to the newest roster.

    Raises `RosterError` if there are none, or if any proof along the way is invalid.
    """
    by_predecessor = {proof.roster.previous: proof for proof in proofs}
    verified: list[MembershipProof] = []
    current = known
    while current.id.hash in by_predecessor:
        proof = by_predecessor[current.id.hash]
        proof.check(current)
        verified.append(proof)
        current = proof.roster
    if not verified:
        raise RosterError(f"no successor of membership version {known.id} was found")
    return tuple(verified)
