"""Find the peer through which the node's requests arrive, and which would save a round trip by leading.

The signers count their requests by the replica that received them. Each check consumes those counts.
"""

from collections import Counter
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from msgspec.structs import replace

from cmkms.cluster.other_replicas import OtherReplica, OtherReplicas
from cmkms.core.votes.hrs import Step
from cmkms.core.votes.names import KeyId
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.peers.declined_transfers import Candidate, Reason
from cmkms.replica.peers.leader_ranking import Fitness, LeaderRanking, Standings, is_willing
from cmkms.replica.peers.signing_time import MARGIN_SECONDS, SigningTimeMeter
from cmkms.replica.peers.speed_comparison import SpeedComparison

_CHECK_SECONDS: Final = 0.4
"""How often a leader without a node checks where requests come from."""
_CHECK_WITH_NODE_SECONDS: Final = 10.0
"""The check interval for a leader with a node. It is longer because one of two voting nodes may pause briefly."""
_POSTPONE_SECONDS: Final = 2.0
"""How long the check is delayed after an operator has chosen the leader."""
_MIN_FORWARDED: Final = 4
"""Requests via a single peer, with none from the local node, after which we assume that our node is not voting."""
_VOTING_STRETCHES: Final = 2
"""How long a transfer waits for a precommit, in units of `Timing.stretch`. That covers three forwarded requests."""
_MIN_FITNESS: Final = Fitness(signable_keys=1, has_working_guards=True)


class RequestCounts(NamedTuple):
    """The requests that were signed for this replica's own nodes, and for each peer."""

    local: int
    forwarded: Counter[str]


class NodeAffinity:
    """Periodically checks where the requests come from. `count_nodes` counts the locally served nodes."""

    def __init__(
        self,
        keys: Mapping[KeyId, OpenKey],
        others: OtherReplicas,
        count_nodes: Callable[[], int],
        ranking: LeaderRanking,
        speed: SpeedComparison,
        meter: SigningTimeMeter,
    ) -> None:
        self._keys = keys
        self._others = others
        self._clock = others.clock
        self._count_nodes = count_nodes
        self._ranking = ranking
        self._speed = speed
        self._meter = meter
        self._interval_start = others.clock()
        """When the wait for the next check began. It lies in the future while the check is postponed."""

    def postpone(self) -> None:
        self._interval_start = self._clock() + _POSTPONE_SECONDS

    @property
    def is_postponed(self) -> bool:
        return self._clock() <= self._interval_start

    @property
    def is_due(self) -> bool:
        """Whether it is time for the next check. A leader briefly defers it while a key is voting."""
        now = self._clock()
        if now < self._interval_start + _CHECK_SECONDS:
            return False  # Not even the shorter interval has passed, so there is no need to count the nodes.
        interval = _CHECK_WITH_NODE_SECONDS if self._count_nodes() else _CHECK_SECONDS
        overdue_seconds = now - self._interval_start - interval
        if overdue_seconds < 0:
            return False
        leadership = self._others.leadership
        if not leadership.leads:
            return True
        # The check may start a transfer, which takes several round trips. Those fit between two blocks, so wait for
        # the keys to finish voting, but only for a limited time.
        max_deferral_seconds = _VOTING_STRETCHES * leadership.election.timing.stretch
        if overdue_seconds >= max_deferral_seconds:
            return True
        return not any(_is_voting(key) for key in self._keys.values())

    def take_counts(self) -> RequestCounts:
        """Return the requests since the last call, and start the next interval."""
        self._interval_start = self._clock()
        counts = Counter[str]()
        for key in self._keys.values():
            key.signer.move_signed_counts(counts)
        local = counts.pop("", 0)  # A request that was not forwarded names no replica.
        return RequestCounts(local, forwarded=counts)

    def candidate(self, counts: RequestCounts) -> Candidate | None:
        """Return the peer that forwards the most requests among those that may lead.

        If there is an objection to every forwarder, return the busiest one with that objection, for the log.
        """
        forwarders = self._forwarders(counts)
        if not forwarders:
            return None
        if any(key.is_held for key in self._keys.values()):
            # The node tries another replica every five seconds, and none of them would do better.
            return Candidate(forwarders[0], Reason.VOTE_HELD)
        standings = self._ranking.standings()
        candidates = [Candidate(member, self._objection_to(member, standings)) for member in forwarders]
        for candidate in candidates:
            if candidate.objection is None:
                return candidate
        return candidates[0]

    def _forwarders(self, counts: RequestCounts) -> list[str]:
        """Return the peers that are closer to the voting node than this replica, with the most requests first."""
        has_node = self._count_nodes() > 0
        if has_node and counts.local:
            return []  # Our own node is voting.
        min_requests = _MIN_FORWARDED if has_node else 1
        nearby_peers = sorted(self._peers_near_a_node())
        forwarders = [member for member in nearby_peers if counts.forwarded[member] >= min_requests]
        return sorted(forwarders, key=lambda member: counts.forwarded[member], reverse=True)

    def _peers_near_a_node(self) -> set[str]:
        """Return the peers that serve a node or, if none does, those that relay for a replica that we cannot reach.

        Forwarding a request does not show that a peer is near the node, because a slow request is also sent through a
        third replica.
        """
        serving = {other.member for other in self._others if other.status is not None and other.status.nodes}
        if serving:
            return serving
        # We cannot reach the replica that serves the node, so the closest peers are those that do reach it.
        intermediaries = set[str]()
        for member in self._others.leadership.members:
            if relayed := self._others.reported(member):
                intermediary, unreachable_peer = relayed
                if is_willing(unreachable_peer):
                    intermediaries.add(intermediary)
        return intermediaries

    def _objection_to(self, member: str, standings: Standings) -> Reason | None:
        """Return the reason, if any, why `member` should not take over from this replica as the leader."""
        peer = self._others.get(member)
        rank = standings.peers.get(member)
        if peer is None or rank is None:
            return Reason.SILENT
        required_fitness = max(standings.own, _MIN_FITNESS)
        if rank.fitness < required_fitness:
            return Reason.UNFIT
        if not rank.is_willing:
            return Reason.UNWILLING
        if self._speed.was_just_replaced(member):
            return Reason.WAS_SLOW
        if not self._is_fast_enough_to_lead(peer):
            return Reason.SLOWER
        return None

    def _is_fast_enough_to_lead(self, peer: OtherReplica) -> bool:
        """Return False if a peer would sign its own node's requests clearly slower than by forwarding them here."""
        peer_time = peer.signing_time
        if peer_time is None:
            return False  # It has only just connected.
        # The peer's own slow writes inflate our round trip to it, so cap that at its round trip to a majority.
        hop_seconds = min(self._meter.round_trip(peer.member), peer_time.quorum_seconds)
        seconds_if_peer_leads = replace(peer_time, hop_seconds=0.0).seconds
        seconds_if_peer_forwards = replace(self._meter.typical_time, hop_seconds=hop_seconds).seconds
        return seconds_if_peer_leads <= seconds_if_peer_forwards + MARGIN_SECONDS


def _is_voting(key: OpenKey) -> bool:
    """Return True if the key is signing now, or has yet to sign the precommit that ends its round."""
    if key.signer.pending_vote_count > 0:
        return True
    last = key.signatures.last
    return last is not None and last.hrs.step is not Step.PRECOMMIT
