"""A guard that also takes part in membership changes, making its promises and votes durable before it responds.

Every request carries its own justification: the other members' statements and the operators' approvals. The guard
derives the result independently, so a leader cannot make it vote for two rosters in one ballot or accept votes under a
roster that was not elected.
"""

from __future__ import annotations

from collections.abc import Iterable

from cmkms.core.errors import OperatorError, updates_guard
from cmkms.core.guard.guard import Guard
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.roster import Roster, Watermark
from cmkms.core.guard.roster_id import FIRST_ROSTER, NO_ROSTER, RosterId, majority
from cmkms.core.guard.trust_transitions import StartingPointAdopted, Vouched, WatermarkLowered
from cmkms.core.membership.files import (
    check_room,
    read_promise_record,
    read_rosters,
    remove_promise_records,
    store_promise_record,
    store_rosters,
)
from cmkms.core.membership.rules import (
    Choice,
    RosterError,
    binding_roster,
    derive_successor,
    max_false_statements,
    plan_of,
    watermark_after_install,
)
from cmkms.core.membership.signed_statements import (
    Agreement,
    ApprovedPlan,
    MembershipProof,
    MembershipVote,
    Promise,
    PromiseRecord,
    Sign,
    SignedStatement,
    check_approved,
    follow,
    statements,
)
from cmkms.core.votes.hrs import HRS


