"""Move the leadership to a replica that can sign, and among those to the one that would sign fastest.

An election picks any replica that reaches a majority. The winner may have a broken guard or a slow disk, or be a round
trip away from the node, and every vote passes through it.

The leader therefore hands over to a peer that is fitter (`leader_ranking.py`), that is much faster
(`speed_comparison.py`), or that receives the node's requests (`node_affinity.py`). It also hands over when it stops,
and on request. A transfer is only an offer: the successor still has to win an election, and safety depends on neither.

Reports can be stale or false, and each transfer delays the votes. A difference in speed must therefore last before it
counts, and a replica that is handed the leadership back does not give way again for a while. If a transfer is
declined, the leader stays, and `declined_transfers.py` logs the reason.
"""

from collections.abc import Callable, Collection, Mapping
from math import inf
from typing import Final

from cmkms.cluster.codec import TimeoutNow, decode
from cmkms.cluster.other_replicas import OtherReplicas
from cmkms.core.errors import OperatorError
from cmkms.core.votes.names import KeyId
from cmkms.monitoring.logs import Log
from cmkms.monitoring.times import short_duration
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.peers.declined_transfers import Candidate, DeclinedTransfers, Reason, Trigger
from cmkms.replica.peers.leader_ranking import LeaderRanking
from cmkms.replica.peers.node_affinity import NodeAffinity
from cmkms.replica.peers.signing_time import SigningTimeMeter
from cmkms.replica.peers.speed_comparison import HOLD_DOWN_SECONDS, SpeedComparison

_EXPLAIN_SECONDS: Final = 600.0
"""How long the status gives the reason for a handover."""


