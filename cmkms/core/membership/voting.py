"""A guard that also takes part in membership changes, making its promises and votes durable before it responds.

Every request carries its own justification: the other members' statements and the operators' approvals. The guard
derives the result independently, so a leader cannot make it vote for two rosters in one ballot or accept votes under a
roster that was not elected.
"""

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
        """Load the promise record, in case the guard restarted in the middle of a membership change."""
        self._closed = None if self._file is None else read_promise_record(self._files, self._file.record)
        if self._closed is not None:
            self._members = self._closed.outgoing.members
        # `elected` is needed for every signature share, so it is cached until the roster changes.
        self._elected_hash = b""
        self._elected_cached_for = NO_ROSTER

    @property
    def closed(self) -> PromiseRecord | None:
        """The guard's promises and votes since it closed, or None while it accepts votes under its roster."""
        return self._closed

    @property
    def elected(self) -> bytes:
        """The roster hash that every signature share is bound to, or empty if the roster has no proof of election.

        The first access under each roster reads the stored proofs from disk.
        """
        roster_id = NO_ROSTER if self.record is None else self.record.roster_id
        if self._elected_cached_for == roster_id:
            return self._elected_hash
        try:
            proofs = read_rosters(self._files)
        except OperatorError:
            return b""  # This is not cached, because the file may become readable again.
        is_proven = any(proof.roster.id == roster_id for proof in proofs)
        self._elected_hash = roster_id.hash if is_proven else b""
        self._elected_cached_for = roster_id
        return self._elected_hash

    def check_room(self) -> None:
        """Raise `DiskError` if there is not enough disk space for a membership change."""
        check_room(self._files, self._disk)

    def next_promise(self, roster: Roster, ballot: int, approved: ApprovedPlan | None) -> PromiseRecord:
        """Return the promise that the guard would make, without storing it.

        An open guard requires an approved plan. Its approvals are not verified here: see `check_approved`.
        """
        closed = self.closed
        if closed is not None and closed.outgoing.id == roster.id:
            return closed.promise(ballot, approved)
        record = self._usable_record()
        if not self._may_vote_in(record, roster) or not roster.is_sound:
            raise RosterError(f"this guard belongs to membership version {record.roster_id}")
        if not record.custody.is_ours:
            # The new members would not know what the other signer has signed.
            transfer = "exported to" if record.is_exported else "taken by"
            raise RosterError(
                f"the key was {transfer} another signer; once that signer is permanently stopped, reclaim the key with "
                "`cmkms cluster activate`"
            )
        if approved is None:
            raise RosterError("no membership change has been approved")
        return PromiseRecord(roster).promise(ballot, approved)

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
        promises: Iterable[SignedStatement],
        approved: ApprovedPlan | None,
        sign: Sign,
        *,
        signed: HRS,
        in_shares: bool,
    ) -> SignedStatement:
        """Agree to the roster that follows from the members' statements, provided that the operators approved it.

        `signed` is the highest HRS with a known signature. For `in_shares`, see `approvals_needed`.
        """
        # Exhaust the iterable before reading any state, because a generator could call back into this guard.
        promises = tuple(promises)
        closed = self._promised
        outgoing = closed.outgoing
        plan = plan_of(choice.roster)
        reported = statements(promises, outgoing, choice.ballot)
        derived = derive_successor(outgoing, choice.ballot, reported, plan, signed)
        if derived != choice.roster:
            raise RosterError("the proposed membership does not follow from the members' statements")
        # Finishing an earlier ballot or canceling the change needs no approval. Otherwise an expired approval would
        # leave the guards closed.
        finishes_earlier_ballot = binding_roster(reported) is not None
        cancels_change = plan == outgoing.unchanged_plan
        needs_approval = not (finishes_earlier_ballot or cancels_change)
        if needs_approval:
            if approved is None or approved.plan != plan:
                raise RosterError("this membership has not been approved")
            watermarks = {self._files.member_id: self._usable_record().hrs}
            check_approved(approved, outgoing, self._clocks.wall(), watermarks, in_shares=in_shares)
        agreed = closed.agree(choice)
        self._store_promise(agreed)
        return sign(Agreement(roster=outgoing.id.hash, ballot=choice.ballot, next=choice.roster.id.hash))

    @updates_guard(RosterError)
    def vote(self, choice: Choice, agreements: tuple[SignedStatement, ...], sign: Sign) -> SignedStatement:
        """Vote for a roster that a quorum has agreed to."""
        closed = self._promised.vote(choice, agreements)
        self._store_promise(closed)
        return sign(MembershipVote(roster=closed.outgoing.id.hash, ballot=choice.ballot, next=choice.roster.id.hash))

    @updates_guard(RosterError)
    def install(
        self, known: Roster | None, proofs: tuple[MembershipProof, ...], approval: SignedStatement | None = None
    ) -> None:
        """Install the newest of these rosters and start accepting votes under it, above all earlier signatures.

        The roster's starting point is too low if it came from restored guards, so installing it never verifies a guard.
        A watermark reset may move the guard back, and vouches for it (`Vouched`) if the proof includes `approval`.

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
        earlier = [proof for proof in proofs if proof.roster.number < roster.number]
        history = tuple(proof.counted() for proof in (*earlier, *missed))
        store_rosters(self._files, self._disk, history)
        old_watermark = Watermark(record.hrs, record.sign_bytes)
        new_watermark = watermark_after_install(old_watermark, [proof.roster for proof in missed])
        if self.verifier.trust.has_doubt:
            # A stored vote is repeated without proof. This one may be unsigned, and conflict with a vote that restored
            # guards have forgotten. That includes the guard's own vote, for which a smaller majority could now suffice.
            new_watermark = Watermark(new_watermark.hrs)
        self._enter(roster, new_watermark)
        self._closed = None
        self._arm(roster.members, link=roster.link)
        # An approval from this process shows that the reset is happening now, and is not replayed from a restored disk.
        if roster.lowered and approval in missed[-1].approvals:
            self.verifier.apply(Vouched())
            self.verifier.sync_with_record(self._usable_record())
        remove_promise_records(self._files)

    # -------------------------------------------------------------------------------------------------------- internals

    @property
    def _promised(self) -> PromiseRecord:
        """The promise record. Raises `RosterError` if the guard is not closed."""
        if self.closed is None:
            raise RosterError("this guard has not made a promise")
        return self.closed

    def _may_vote_in(self, record: GuardRecord, roster: Roster) -> bool:
        """Return True if this guard may vote: it is active under `roster`, or it is new and replaces a lost member."""
        if record.armed:
            return record.roster_id == roster.id
        if record.roster_id != NO_ROSTER:
            return False
        listed = roster.member(self._files.member_id)
        if listed is None:
            return False
        is_replacement = listed.identity == self._files.identity and listed.file_id != record.file_id
        # The lost guard may already have responded in the same ballot, and its replacement could contradict it.
        size = len(roster.members)
        tolerates_false_statement = max_false_statements(size, roster.needed, responses=size) > 0
        return is_replacement and tolerates_false_statement

    def _store_promise(self, closed: PromiseRecord) -> None:
        """Durably replace the promise record with `closed`, and stop accepting votes under its outgoing roster."""
        self._usable_record()  # This raises if the guard is disabled, before anything is written.
        digest = store_promise_record(self._files, self._disk, closed)
        # This write is the commit point. Until a roster is installed, the guard's roster ID names the promise record.
        self._stop_answering(RosterId(closed.outgoing.number + 1, digest))
        self._closed = closed
        remove_promise_records(self._files, keep=digest)

    def _missed_proofs(
        self, record: GuardRecord, known: Roster | None, proofs: tuple[MembershipProof, ...]
    ) -> tuple[MembershipProof, ...]:
        """Verify and return the proofs from this guard's roster to the newest. A new guard gets only the last proof."""
        if not proofs:
            raise RosterError("no membership proof was provided")
        last = proofs[-1]
        if _is_new(record):
            last.check_for_new_guard(self._files.typed)
            return (last,)
        is_half_installed = self.closed is None and not record.armed
        if is_half_installed and record.roster_id == last.roster.id:
            # A crash interrupted the installation, after the guard had verified this roster and entered it.
            last.check(last.before)
            return (last,)
        return follow(self._current_roster(record, known, proofs), proofs)

    def _current_roster(self, record: GuardRecord, known: Roster | None, proofs: tuple[MembershipProof, ...]) -> Roster:
        """Find the roster that this guard belongs to, since its record holds only an ID. May raise `RosterError`."""
        roster_id = record.roster_id
        candidates = [proof.before for proof in proofs]
        if known is not None:
            # Prefer the replica's own copy, because a roster's hash does not always cover its quorum size.
            candidates.insert(0, known)
        if self.closed is not None:
            roster_id = self.closed.outgoing.id  # The ID in a closed guard's record names its promise record instead.
            candidates.append(self.closed.outgoing)
        for candidate in candidates:
            if candidate.id == roster_id and candidate.is_sound:
                return candidate
        raise RosterError(f"no successor of membership version {roster_id} was found")


def _is_new(record: GuardRecord) -> bool:
    """Return True if the guard has never been active, and has not taken part in a membership change either."""
    return not record.armed and record.roster_id.number <= FIRST_ROSTER


def _shrinks_majority(proof: MembershipProof) -> bool:
    """Return True if a majority gets smaller, so that guards which all missed a vote could form the new one."""
    return majority(len(proof.roster.members)) < majority(len(proof.before.members))
