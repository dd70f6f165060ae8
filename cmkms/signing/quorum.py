"""Quorum counting: track which guards have accepted the same bytes until a majority is reached or impossible.

A **pending vote** covers one HRS. Every guard, including the local one, is asked to accept it. `answered` receives
their responses along with the authenticated identity, and ignores any that do not echo the request.

A new leader first reads the guards' watermarks (a **peek**) and waits for a majority to respond before proposing
anything. If a guard has already accepted the same vote with a different timestamp, the leader proposes that variant.
After that, it switches variants only if its own can no longer win, meaning that more than n - q guards have other
variants (with n members and a quorum of q). As a result, no HRS becomes unsignable when a leader crashes (see
docs/design/SAFETY_REVIEW.md#liveness).

A guard that is silent or refuses temporarily is asked again. A vote ends either as `Granted` or with a final refusal
backed by more than n - q guards. This module performs no I/O.
"""

from collections.abc import Callable, Iterable
from typing import Final

from cmkms.common.timer import Handle, Timer
from cmkms.core.guard.decide import Accepted, Refused, RefusedBecause, TimestampDiffers
from cmkms.core.guard.messages import Accept, Answered, Outranked, Peek, Peeked, digest_of
from cmkms.core.guard.roster import Roster
from cmkms.core.key import Granted
from cmkms.core.votes.hrs import HRS
from cmkms.core.votes.signbytes import differ_only_in_timestamp
from cmkms.problems import Problem
from cmkms.problems.network import GuardUnavailable, TooFewGuards
from cmkms.signing.pending_votes import PendingVote, preferred

ASK_AGAIN_SECONDS: Final = 0.1
"""The retry interval for guards that are silent or refuse temporarily. It is well within a node's 5 s timeout."""

SKIPPED_SECONDS: Final = 1.0
"""How long to wait for disconnected guards if other guards are skipping the height. The chain advances meanwhile."""

_PEEKS_KEPT: Final = 1000
"""The window of request IDs within which peeks are tracked. Late responses to older peeks are ignored."""

_TEMPORARY: Final = frozenset({RefusedBecause.NOT_READY, RefusedBecause.DISABLED, RefusedBecause.ROSTER})
"""Refusals that are temporary, so the request is held."""