class LeaderPlacement:
    """Starts the leadership transfers. `count_nodes` counts the local nodes, and `unopened` keys failed to open."""

    def __init__(
        self,
        keys: Mapping[KeyId, OpenKey],
        others: OtherReplicas,
        count_nodes: Callable[[], int],
        unopened: Collection[KeyId],
        meter: SigningTimeMeter,
        log: Log,
    ) -> None:
        self._keys = keys
        self._others = others
        self._leadership = others.leadership
        self._clock = others.clock
        self._ranking = LeaderRanking(keys, others, unopened, meter)
        self._speed = SpeedComparison(others, self._ranking, meter)
        self._affinity = NodeAffinity(keys, others, count_nodes, self._ranking, self._speed, meter)
        self._declined = DeclinedTransfers(log, others.clock)
        self._last_leader: str | None = None
        self._gave_way_at = -inf
        """When this replica last handed over to a faster peer."""
        self._was_relieved = False
        """Whether this replica has handed over on request."""
        self._chosen_leader: str | None = None
        """The peer that an operator has chosen, while this replica obtains the leadership in order to pass it on."""

    @property
    def declines_to_lead(self) -> bool:
        """Whether this replica is stopping, or an operator has moved the leadership away from it."""
        return self._was_relieved or self._leadership.has_resigned

    @property
    def handover(self) -> str:
        """Why the leader took over, for display. Empty unless it has recently replaced a slow one."""
        slow_leader = self._speed.slow_leader
        if slow_leader is None or self._clock() > slow_leader.replaced_at + _EXPLAIN_SECONDS:
            return ""
        former_time = short_duration(slow_leader.seconds)
        current_time = short_duration(slow_leader.successor_seconds)
        return f"because {slow_leader.member} was slow: {former_time} per signature, against {current_time}"

    # --------------------------------------------------------------------------------------------------------- requests

    def hand_over(self, to: str | None) -> None:
        """Transfer leadership at an operator's or a peer's request, by default to the best candidate.

        A follower first asks the leader for the leadership, and then passes it on.

        Raises:
            OperatorError: If the transfer is not possible.
        """
        try:
            if to:
                self._check_successor(to)
            if self._leadership.leads:
                self._hand_over_as_leader(to)
            else:
                self._hand_over_as_follower(to)
        except OperatorError as error:
            self._declined.record(Trigger.REQUEST, to, str(error))
            raise

    def _check_successor(self, member: str) -> None:
        leader, _ = self._others.leader()
        if member == leader:
            raise OperatorError(f"{member} is already the leader")
        if member != self._others.me and not self._others.reaches(member):
            raise OperatorError(f"{member} is not a connected replica")

    def _hand_over_as_leader(self, to: str | None) -> None:
        successor = to or self._ranking.best_follower()
        if not self._leadership.hand_over(successor):
            raise OperatorError("no other replica can take over right now; see `cmkms status`")
        self._was_relieved = True

    def _hand_over_as_follower(self, to: str | None) -> None:
        leader, _ = self._others.leader()
        if not leader:
            raise OperatorError("there is currently no leader; try again in a moment")
        if not self._leadership.request_leadership(leader):
            raise OperatorError(f"{leader} is the leader; run this command there")
        # The leadership comes to us first. If the operator wants another peer to lead, `offer` then passes it on.
        self._chosen_leader = None if to == self._others.me else to
        # Do not let the leadership follow the node just yet. Nodes are still sending requests to the old leader, and
        # some replicas have not heard that it should not lead again.
        self._affinity.postpone()

    def update_willingness(self) -> None:
        """Forget that this replica was relieved if it leads again. Call this before reporting `declines_to_lead`."""
        if self._leadership.leads:
            self._was_relieved = False

    # --------------------------------------------------------------------------------------------------- standing aside

    def resign(self) -> bool:
        """Give up leadership for the rest of this process. Return True if a transfer has started."""
        self._leadership.has_resigned = True
        self.update_successor()
        if not self._leadership.leads:
            return False
        return self._leadership.hand_over(self._leadership.successor)

    def log_ignored_offer(self, raft_message: bytes) -> None:
        """Log if a message asks this replica to lead after it has resigned. Raises `PeerError` if it is invalid."""
        if not self._leadership.has_resigned:
            return
        if self._leadership.leads:
            return  # To a leader, the same message is a request to hand over.
        if isinstance(decode(raft_message), TimeoutNow):
            self._declined.record(Trigger.REQUEST, self._others.me, Reason.STOPPING)

    def update_successor(self) -> None:
        """Name the peer, if any, for which this replica stands aside. A leader hands over to it at its next tick."""
        if self._leadership.has_resigned:
            self._leadership.successor = self._ranking.best_follower()
        elif any(key.guards.is_closed for key in self._keys.values()):
            # During a membership change every replica briefly looks unfit, so ignore differences until it is over.
            self._leadership.successor = None
        else:
            self._leadership.successor = self._ranking.fitter_peer()

    def reconsider(self) -> None:
        """Re-evaluate standing aside after a peer's update, or two replicas would pass leadership back and forth."""
        if self._leadership.declines_to_campaign:
            self.update_successor()

    # --------------------------------------------------------------------------------------------------- periodic offer

    def offer(self) -> str | None:
        """Transfer leadership to a better replica if there is one, and return its ID.

        An operator's choice comes first, then a much faster replica, and then the one that forwards the most requests.
        """
        self._track_leader()
        self._speed.update()
        faster = self._speed.faster_replica()
        if self._should_pass_on(is_slow=faster is not None):
            return self._pass_on()

        # Followers take the counts too, to discard the requests that were counted before they became leader.
        request_counts = self._affinity.take_counts() if self._affinity.is_due else None
        if faster is None:
            self._log_objection(Trigger.SPEED, self._speed.candidate)
        elif self._give_way_to(faster):
            return faster

        if request_counts is None or not self._leadership.leads:
            return None
        forwarder = self._affinity.candidate(request_counts)
        if forwarder is not None and self._try_transfer(Trigger.NODE, forwarder):
            return forwarder.member
        return None

    def _track_leader(self) -> None:
        """Notice a change of leader, and reset the state that applied to the previous one."""
        former = self._last_leader
        leader, _ = self._others.leader()
        if not leader or leader == former:
            return
        self._last_leader = leader
        self._declined.reset()
        if former is not None:
            self._speed.note_succession(former, leader)
        if leader == self._others.me and self._leadership.was_transferred:
            # Restart the speed comparison, so that an operator who chose this replica sees it lead at least briefly.
            self._speed.restart_wait()

    def _should_pass_on(self, *, is_slow: bool) -> bool:
        """Return True if it is time to hand over to the operator's choice."""
        if not self._chosen_leader:
            return False
        if not self._leadership.leads:
            return False
        # We normally wait out the pause that follows an operator's request. A slow leader cannot, because it would give
        # way to the fastest peer in the meantime.
        return is_slow or not self._affinity.is_postponed

    def _pass_on(self) -> str | None:
        """Make one attempt to hand over to the operator's choice, and return its ID if the transfer has started."""
        chosen = self._chosen_leader
        self._chosen_leader = None
        try:
            self.hand_over(chosen)
        except OperatorError:
            return None  # The reason has been logged.
        return chosen

    def _give_way_to(self, faster: str) -> bool:
        """Hand over to a faster peer unless the leadership would flap. Return True if the transfer has started."""
        now = self._clock()
        # The leadership is flapping if we gave way recently and have been handed it back. Winning an election is fine.
        would_flap = self._leadership.was_transferred and now < self._gave_way_at + HOLD_DOWN_SECONDS
        objection = Reason.GAVE_WAY_RECENTLY if would_flap else None
        if not self._try_transfer(Trigger.SPEED, Candidate(faster, objection)):
            return False
        self._gave_way_at = now
        return True

    def _try_transfer(self, trigger: Trigger, candidate: Candidate) -> bool:
        """Start a transfer and return True, or else log why it was declined."""
        if candidate.objection is not None:
            self._log_objection(trigger, candidate)
            return False
        if not self._leadership.hand_over(candidate.member):
            self._log_objection(trigger, Candidate(candidate.member, Reason.NOT_FOLLOWING))
            return False
        return True

    def _log_objection(self, trigger: Trigger, candidate: Candidate | None) -> None:
        if candidate is None or candidate.objection is None:
            return
        if self._leadership.leads:  # A follower compares speeds too, but has nothing to hand over.
            self._declined.record(trigger, candidate.member, candidate.objection)
