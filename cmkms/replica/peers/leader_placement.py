"""Leader placement: prefer a replica that can sign, and among those the one that would sign fastest.

This replica only offers a leadership transfer; the leader election decides the outcome. This module performs no I/O.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from math import inf
from typing import Final, NamedTuple

from msgspec.structs import replace

from cmkms.cluster.other_replicas import OtherReplica, OtherReplicas
from cmkms.core.errors import OperatorError
from cmkms.core.guard.roster_id import majority
from cmkms.core.guard.status import GuardPhase
from cmkms.core.votes.hrs import NEVER, Step
from cmkms.core.votes.names import KeyId, chain_of, number_of
from cmkms.monitoring.times import short_duration
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.peers.signing_time import MARGIN_SECONDS, SigningTimeMeter, is_much_lower

LOOK_SECONDS: Final = 0.4
"""How often a leader without a node checks where requests come from."""
LOOK_BESIDE_A_NODE_SECONDS: Final = 10.0
"""The check interval for a leader with a node. It is longer because one of two voting nodes may pause briefly."""
LOOK_AFTER_REQUEST_SECONDS: Final = 2.0
"""How long the check is delayed after an operator has chosen the leader."""
MIN_ASKED: Final = 4
"""Requests via a single peer, with none from the local node, after which we assume that our node is not voting."""
_VOTING_STRETCHES: Final = 2
"""How long a transfer waits for a precommit, in units of `Timing.stretch`. That covers three forwarded requests."""
HOLD_DOWN_SECONDS: Final = 30.0
"""How long after giving way to a faster peer a replica neither does so again nor has leadership follow its node."""
_CONFIRM_SECONDS: Final = 0.5
"""How long a peer must stay faster, plus the transit time of its report. If all slow down, it reports that by then."""
_EXPLAIN_SECONDS: Final = 600.0
"""How long the status gives the reason for a handover."""


class _Rank(NamedTuple):
    """How good a leader a peer would be. The highest rank is the successor, whatever the reason for a handover."""

    fitness: tuple[int, bool]
    """The number of keys for which it reaches a quorum, and whether its own guards work."""
    is_willing: bool
    speed: float


class LeaderPlacement:
    """Ranks the replicas and transfers leadership to a better candidate."""

    def __init__(
        self,
        keys: Mapping[KeyId, OpenKey],
        others: OtherReplicas,
        nodes: Callable[[], int],
        unserved: Collection[KeyId],
        meter: SigningTimeMeter,
    ) -> None:
        """Initialize the placement. `nodes` counts the locally served nodes; `unserved` keys failed to open."""
        self._meter = meter
        self._unserved = unserved
        self._keys = keys
        self._others = others
        self._clock = others.clock
        self._nodes = nodes
        self._checked_at = others.clock()
        self._peer_faster_since = inf
        """When a peer became much faster than this replica, or infinity if none is."""
        self._leader_slower_since = inf
        """When a leader that compares no times became much slower than this replica, or infinity if it is not."""
        self._gave_way_at = self._led_since = -inf
        self._leader = self._former = ""
        self.handover = ""
        """Why the leader took over, if it has recently replaced a slow one."""
        self._was_relieved = False
        self._next: str | None = None
        """The next leader, if an operator has chosen one."""

    # ---------------------------------------------------------------------------------------------------------- actions

    def resign(self) -> bool:
        """Give up leadership for the rest of this process. Return True if a transfer has started."""
        leadership = self._others.leadership
        leadership.has_resigned = True
        self.yield_leadership()
        return leadership.leads and leadership.hand_over(leadership.successor)

    def hand_over(self, to: str | None) -> None:
        """Transfer leadership at an operator's request, by default to the best candidate.

        A follower first asks the leader for the leadership, and then passes it on.

        Raises:
            OperatorError: If the transfer is not possible.
        """
        leadership = self._others.leadership
        leader, _ = self._others.leader()
        if to and to == leader:
            raise OperatorError(f"{to} is already the leader")
        if to and to != self._others.me and not self._others.reaches(to):
            raise OperatorError(f"{to} is not a connected replica")
        if not leadership.leads:
            if not leader:
                raise OperatorError("there is currently no leader; try again in a moment")
            if not leadership.request_leadership(leader):
                raise OperatorError(f"{leader} is the leader; run this command there")
            self._next = None if to == self._others.me else to
            # Nodes are still sending requests to the old leader, and some replicas have not yet heard that it should
            # not lead again.
            self._checked_at = self._clock() + LOOK_AFTER_REQUEST_SECONDS
            return
        if not leadership.hand_over(to or self._successor()):
            raise OperatorError("no other replica can take over right now; see `cmkms status`")
        self._was_relieved = True

    @property
    def declines_to_lead(self) -> bool:
        """Whether this replica is stopping, or an operator has moved the leadership away from it."""
        self._was_relieved = self._was_relieved and not self._others.leadership.leads
        return self._was_relieved or self._others.leadership.has_resigned

    def yield_leadership(self) -> None:
        """Offer leadership to a better candidate, if there is one."""
        # During a membership change every replica briefly looks unfit, so ignore differences until it is over.
        changing = any(key.guards.is_closed for key in self._keys.values())
        leadership = self._others.leadership
        fitter = None if changing else self.fitter_leader()
        leadership.successor = self._successor() if leadership.has_resigned else fitter

    def reconsider(self) -> None:
        """Re-evaluate standing aside after a peer's update, or two replicas would pass leadership back and forth."""
        if self._others.leadership.stands_aside:
            self.yield_leadership()

    def offer(self) -> str | None:
        """Transfer leadership to a better replica if there is one, and return its ID."""
        leadership = self._others.leadership
        self._follow_leader()
        faster = self._faster_replica()
        now = self._clock()
        if self._next and leadership.leads and (faster or now > self._checked_at):
            following = self._next
            self._next = None
            with suppress(OperatorError):
                self.hand_over(following)
                return following
            return None
        # Call this on followers too, to discard the requests counted before this replica became leader.
        serving = self._node_replica()
        # A replica that an election has put back in the lead is not flapping.
        is_too_soon = leadership.was_transferred and now < self._gave_way_at + HOLD_DOWN_SECONDS
        if faster == self._others.me:
            leadership.request_leadership(self._leader)
        elif faster and not is_too_soon and leadership.hand_over(faster):
            self._gave_way_at = now
            return faster
        return serving if serving and leadership.leads and leadership.hand_over(serving) else None

    def _follow_leader(self) -> None:
        """Notice a new leader, and whether it has replaced a slow one."""
        former = self._leader
        leader = self._others.leader()[0]
        if leader and leader != former:
            self._former = former
            self._leader = leader
            self._led_since = self._clock()
            slow = self._time_of(former)
            fast = self._time_of(leader)
            reason = f"because {former} was slow: {short_duration(slow)} per signature, against {short_duration(fast)}"
            self.handover = reason if is_much_lower(fast, slow) else ""
            if leader == self._others.me and self._others.leadership.was_transferred:
                # Let an operator see the requested leader take over.
                self._peer_faster_since = self._leader_slower_since = inf
        elif self._clock() > self._led_since + _EXPLAIN_SECONDS:
            self.handover = ""

    # ------------------------------------------------------------------------------------------------ choosing a leader

    def fitter_leader(self) -> str | None:
        """Return a peer that can sign for more chains or, unlike this replica, has working guards. Else return None."""
        own, ranks = self._ranks()
        best = _best(ranks, among=ranks)
        return best if best and ranks[best].fitness > own else None

    def _successor(self) -> str | None:
        return _best(self._ranks()[1], among=self._others.leadership.election.followers)

    def _ranks(self) -> tuple[tuple[int, bool], dict[str, _Rank]]:
        """Return this replica's fitness, and the rank of each peer that is not silent."""
        heard = [other for other in self._others if not self._others.is_silent(other)]
        wanted = self._without_replaced(self._signed_for(heard))
        keys = [key for name, key in self._keys.items() if name in wanted]
        # Only the leader hears the guards' refusals, so a held vote would make every follower look like a better one.
        able = sum(key.was_able or (key.was_held and self._reaches_all()) for key in keys)
        sound = wanted <= self._keys.keys() and all(key.healthy for key in keys)
        return (able, sound), {other.member: _rank(other, wanted, self._meter.low.seconds) for other in heard}

    def _faster_replica(self) -> str | None:
        """Return a peer that has been much faster than this replica for long enough, or this replica itself."""
        now = self._clock()
        peer = self._faster_peer()
        is_leader_slower = peer is None and self._outpaces_leader()
        self._peer_faster_since = min(self._peer_faster_since, now) if peer else inf
        self._leader_slower_since = min(self._leader_slower_since, now) if is_leader_slower else inf

        wait = _CONFIRM_SECONDS + self._meter.low.quorum / 2
        if peer and (other := self._others.get(peer)):
            # Silence confirms nothing, so the peer must have been heard from after the wait.
            return peer if other.heard > self._peer_faster_since + wait else None
        return self._others.me if now > self._leader_slower_since + wait else None

    def _faster_peer(self) -> str | None:
        slow = self._meter.low.seconds
        times = {other.member: seconds for other in self._others.voters if (seconds := _published(other)) < inf}
        if not any(is_much_lower(seconds, slow) for seconds in times.values()):
            return None
        own, ranks = self._ranks()
        best = _best(ranks, among=times)
        return best if best and ranks[best].fitness >= own and is_much_lower(times[best], slow) else None

    def _outpaces_leader(self) -> bool:
        """Return True if this replica should ask for the leadership, because the leader's release compares no times."""
        others = self._others
        leader = self._others.get(self._leader)
        if not (leader and leader.status) or leader.signing_time or others.leadership.stands_aside:
            return False  # A time would have arrived before the first status.
        return is_much_lower(self._time_of(others.me), self._time_of(self._leader))

    def _time_of(self, member: str) -> float:
        """Return a replica's signing time. For an earlier release, we know only how far away it is."""
        if (other := self._others.get(member)) is None:
            return self._meter.high.seconds if member == self._others.me else inf
        return other.signing_time.seconds if other.signing_time else self._meter.round_trip(member)

    def _reaches_all(self) -> bool:
        """Return True if no peer can query a guard that this replica cannot."""
        others = self._others
        return all(member == others.me or others.reaches(member) for seen in others.hears.values() for member in seen)

    def _signed_for(self, heard: Iterable[OtherReplica]) -> set[KeyId]:
        """Return the keys that a leader should serve: local keys, plus any that are active on a majority of replicas.

        A chain that failed to open here must not be stuck with a leader that cannot serve it. For a chain that is not
        even configured here, one peer's report is not enough, since a peer could invent chains to make itself the best
        leader.
        """
        armed = Counter(
            key_id
            for other in heard
            for key_id in other.guards.keys() - self._keys.keys()
            if other.guards[key_id].phase is GuardPhase.ARMED
        )
        quorum = majority(len(self._others.leadership.members))
        return {*self._keys, *self._unserved, *(key_id for key_id, count in armed.items() if count >= quorum)}

    def _without_replaced(self, key_ids: Iterable[KeyId]) -> set[KeyId]:
        """Drop keys that a newer key has replaced, because replicas retire them at different times."""
        later = [
            key_id for key_id, key in self._keys.items() if number_of(key_id) > 1 and key.guards.highest_vote > NEVER
        ]
        signed = {chain_of(key_id): number_of(key_id) for key_id in sorted(later, key=number_of)}
        return {key_id for key_id in key_ids if not later or number_of(key_id) >= signed.get(chain_of(key_id), 1)}

    def _node_replica(self) -> str | None:
        """Return the replica that forwards the node's requests, if it should lead to save that hop."""
        now = self._clock()
        if now < self._checked_at + LOOK_SECONDS:
            return None
        serves = self._nodes() > 0
        overdue = now - self._checked_at - (LOOK_BESIDE_A_NODE_SECONDS if serves else LOOK_SECONDS)
        leadership = self._others.leadership
        may_wait = leadership.leads and overdue < _VOTING_STRETCHES * leadership.election.timing.stretch
        if overdue < 0 or (may_wait and any(map(_is_voting, self._keys.values()))):
            return None  # A transfer takes several round trips, which fit between blocks.
        self._checked_at = now
        asked = Counter[str]()
        for key in self._keys.values():
            key.signer.move_signed_counts(asked)
        if not asked or (serves and asked[""]):
            return None
        if any(key.is_held for key in self._keys.values()):
            return None  # The node tries another replica every five seconds, and none of them would do better.
        # A slow request is also sent through a third replica, which is no closer to the node.
        serving = {other.member for other in self._others if other.status is not None and other.status.nodes}
        if not serving:  # That is, unless the node's replica can be reached only through it.
            relayed = filter(None, map(self._others.reported, leadership.members))
            serving = {by for by, distant in relayed if _is_willing(distant)}
        own, ranks = self._ranks()
        fit = (member for member, rank in ranks.items() if rank.fitness >= max(own, (1, True)) and rank.is_willing)
        most = max(filter(self._saves_time, sorted(serving.intersection(fit))), key=asked.__getitem__, default="")
        return most if asked[most] >= (MIN_ASKED if serves else 1) else None

    def _saves_time(self, member: str) -> bool:
        """Return True if a peer would sign its own node's requests no slower than by forwarding them here."""
        other = self._others.get(member)
        own = self._meter.low
        was_slow = self.handover and member == self._former
        if other is None or (was_slow and self._clock() < self._led_since + HOLD_DOWN_SECONDS):
            return False
        if (time := other.signing_time) is None:
            return True
        hop = min(self._meter.round_trip(member), time.quorum)  # Its own slow writes lengthen the round trip to it.
        return replace(time, hop=0.0).seconds <= replace(own, hop=hop).seconds + MARGIN_SECONDS


def _is_voting(key: OpenKey) -> bool:
    last = key.signatures.last
    return key.signer.signing > 0 or (last is not None and last.hrs.step is not Step.PRECOMMIT)


def _best(ranks: Mapping[str, _Rank], among: Iterable[str]) -> str | None:
    return max((member for member in among if member in ranks), key=ranks.__getitem__, default=None)


def _published(other: OtherReplica) -> float:
    return other.signing_time.seconds if other.signing_time else inf


def _is_willing(other: OtherReplica) -> bool:
    return other.node_info is None or not other.node_info.declines_to_lead


def _rank(other: OtherReplica, keys: Collection[KeyId], presumed: float) -> _Rank:
    """Rank a peer for these keys. If its time is unknown, it is `presumed`."""
    able = 0 if other.status is None else len({*other.status.able}.intersection(keys))
    sound = all(key_id in other.guards and other.guards[key_id].phase is GuardPhase.ARMED for key_id in keys)
    return _Rank((able, sound), _is_willing(other), -(seconds if (seconds := _published(other)) < inf else presumed))
