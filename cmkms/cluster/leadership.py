"""Leader election, failover and leadership transfer.

This module wires `elections.py`, which holds the leader lease and its rules, and the replicated view to pysyncobj and
the peer connections. Everything here runs on the event loop, without threads or sockets, and safety does not depend on
it. Any exception other than a `PeerError` for an invalid message is a bug and terminates the process.
"""

from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from random import Random
from typing import Final, NamedTuple

from cmkms.cluster.codec import (
    Acknowledge,
    AnswerPreVote,
    AppendEntries,
    GrantVote,
    InstallView,
    Message,
    NewerTerm,
    RequestPreVote,
    RequestVote,
    ShareView,
    TermMessage,
    TimeoutNow,
    decode,
    encode,
)
from cmkms.cluster.elections import Election, Lease
from cmkms.cluster.pysyncobj_audit import check_audited
from cmkms.cluster.raft import Raft
from cmkms.cluster.replicated_state import LeaseTaken, LocalView, View
from cmkms.cluster.terms import TermStore
from cmkms.cluster.timing import Timing
from cmkms.common.allowance import Allowance
from cmkms.common.timer import Timer
from cmkms.core.errors import BrokenInvariantError, PeerError
from cmkms.core.votes.names import KeyId

_TERMS_A_SECOND: Final = 2
"""Upper bound on how fast terms could have grown since 1970.

It stops a member from exhausting the number space with an inflated value, and gives all replicas the same limit.
"""
_ENTRIES_A_SECOND: Final = 1000
"""The same bound for the log."""
_MAX_TERMS_AHEAD: Final = 1000
"""A member's term may always exceed the local term by this much, regardless of the clock."""

_MAX_CALLS: Final = 1024
"""Upper bound on queued re-entrant calls. Exceeding it indicates infinite recursion."""

_REPLICATE_SECONDS: Final = 0.1
"""The minimum interval between view updates. Only the latest state matters, so changes are coalesced."""


class _Reported(NamedTuple):
    """The state whose changes trigger the `changed` callback. `leader` is empty if there is no lease."""

    term: int
    leader: str
    lease_term: int


