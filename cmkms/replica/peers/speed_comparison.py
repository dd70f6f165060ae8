"""Decide when another replica has been much faster than the leader for long enough to take over.

Followers compare too, so that a slow replica that wins an election can give way at once.
"""

from math import inf
from typing import Final, NamedTuple

from cmkms.cluster.other_replicas import OtherReplicas
from cmkms.replica.peers.declined_transfers import Candidate, Reason
from cmkms.replica.peers.leader_ranking import LeaderRanking, published_seconds
from cmkms.replica.peers.signing_time import SigningTimeMeter, is_much_lower

HOLD_DOWN_SECONDS: Final = 30.0
"""How long after giving way to a faster peer a replica neither does so again nor has leadership follow its node."""
_CONFIRM_SECONDS: Final = 0.5
"""How long a peer must stay faster, plus the transit time of its report. If all slow down, it reports that by then."""


class SlowLeader(NamedTuple):
    """A leader that a much faster one has replaced, with the signing times of both."""

    member: str
    seconds: float
    successor_seconds: float
    replaced_at: float


class SpeedComparison:
    """Tracks for how long a replica has been much faster than another."""

    def __init__(self, others: OtherReplicas, ranking: LeaderRanking, meter: SigningTimeMeter) -> None:
        self._others = others
        self._clock = others.clock
        self._ranking = ranking
        self._meter = meter
        self.candidate: Candidate | None = None
        """A peer that was much faster than this replica at the last `update`, however briefly."""
        self._peer_faster_since = inf
        """When an acceptable peer became much faster than this replica, or infinity if none is."""
        self.slow_leader: SlowLeader | None = None
        """The previous leader, if it was much slower than the current one."""

    def update(self) -> None:
        """Compare the latest times, and start or stop the wait that confirms a difference."""
        now = self._clock()
        self.candidate = self._find_candidate()
        if self.candidate is not None and self.candidate.objection is None:
            self._peer_faster_since = min(self._peer_faster_since, now)  # This keeps a wait that has already begun.
        else:
            self.restart_wait()

    def restart_wait(self) -> None:
        self._peer_faster_since = inf

    def note_succession(self, former: str, leader: str) -> None:
        """Update `slow_leader` after a change of leader."""
        former_seconds = self._seconds_of(former)
        leader_seconds = self._seconds_of(leader)
        if is_much_lower(leader_seconds, than=former_seconds):
            self.slow_leader = SlowLeader(former, former_seconds, leader_seconds, replaced_at=self._clock())
        else:
            self.slow_leader = None

    def was_just_replaced(self, member: str) -> bool:
        """Return True if a replica has lost the leadership to a much faster one within the hold-down time."""
        if self.slow_leader is None or self.slow_leader.member != member:
            return False
        return self._clock() < self.slow_leader.replaced_at + HOLD_DOWN_SECONDS

    def faster_replica(self) -> str | None:
        """Return the peer whose advantage has lasted long enough, if any."""
        # Allow for half a round trip, which is how long a report takes to arrive.
        confirm_seconds = _CONFIRM_SECONDS + self._meter.typical_time.quorum_seconds / 2
        if self.candidate is None:
            return None
        peer = self._others.get(self.candidate.member)
        # A silent peer may have slowed down too, so we must have heard from it after the wait ended.
        if peer is not None and peer.heard > self._peer_faster_since + confirm_seconds:
            return peer.member
        return None

    def _find_candidate(self) -> Candidate | None:
        """Return the best of the voters that are much faster than this replica, with any objection to it, or None."""
        times = self._published_times()
        own_seconds = self._meter.typical_time.seconds
        faster = [member for member, seconds in times.items() if is_much_lower(seconds, than=own_seconds)]
        if not faster:
            return None
        standings = self._ranking.standings()
        best = standings.best(among=faster)
        if best is None:
            return Candidate(faster[0], Reason.SILENT)
        if standings.peers[best].fitness < standings.own:
            return Candidate(best, Reason.UNFIT)
        best_of_all_voters = standings.best(among=times)
        if best != best_of_all_voters:
            return Candidate(best, Reason.OUTRANKED)
        return Candidate(best)

    def _published_times(self) -> dict[str, float]:
        times = {voter.member: published_seconds(voter) for voter in self._others.voters}
        return {member: seconds for member, seconds in times.items() if seconds is not None}

    def _seconds_of(self, member: str) -> float:
        """Return a replica's signing time, or infinity if it is unknown."""
        if member == self._others.me:
            return self._meter.worst_time.seconds
        peer = self._others.get(member)
        if peer is None or peer.signing_time is None:
            return inf
        return peer.signing_time.seconds