class VotingGuard(Guard):
    """The guard for one chain and key, across successive rosters.

    Methods raise `RosterError` to refuse a request and `DiskError` if a write fails. A failed write disables the guard,
    unless it affected only an auxiliary file.
    """

    def _load(self) -> None:
        self._closed = None if self._file is None else read_promise_record(self._files, self._file.record)
        if self._closed is not None:
            self._members = self._closed.outgoing.members
        self._elected: tuple[RosterId, bytes] = NO_ROSTER, b""

    @property
    def closed(self) -> PromiseRecord | None:
        """The guard's promises and votes since it closed, or None while it accepts votes under its roster."""
        return self._closed

    @property
    def elected(self) -> bytes:
        """The roster hash that every signature share is bound to, or empty if the roster has no proof of election."""
        roster_id = NO_ROSTER if self.record is None else self.record.roster_id
        if self._elected[0] != roster_id:
            try:
                is_proven = any(proof.roster.id == roster_id for proof in read_rosters(self._files))
            except OperatorError:
                return b""
            self._elected = roster_id, roster_id.hash if is_proven else b""
        return self._elected[1]

    def check_room(self) -> None:
        """Raise `DiskError` if there is not enough disk space for a membership change."""
        check_room(self._files, self._disk)

    def next_promise(self, roster: Roster, ballot: int, approved: ApprovedPlan | None) -> PromiseRecord:
        """Return the promise that the guard would make, without storing it. An open guard requires an approved plan."""
        closed = self.closed
        if closed is None or closed.outgoing.id != roster.id:
            record = self._usable_record()
            if not self._may_vote_in(record, roster) or not roster.is_sound:
                raise RosterError(f"this guard belongs to membership version {record.roster_id}")
            if not record.custody.is_ours:
                # The new members would not know what the other signer has signed.
                raise RosterError(
                    f"the key was {'exported to' if record.is_exported else 'taken by'} another signer; once that "
                    "signer is permanently stopped, reclaim the key with `cmkms cluster activate`"
                )
            if approved is None:
                raise RosterError("no membership change has been approved")
            closed = PromiseRecord(roster)
        return closed.promise(ballot, approved)

    @updates_guard(RosterError)
    def promise(self, roster: Roster, ballot: int, approved: ApprovedPlan | None, sign: Sign) -> SignedStatement:
        """Stop accepting votes under `roster`, and return a signed promise that reports the guard's watermark."""
        closed = self.next_promise(roster, ballot, approved)
        self._store_promise(closed)
        record = self._usable_record()
        watermark = Watermark(record.hrs, record.sign_bytes)
        return sign(Promise(roster.id.hash, closed.promised, record.file_id, watermark, closed.voted))

    @updates_guard(RosterError)
    def agree(
        self,
        choice: Choice,
        shown: Iterable[SignedStatement],
        approved: ApprovedPlan | None,
        sign: Sign,
        *,
        signed: HRS,
        in_shares: bool,
    ) -> SignedStatement:
        """Agree to the roster that follows from the members' statements, provided that the operators approved it.

        `signed` is the highest HRS with a known signature. For `in_shares`, see `approvals_needed`.
        """
        shown = tuple(shown)
        closed = self._promised
        roster, plan = closed.outgoing, plan_of(choice.roster)
        reported = statements(shown, roster, choice.ballot)
        if derive_successor(roster, choice.ballot, reported, plan, signed) != choice.roster:
            raise RosterError("the proposed membership does not follow from the members' statements")
        if binding_roster(reported) is None and plan != roster.renewed:
            if approved is None or approved.plan != plan:
                raise RosterError("this membership has not been approved")
            watermarks = {self._files.member_id: self._usable_record().hrs}
            check_approved(approved, roster, self._clocks.wall(), watermarks, in_shares=in_shares)
        self._store_promise(closed.agree(choice))
        return sign(Agreement(roster.id.hash, choice.ballot, choice.roster.id.hash))

    @updates_guard(RosterError)
    def vote(self, choice: Choice, agreements: tuple[SignedStatement, ...], sign: Sign) -> SignedStatement:
        """Vote for a roster that a quorum has agreed to."""
        closed = self._promised.vote(choice, agreements)
        self._store_promise(closed)
        return sign(MembershipVote(closed.outgoing.id.hash, choice.ballot, choice.roster.id.hash))

    @updates_guard(RosterError)
    def install(
        self, known: Roster | None, proofs: tuple[MembershipProof, ...], approval: SignedStatement | None = None
    ) -> None:
        """Install the newest of these rosters and start accepting votes under it, above all earlier signatures.

        The roster's starting point is too low if it came from restored guards, so installing it never verifies a guard.

        `known` is the roster that the replica has used so far, and `approval` is one that its operator has given since
        the process started. The call can be repeated after a crash.
        """
        record = self._usable_record()
        missed = self._missed_proofs(record, known, proofs)
        roster = missed[-1].roster
        if not roster.has(self._member(record)):
            raise RosterError("it does not include this guard")
        # Do this before the first write, so that no liveness marker vouches for an interrupted installation.
        if any(proof.roster.lowered for proof in missed):
            self.verifier.apply(WatermarkLowered())
        if _is_new(record) or any(map(_shrinks_majority, missed)):
            self.verifier.apply(StartingPointAdopted())
        # `store_rosters` retains the highest numbers and the last entry for each, so the verified proofs go last.
        kept = (*(proof for proof in proofs if proof.roster.number < roster.number), *missed)
        store_rosters(self._files, self._disk, tuple(proof.counted() for proof in kept))
        watermark = Watermark(record.hrs, record.sign_bytes)
        self._enter(roster, watermark_after_install(watermark, [proof.roster for proof in missed]))
        self._closed = None
        self._arm(roster.members, link=roster.link)
        if roster.lowered and approval in missed[-1].approvals:
            self.verifier.apply(Vouched())
            self.verifier.written(self._usable_record())
        remove_promise_records(self._files)

    # -------------------------------------------------------------------------------------------------------- internals

    @property
    def _promised(self) -> PromiseRecord:
        if self.closed is None:
            raise RosterError("this guard has not made a promise")
        return self.closed

    def _may_vote_in(self, record: GuardRecord, roster: Roster) -> bool:
        """Return True if this guard may vote: it is active under `roster`, or it is new and replaces a lost member.

        The lost guard may already have responded in the same ballot, so a replacement votes only if the roster can
        tolerate a false statement.
        """
        if record.armed:
            return record.roster_id == roster.id
        lost = roster.member(self._files.member_id)
        is_ours = lost is not None and lost.identity == self._files.identity and lost.file_id != record.file_id
        count = len(roster.members)
        return record.roster_id == NO_ROSTER and is_ours and max_false_statements(count, roster.needed, count) > 0

    def _store_promise(self, closed: PromiseRecord) -> None:
        self._usable_record()
        digest = store_promise_record(self._files, self._disk, closed)
        self._stop_answering(RosterId(closed.outgoing.number + 1, digest))
        self._closed = closed
        remove_promise_records(self._files, digest)

    def _missed_proofs(
        self, record: GuardRecord, known: Roster | None, proofs: tuple[MembershipProof, ...]
    ) -> tuple[MembershipProof, ...]:
        """Return the proofs from this guard's roster to the newest roster. A new guard gets only the last proof."""
        if not proofs:
            raise RosterError("no membership proof was provided")
        last, closed = proofs[-1], self.closed
        if _is_new(record):
            last.check_for_new_guard(self._files.typed)
            return (last,)
        if closed is None and not record.armed and record.roster_id == last.roster.id:
            # A crash interrupted the installation of this roster.
            last.check(last.before)
            return (last,)
        roster_id = record.roster_id if closed is None else closed.outgoing.id
        rosters = [
            *([known] if known else []),
            *(proof.before for proof in proofs),
            *([closed.outgoing] if closed else []),
        ]
        own = next((one for one in rosters if one.id == roster_id and one.is_sound), None)
        if own is None:
            raise RosterError(f"no successor of membership version {roster_id} was found")
        return follow(own, proofs)


def _is_new(record: GuardRecord) -> bool:
    """Return True if the guard has never been active."""
    return not record.armed and record.roster_id.number <= FIRST_ROSTER


def _shrinks_majority(proof: MembershipProof) -> bool:
    return majority(len(proof.roster.members)) < majority(len(proof.before.members))