class MajorityQuorum:
    """The quorum of one key's guards under one roster. It sends requests only between `lead` and `step_down`."""

    def __init__(  # noqa: PLR0913 - the last three are only for observability
        self,
        me: str,
        roster: Roster,
        ask: Callable[[str, Accept | Peek], object],
        timer: Timer,
        *,
        first_rpc: int = 1,
        clock: Callable[[], float],
        on_granted: Callable[[float], None],
        on_blocked: Callable[[HRS], None],
    ) -> None:
        """Create the quorum.

        `ask` sends a request to a guard, possibly the local one, and must return before `answered` gets the response.
        `first_rpc` is random, so that responses meant for an earlier process are ignored. `clock` has no effect on
        safety.
        """
        self._me = me
        self._roster = roster
        self._key_id = roster.key_id
        self._key_hash = roster.key_hash
        self._roster_id = roster.id
        self._members = {member.id: member for member in roster.members}
        self._quorum_size = roster.needed
        self._order = self._in_order(sorted(self._members))
        self._max_missing = len(self._members) - self._quorum_size
        self._send = ask
        self._timer = timer
        self._last_request_id = first_rpc
        self.term: int | None = None
        """The term in which this replica is the leader, or None."""
        self._watermarks: dict[str, Peeked] = {}
        self._pending_peeks: dict[int, str] = {}
        """The member to which each unanswered `Peek` was sent, by request ID."""
        self._votes: dict[HRS, PendingVote] = {}
        self._votes_by_request_id: dict[int, PendingVote] = {}
        self._disconnected: set[str] = {member for member in self._members if member != me}
        self._refusals: dict[str, str] = {}
        """Why each connected guard is unavailable for now. The final refusals of a vote are kept in that vote."""
        self._not_ready: dict[str, str] = {}
        """Each guard's last `NOT_READY` refusal. It is current only while `_refusals` has the same entry."""
        self._retry_timer: Handle | None = None
        self._clock = clock
        self._on_granted = on_granted
        """Called with the seconds from sending the request to reaching a majority."""
        self._on_blocked = on_blocked
        """Called repeatedly while a vote waits for a disconnected guard because others have a conflicting vote."""

    def _in_order(self, members: list[str]) -> list[str]:
        """Return the members in the order in which to ask them, given the remote ones from fastest to slowest.

        The local guard's write blocks the event loop. It goes right after the remote guards that complete a quorum with
        it, so that all of their writes overlap.
        """
        remote = [member for member in members if member != self._me]
        local = [self._me] if self._me in self._members else []
        remote_needed = self._quorum_size - 1
        return [*remote[:remote_needed], *local, *remote[remote_needed:]]

    # ------------------------------------------------------------------------------------------ called on lease changes

    def lead(self, term: int) -> None:
        """Start leading: read the guards' watermarks, then propose the pending votes."""
        self.term = term
        for vote in self._votes.values():
            self._reopen(vote)
        self._refusals.clear()
        self.refresh_watermarks()

    def step_down(self) -> None:
        """Stop leading and drop the pending votes, which will be sent to the new leader."""
        self.term = None
        for vote in tuple(self._votes.values()):
            self._close(vote)
        if self._retry_timer is not None:
            self._retry_timer.cancel()
            self._retry_timer = None

    # --------------------------------------------------------------------------------------------- called by the signer

    def propose(self, vote: PendingVote) -> None:
        """Ask the guards to accept a vote. Its `on_decided` callback gets the result, possibly before this returns.

        The result may be for a variant with a different timestamp that a guard had already accepted.
        """
        former = self._votes.get(vote.hrs)
        if former is not None:
            self._close(former)
        self._votes[vote.hrs] = vote
        self._start(vote)

    def forget(self, hrs: HRS) -> None:
        """Drop a vote that has no waiting requests, and reread the watermarks in case some guards accepted it."""
        vote = self._votes.get(hrs)
        if vote is not None:
            self._close(vote)
            if vote.is_proposed:
                self.refresh_watermarks()

    @property
    def order(self) -> tuple[str, ...]:
        """The guards in the order in which they are asked, fastest first."""
        return tuple(self._order)

    @property
    def waiting_for(self) -> Problem | None:
        """The reason votes are being held, or None if a majority is responding."""
        problems = self.problems
        if len(problems) <= self._max_missing:
            return None
        unavailable = tuple(GuardUnavailable(member, reason) for member, reason in sorted(problems.items()))
        return TooFewGuards(self._quorum_size, len(self._members), unavailable)

    @property
    def not_ready(self) -> dict[str, str]:
        """The guards that are not ready to accept a vote, each with the reason."""
        # An entry in `_not_ready` is outdated if the guard has reported another problem since.
        return {member: reason for member, reason in self.problems.items() if reason == self._not_ready.get(member)}

    @property
    def is_held(self) -> bool:
        """Whether votes wait only for guards that are not ready, which would hold them under any other leader too."""
        unavailable_count = len(self.problems)
        faulty_count = unavailable_count - len(self.not_ready)
        return unavailable_count > self._max_missing and faulty_count <= self._max_missing

    @property
    def problems(self) -> dict[str, str]:
        """The guards that are unavailable, each with the reason."""
        return dict.fromkeys(self._disconnected, "is not connected") | self._refusals

    # -------------------------------------------------------------------------------------------- called on peer events

    def peer_up(self, member: str) -> None:
        """Handle a peer's connection by sending all pending votes to its guard."""
        if member not in self._members:
            return
        self._disconnected.discard(member)
        if self.term is None:
            return
        self._start_all()
        if member not in self._watermarks:
            self._peek((member,))
        for vote in tuple(self._votes.values()):
            if vote.is_proposed and member not in vote.accepted and member not in vote.final_refusals:
                self._ask(vote, member)

    def peer_down(self, member: str) -> None:
        """Handle a peer's disconnection. Its earlier responses remain valid."""
        if member in self._members:
            self._disconnected.add(member)
            self._refusals.pop(member, None)

    def distrust(self, member: str) -> None:
        """Discard the responses of a guard that was rolled back."""
        self._watermarks.pop(member, None)
        self._refusals[member] = "was rolled back"
        for vote in self._votes.values():
            vote.forget(member)

    def answered(self, member: str, identity: bytes, message: Answered | Peeked) -> None:
        """Count a guard's response. `member` and `identity` have been authenticated by the connection."""
        expected = self._members.get(member)
        if expected is None:
            return
        if (expected.identity, expected.file_id) != (identity, message.file_id):
            self._refusals[member] = "has a different guard than the one in the membership"
            self._start_all()  # A vote may have been waiting to hear from this guard.
        elif isinstance(message, Peeked):
            self._handle_peek(member, message)
        else:
            self._handle_answer(member, message)

    # ------------------------------------------------------------------------------------------------------------- peek

    def refresh_watermarks(self) -> None:
        """Reread all guards' watermarks before proposing anything else."""
        self._watermarks.clear()
        self._pending_peeks.clear()
        self._peek(self._order)

    def _peek(self, members: Iterable[str]) -> None:
        if self.term is None:
            return
        for member in members:
            request_id = self._next_request_id()
            self._pending_peeks[request_id] = member
            self._send(member, Peek(request_id, self.term, self._key_id))
        self._ask_again_later()

    def _handle_peek(self, member: str, peeked: Peeked) -> None:
        if self._pending_peeks.pop(peeked.rpc, None) != member or peeked.term != self.term:
            return  # We did not send this request to this guard, or sent it in an earlier term.
        if not peeked.usable or peeked.roster_id != self._roster_id:
            self._refusals[member] = "is not active in this membership"
        else:
            self._refusals.pop(member, None)
            self._watermarks[member] = peeked
        self._start_all()

    @property
    def has_enough_watermarks(self) -> bool:
        """Whether a majority has reported its watermarks in this term, including the local guard if it is usable.

        A replica that is not in the roster needs only the members.
        """
        if self.term is None or len(self._watermarks) < self._quorum_size:
            return False
        if self._me not in self._members:
            return True
        return self._me in self._watermarks or self._me in self._refusals

    # ------------------------------------------------------------------------------------------------------- candidates

    def _start_all(self) -> None:
        if self.has_enough_watermarks:
            for vote in tuple(self._votes.values()):
                if not vote.is_proposed:
                    self._start(vote)

    def _start(self, vote: PendingVote) -> None:
        """Send a vote to the guards, unless it has to wait for their watermarks or for a conflicting vote."""
        if not self.has_enough_watermarks or len(self._disconnected) > self._max_missing:
            # A vote that only the local guard accepted could block this HRS for the next leader, so we wait.
            return
        # If a guard has already accepted this vote with another timestamp, propose that variant.
        stored = (peeked.sign_bytes for peeked in self._watermarks.values() if peeked.hrs == vote.hrs)
        variants = [variant for variant in stored if variant is not None and vote.is_answered_by(variant)]
        if variants:
            vote.sign_bytes = preferred(variants)
        unavailable = {*self._disconnected, *self._refusals}
        vote.is_proposed = not vote.is_blocked(self._watermarks, unavailable, self._max_missing, self._quorum_size)
        if vote.is_proposed:
            self._ask_all(vote)
        else:
            self._ask_again_later()

    def _ask_all(self, vote: PendingVote) -> None:
        """Send the same `Accept` request to every guard."""
        if self.term is None:
            return
        request_id = self._next_request_id()
        request = Accept(request_id, self.term, self._key_id, self._key_hash, self._roster_id, vote.sign_bytes)
        vote.accept_request = request
        vote.asked_at = self._clock()
        self._votes_by_request_id[request_id] = vote
        for member in self._order:
            self._send(member, request)
        # Compute this while the guards are writing. Their responses arrive only after we return.
        vote.digest = digest_of(vote.sign_bytes)
        self._ask_again_later()

    def _ask(self, vote: PendingVote, member: str) -> None:
        if vote.accept_request is not None:
            self._send(member, vote.accept_request)

    def _handle_answer(self, member: str, answer: Answered) -> None:
        """Record a guard's decision on the vote that it concerns, and check whether that decides the vote."""
        vote = self._votes_by_request_id.get(answer.rpc)
        if vote is None or not self._matches_request(vote, answer):
            # The slowest guard responds only after the vote has been granted. Such a late acceptance counts for no
            # vote, but does show that the guard is no longer refusing.
            if (
                member in self._refusals
                and isinstance(answer.decision, Accepted)
                and answer.roster_id == self._roster_id
            ):
                del self._refusals[member]
            return
        match answer.decision:
            case Accepted():
                vote.forget(member)
                vote.accepted[member] = answer
                may_move_up = member not in {self._me, self._order[0]}
                if may_move_up and vote.accepted.keys() <= {self._me, member}:
                    # No other remote guard has accepted yet, so this one is the fastest. From now on, ask it first.
                    self._order = self._in_order([member, *(other for other in self._order if other != member)])
            case TimestampDiffers(sign_bytes=stored):
                # Validate these bytes, because they may end up being signed instead of the requested ones.
                if not differ_only_in_timestamp(stored, vote.sign_bytes):
                    return
                vote.forget(member)
                vote.other_variants[member] = stored
            case Outranked(term=term):
                self._refusals[member] = f"is following another replica in term {term}"
                return
            case Refused(because=because) as refused if because in _TEMPORARY:
                detail = f": {refused.detail}" if refused.detail else ""
                self._refusals[member] = f"refused: {because.value}{detail}"
                if because is RefusedBecause.NOT_READY:
                    self._not_ready[member] = self._refusals[member]
                return
            case decision:
                # The guard may have accepted this vote or a variant and then a later vote. Either way, it will never
                # support this one again.
                vote.forget(member)
                vote.final_refusals[member] = decision
        self._refusals.pop(member, None)
        self._decide(vote)

    def _matches_request(self, vote: PendingVote, answer: Answered) -> bool:
        return (
            answer.digest == vote.digest
            and answer.hrs == vote.hrs
            and answer.roster_id == self._roster_id
            and answer.key_id == self._key_id
        )

    def _decide(self, vote: PendingVote) -> None:
        """Grant the vote, switch to another variant, reject the vote or keep waiting."""
        if len(vote.accepted) >= self._quorum_size:
            self._close(vote)
            vote.on_decided(vote, Granted(vote.sign_bytes, self._roster, tuple(vote.accepted.values())))
            self._on_granted(self._clock() - vote.asked_at)
            return
        opposed_count = len(vote.other_variants) + len(vote.final_refusals)
        if opposed_count <= self._max_missing:
            return  # The current variant can still win.
        variant = vote.winnable_variant(len(self._members), self._quorum_size)
        if variant is not None:
            self._drop_request(vote)
            vote.change_to(variant)
            self._ask_all(vote)
            return
        self._close(vote)
        vote.on_decided(vote, vote.why_impossible())

    def _close(self, vote: PendingVote) -> None:
        self._drop_request(vote)
        if self._votes.get(vote.hrs) is vote:
            del self._votes[vote.hrs]

    def _drop_request(self, vote: PendingVote) -> None:
        """Ignore any further responses to the vote's current request."""
        if vote.accept_request is not None:
            del self._votes_by_request_id[vote.accept_request.rpc]
            vote.accept_request = None

    def _reopen(self, vote: PendingVote) -> None:
        self._drop_request(vote)
        vote.reopen()

    # ---------------------------------------------------------------------------------------------------------- retries

    def _ask_again_later(self) -> None:
        if self._retry_timer is None:
            self._retry_timer = self._timer(ASK_AGAIN_SECONDS, self._ask_again)

    def _ask_again(self) -> None:
        """Resend every request that has no final response. This is cheap for the guards.

        Guards that already accepted are asked too, because they may since have accepted a later vote, which supersedes
        the pending vote.
        """
        self._retry_timer = None
        if self.term is None:
            return
        self._peek_again()
        self._review_blocked()
        for vote in tuple(self._votes.values()):
            self._retry(vote)
        if self._votes or not self.has_enough_watermarks:
            self._ask_again_later()

    def _peek_again(self) -> None:
        """Ask the connected guards that have not reported their watermarks, if we still need those."""
        missing = [
            member for member in self._order if member not in self._watermarks and member not in self._disconnected
        ]
        if self.has_enough_watermarks or not missing:
            return
        # Forget old unanswered requests, which would otherwise pile up while a guard is silent.
        last_ignored_id = self._last_request_id - _PEEKS_KEPT
        self._pending_peeks = {
            request_id: member for request_id, member in self._pending_peeks.items() if request_id > last_ignored_id
        }
        self._peek(missing)

    def _retry(self, vote: PendingVote) -> None:
        """Send a proposed vote again or, if a guard is skipping its height, give up after `SKIPPED_SECONDS`."""
        if not vote.is_proposed:
            return
        has_waited_long_enough = self._clock() >= vote.asked_at + SKIPPED_SECONDS
        skip_decision = vote.skip_decision if has_waited_long_enough else None
        if skip_decision is not None:
            self._close(vote)
            vote.on_decided(vote, skip_decision)
            return
        for member in self._order:
            if member not in vote.final_refusals and member not in self._disconnected:
                self._ask(vote, member)

    def _review_blocked(self) -> None:
        """Reread the watermarks for blocked votes, and let conflicting requests at the same HRS go first."""
        if not self.has_enough_watermarks or len(self._disconnected) > self._max_missing:
            return
        blocked = [hrs for hrs, vote in self._votes.items() if not vote.is_proposed]
        for hrs in blocked:
            self._peek(member for member in self._order if member not in self._disconnected)
            self._on_blocked(hrs)

    def _next_request_id(self) -> int:
        self._last_request_id += 1
        return self._last_request_id