class Leadership:
    """Leader election for one replica. Times are in seconds on `clock` (`CLOCK_BOOTTIME`).

    `send(member, data)` must return before any response arrives. `changed(led)` is called with the previous `led_term`
    whenever the leader or term changes. The constructor raises `OperatorError` if pysyncobj is not the audited version.
    """

    def __init__(  # noqa: PLR0913
        self,
        me: str,
        members: tuple[str, ...],
        timing: Timing,
        *,
        clock: Callable[[], float],
        timer: Timer,
        send: Callable[[str, bytes], bool],
        terms: TermStore,
        view: LocalView,
        changed: Callable[[int | None], None],
        on_request: Callable[[str], object],
        random: Random,
        wall: Callable[[], float],
    ) -> None:
        """Set up the election. `wall` returns Unix time."""
        check_audited()
        self._wall = wall
        if me not in members or len(set(members)) != len(members):
            raise BrokenInvariantError(f"the members {members} must be unique and include {me}")
        self.members = frozenset(members)
        """The voting members."""
        self._connected: set[str] = set()
        """All connected replicas, including non-voters."""
        self._me = me
        self._clock = clock
        self._timer = timer
        self._send = send
        self._on_change = changed
        self.view: Final = view
        self.has_resigned = False
        """Whether this replica is stopping, and so accepts no transfer."""
        self.successor: str | None = None
        """A peer to hand over to. This replica still accepts a transfer, because the leader may know better."""
        self.was_transferred = False
        """Whether this replica's latest campaign was at the former leader's request."""
        self._unsent_entries: set[KeyId] = set()
        """The entries of the view that have not been sent to the leader yet."""
        self._next_broadcast_at = clock()
        self._raft = Raft(
            me, members, clock, terms, view, self._apply_delta, self._send_message, self._leadership_changed
        )
        restarted = self._raft.term > 0
        self.election: Final = Election(me, members, timing, random.random, clock(), restarted=restarted)
        self._campaign_timer_at = 0.0
        self._on_transfer_request = on_request
        """Called on the leader when an operator asks for another member to lead."""
        self._queued_calls: deque[Callable[[], None]] = deque()
        self._is_running_calls = False
        self._new_term_allowance = Allowance(burst=32, per_second=4)
        """Limits how often each member starts a term here, because every term and vote costs a synced write."""
        self._reported_state = self._current_state()

    # ------------------------------------------------------------------------------------------------------------ state

    @property
    def term(self) -> int:
        """The latest known term."""
        return self._raft.term

    @property
    def lease(self) -> Lease | None:
        """The current lease, which belongs to this replica or to the leader whose heartbeats it receives."""
        return self.election.lease(self._clock())

    @property
    def leads(self) -> bool:
        """Whether this replica currently holds the lease."""
        return self.election.leads(self._clock())

    @property
    def declines_to_campaign(self) -> bool:
        """Whether this replica refrains from campaigning."""
        return self.has_resigned or self.successor is not None

    @property
    def led_term(self) -> int | None:
        """The term in which this replica leads, as of the last `changed` call, or None if it is not the leader.

        The lease itself may lapse and recover between two calls.
        """
        return self._reported_state.lease_term if self._reported_state.leader == self._me else None

    # ----------------------------------------------------------------------------------------------------------- events

    def set_voters(self, members: frozenset[str]) -> None:
        """Replace the set of voters. A replica that is not a voter neither leads nor campaigns."""
        if members != self.members:
            self._run_serialized(lambda: self._change_voters(members))

    def peer_up(self, member: str) -> None:
        """Handle a new peer connection, and send the view to that peer."""
        self._run_serialized(lambda: self._link_up(member))

    def peer_down(self, member: str, *, goodbye: bool = False) -> None:
        """Handle a peer's disconnection. `goodbye` is True if it is shutting down gracefully."""
        self._run_serialized(lambda: self._link_down(member, goodbye=goodbye))

    def peer_refused(self, member: str) -> None:
        """Record that a peer's port is closed."""
        self._run_serialized(lambda: self._port_closed(member))

    def received(self, sender: str, data: bytes) -> None:
        """Handle a message from a peer. Raises `PeerError` if it is invalid."""
        message = decode(data)
        if isinstance(message, ShareView):
            self.replicate(View.decode(message.view))
            return
        if sender not in self.members:
            return  # replicas can briefly disagree about who is a voter
        self._check_plausible(sender, message)
        term_before = self.term
        now = self._clock()
        if not self._new_term_allowance.permits(sender, now):
            return  # Raft tolerates lost messages
        self._run_serialized(lambda: self._handle(sender, message))
        # Only a message that has started a new term draws on the sender's allowance.
        if self.term != term_before:
            self._new_term_allowance.take(sender, now)

    def tick(self) -> None:
        """Process timeouts. Call this every `Timing.tick` seconds; any exception terminates the process."""
        self._run_serialized(self._tick)

    def replicate(self, updates: View) -> None:
        """Merge new signatures into the view and replicate them."""
        self._run_serialized(lambda: self._merge(updates))

    def broadcast_signatures(self, key_ids: Iterable[KeyId]) -> None:
        """Send the last signatures of these keys to all peers immediately, ahead of any later message."""
        signed_keys = self.view.states.keys() & key_ids
        if not signed_keys:
            return
        message = ShareView(self.view.encode(signed_keys))
        for member in sorted(self._connected):
            self._send_message(member, message)

    def hand_over(self, to: str | None) -> bool:
        """Transfer leadership to a follower, which ends the lease at once. Return True if the request was sent."""
        if to is None or to not in self.election.connected_voters or to not in self.election.followers:
            return False
        self._run_serialized(lambda: self._transfer(to))
        return True

    def request_leadership(self, leader: str) -> bool:
        """Ask the leader, on an operator's behalf, to hand over to this member. Return True if the request was sent."""
        return leader in self.election.connected_voters and self._send_message(leader, TimeoutNow(self.term))

    # ---------------------------------------------------------------------------------------------------- serialization

    def _run_serialized(self, call: Callable[[], None]) -> None:
        """Run a call now or queue it behind the call in progress, because pysyncobj is not re-entrant."""
        if len(self._queued_calls) >= _MAX_CALLS:
            raise BrokenInvariantError("re-entrant call queue overflowed")
        self._queued_calls.append(call)
        if self._is_running_calls:
            return
        self._is_running_calls = True
        try:
            while self._queued_calls:
                next_call = self._queued_calls.popleft()
                next_call()
        finally:
            self._is_running_calls = False
        self._report_changes()

    def _report_changes(self) -> None:
        """Notify the owner if the term or the leader has changed, and record in the view if this replica now leads."""
        state = self._current_state()
        if state == self._reported_state:
            return
        previously_led_term = self.led_term
        self._reported_state = state
        if state.leader == self._me:
            self._merge(View(lease=LeaseTaken(state.lease_term, self._me)))
        self._on_change(previously_led_term)

    def _current_state(self) -> _Reported:
        lease = self.lease
        if lease is None:
            return _Reported(self.term, leader="", lease_term=0)
        return _Reported(self.term, lease.leader, lease.term)

    # ------------------------------------------------------------------------------------------- connections and timers

    def _change_voters(self, members: frozenset[str]) -> None:
        """Apply a new set of voters to Raft and to the election. A leader that is no longer among them steps down."""
        now = self._clock()
        # Raft and the election always count this member, even if it has been removed and no longer campaigns.
        voters_and_self = members | {self._me}
        added = members - self.members
        if self._raft.leads and self._me not in members:
            self._raft.step_down(self.term + 1)
        self.members = members
        self._raft.set_voters(voters_and_self)
        self.election.set_voters(voters_and_self, now, is_new=self._me in added)
        for member in sorted(added & self._connected):
            self.election.link_up(member, now)
            self._raft.connect(member)
        self._campaign_when_due()

    def _link_up(self, member: str) -> None:
        self._connected.add(member)
        if member in self.members:
            self.election.link_up(member, self._clock())
            self._raft.connect(member)
        self._send_view(member)
        self._campaign_when_due()

    def _link_down(self, member: str, *, goodbye: bool) -> None:
        self._connected.discard(member)
        if member not in self.members:
            return
        self._raft.disconnect(member)
        self.election.link_down(member, self._clock(), goodbye=goodbye)
        self._campaign_when_due()

    def _port_closed(self, member: str) -> None:
        if member not in self.members:
            return
        self.election.port_closed(member, self._clock())
        self._campaign_when_due()

    def _tick(self) -> None:
        if self._raft.leads:
            self._step_down_if_needed()
        self._replicate_unsent()
        self._raft.tick()
        self._campaign_when_due()

    def _step_down_if_needed(self) -> None:
        """Give up leadership if a successor has been chosen, or if a majority has stopped acknowledging this leader."""
        now = self._clock()
        if self.successor is not None:
            # The handover fails if the successor does not follow us. In that case, the others must have elected a
            # leader that we have not heard from yet.
            if not self.hand_over(self.successor):
                self._raft.step_down(self.term + 1)
        elif self.election.has_lost_majority(now):
            self._raft.step_down(self.term + 1)
            # Nobody takes over, but refrain from campaigning for a while, as after a transfer.
            self.election.handed_over(successor="", now=now)

    def _campaign_when_due(self) -> None:
        """Request pre-votes if a campaign is due, or set a timer if it will be due before the next tick."""
        if self.declines_to_campaign or self._raft.leads or self._me not in self.members:
            return
        now = self._clock()
        due_at = self.election.campaign_due_at
        if due_at > now:
            self._set_campaign_timer(due_at, now)
            return
        term = self.term + 1
        self.was_transferred = False
        is_majority_alone = self.election.start_pre_vote(term, now)
        if is_majority_alone:
            self._raft.campaign()
            return
        request = RequestPreVote(term, self._raft.log_end, self.election.gone)
        for member in self.election.connected_voters:
            self._send_message(member, request)

    def _set_campaign_timer(self, due_at: float, now: float) -> None:
        """Set a timer for a campaign that is due before the next tick, unless a pending timer will fire by then."""
        is_due_before_tick = due_at < now + self.election.timing.tick
        has_timer = now < self._campaign_timer_at <= due_at
        if is_due_before_tick and not has_timer:
            self._campaign_timer_at = due_at
            self._timer(due_at - now, lambda: self._run_serialized(self._campaign_when_due))

    # --------------------------------------------------------------------------------------------------------- messages

    def _check_plausible(self, member: str, message: TermMessage) -> None:
        """Raise `PeerError` for a well-formed message that a correct replica would never send."""
        if isinstance(message, InstallView):
            View.decode(message.view)  # This only validates it.
            highest_plausible_index = _ENTRIES_A_SECOND * self._wall()
            if message.first_index > highest_plausible_index:
                raise PeerError(f"{member}: reports an impossibly long log of {message.first_index} entries")
        if isinstance(message, AppendEntries) and not self._raft.has_room_for(message):
            raise PeerError(f"{member}: is filling the log with entries that it never commits")
        newest_term = message.term
        if isinstance(message, AnswerPreVote):
            newest_term = max(newest_term, message.own_term)
        highest_plausible_term = max(self.term + _MAX_TERMS_AHEAD, _TERMS_A_SECOND * self._wall())
        if newest_term > highest_plausible_term:
            raise PeerError(f"{member}: sent term {newest_term}, but the latest known term is {self.term}")

    def _send_message(self, member: str, message: Message) -> bool:
        return self._send(member, encode(message))

    def _handle(self, member: str, message: TermMessage) -> None:
        match message:
            case AppendEntries() | InstallView():
                self._handle_entries(member, message)
            case Acknowledge():
                self.election.acknowledge(member, message.term, message.sent, self._clock())
                self._raft.acknowledged(member, message)
            case RequestVote():
                self._handle_vote_request(member, message)
            case GrantVote():
                self._raft.count_vote(member, message)
            case TimeoutNow():
                self._handle_leadership_transfer(member, message)
            case RequestPreVote():
                self._handle_pre_vote_request(member, message)
            case AnswerPreVote():
                self._handle_pre_vote_answer(member, message)
            case NewerTerm(term=term):
                # A follower has ignored this leader's heartbeat, because it knows a newer term.
                if self._raft.leads and term > self.term:
                    self._raft.step_down(term)
                    self.election.deposed(self._clock())

    def _handle_entries(self, leader: str, message: AppendEntries | InstallView) -> None:
        if message.term < self.term:
            self._send_message(leader, NewerTerm(self.term))
            return
        self._raft.follow(leader, message)
        is_new_leader_or_term = self.election.leader_heartbeat(leader, message.term, self._clock())
        if is_new_leader_or_term:
            self._rebroadcast_view()

    def _handle_vote_request(self, candidate: str, request: RequestVote) -> None:
        """Consider a vote request, unless a leader may still hold a lease and has not handed over to the candidate."""
        now = self._clock()
        # A transfer is valid only for the next term; a late one is treated as an ordinary candidacy.
        is_transfer = request.transfer and request.term == self.term + 1
        if self.election.defends_lease(now):
            return
        if not is_transfer and self.election.may_have_leader(now, candidate):
            return
        if self._raft.vote(candidate, request):
            self.election.voted(now)
        if is_transfer:
            self.election.leader_resigned()

    def _handle_leadership_transfer(self, sender: str, request: TimeoutNow) -> None:
        """Handle `TimeoutNow`, which tells a follower to take over, or asks the leader to hand over to the sender."""
        if self.leads:
            self._on_transfer_request(sender)
            return
        is_from_current_leader = self._raft.leader == sender and request.term == self.term
        if self.has_resigned or not is_from_current_leader:
            return
        self.election.leader_resigned()
        self.was_transferred = True
        self._raft.campaign(transfer=True)

    def _handle_pre_vote_request(self, candidate: str, request: RequestPreVote) -> None:
        granted = self.election.decide_pre_vote(candidate, request.refused, self._clock()) and request.term > self.term
        self._send_message(candidate, AnswerPreVote(request.term, granted, self.term))

    def _handle_pre_vote_answer(self, member: str, answer: AnswerPreVote) -> None:
        """Count a granted pre-vote and start the election on a majority, or adopt the responder's newer term."""
        now = self._clock()
        if self._raft.leads or self.election.may_have_leader(now):
            return
        if answer.own_term > self.term:
            self._raft.step_down(answer.own_term)
            return
        if not answer.granted or answer.term != self.term + 1:
            return
        has_majority = self.election.count_pre_vote(member, answer.term, now)
        if has_majority:
            self._raft.campaign()

    # ------------------------------------------------------------------------------------------------------- leadership

    def _leadership_changed(self, leads: bool) -> None:
        """Update the election state. This must not call into pysyncobj, which is in the middle of the transition."""
        now = self._clock()
        if leads:
            self.election.won(self.term, now)
            self._rebroadcast_view()
        else:
            self.election.lost(now)

    def _transfer(self, successor: str) -> None:
        """Tell a follower to take over, and step down. The view goes first, so that it knows the latest signatures."""
        if self._raft.leads:
            self._send_view(successor)
            self._send_message(successor, TimeoutNow(self.term))
            self._raft.step_down(self.term + 1)
            self.election.handed_over(successor, self._clock())

    # ------------------------------------------------------------------------------------------------------------- view

    def _send_view(self, member: str) -> None:
        if self.view.names:
            self._send_message(member, ShareView(self.view.encode()))

    def _merge(self, updates: View) -> None:
        self._unsent_entries |= self.view.merge(updates)

    def _apply_delta(self, delta: bytes) -> None:
        """Merge a committed delta, skipping it if another release wrote it in an unknown format."""
        with suppress(PeerError):
            self.view.merge(delta)

    def _rebroadcast_view(self) -> None:
        """Resend the full view on the next tick, because the previous leader may have lost updates."""
        self._unsent_entries = self.view.names
        self._next_broadcast_at = self._clock()

    def _replicate_unsent(self) -> None:
        """Append pending changes to the log or send them to the leader. If neither is possible, keep them queued."""
        now = self._clock()
        if not self._unsent_entries or now < self._next_broadcast_at:
            return
        if self._raft.leads and self._raft.has_room:
            for delta in self.view.deltas(self._unsent_entries):
                self._raft.propose(delta)
        else:
            was_sent = self._send_unsent_to_leader()
            if not was_sent:
                return
        self._unsent_entries = set()
        self._next_broadcast_at = now + _REPLICATE_SECONDS

    def _send_unsent_to_leader(self) -> bool:
        """Send the view's unsent entries to the leader. Return False if it is not a connected peer or sending fails."""
        leader = self._raft.leader
        updates = ShareView(self.view.encode(self._unsent_entries))
        return leader in self.election.connected_voters and self._send_message(leader, updates)
