"""Rank the peers by how good a leader each would be, according to their latest reports."""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from math import inf
from typing import NamedTuple

from cmkms.cluster.other_replicas import OtherReplica, OtherReplicas
from cmkms.core.guard.roster_id import majority
from cmkms.core.guard.status import GuardPhase
from cmkms.core.votes.hrs import NEVER
from cmkms.core.votes.names import ChainId, KeyId, chain_of, number_of
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.peers.signing_time import SigningTimeMeter


class Fitness(NamedTuple):
    """How much a replica could sign as the leader. The fields are compared in order, and higher is better."""

    signable_keys: int
    has_working_guards: bool


class Rank(NamedTuple):
    """How good a leader a peer would be. The fields are compared in order, and higher is better."""

    fitness: Fitness
    is_willing: bool
    speed: float
    """The negated signing time."""


class Standings(NamedTuple):
    """This replica's fitness, and the rank of each peer that is not silent."""

    own: Fitness
    peers: Mapping[str, Rank]

    def best(self, among: Iterable[str]) -> str | None:
        ranked = [member for member in among if member in self.peers]
        return max(ranked, key=lambda member: self.peers[member], default=None)


class LeaderRanking:
    """Compares this replica with its peers. `unopened` holds the configured keys that failed to open here."""

    def __init__(
        self, keys: Mapping[KeyId, OpenKey], others: OtherReplicas, unopened: Collection[KeyId], meter: SigningTimeMeter
    ) -> None:
        self._keys = keys
        self._others = others
        self._unopened = unopened
        self._meter = meter

    def standings(self) -> Standings:
        peers = [other for other in self._others if not self._others.is_silent(other)]
        key_ids = self._without_replaced(self._keys_to_serve(peers))
        return Standings(self._own_fitness(key_ids), {peer.member: self._rank(peer, key_ids) for peer in peers})

    def fitter_peer(self) -> str | None:
        """Return the best peer if it can sign with more keys or, unlike this replica, has working guards."""
        standings = self.standings()
        best = standings.best(among=standings.peers)
        if best is None:
            return None
        return best if standings.peers[best].fitness > standings.own else None

    def best_follower(self) -> str | None:
        return self.standings().best(among=self._others.leadership.election.followers)

    def _own_fitness(self, key_ids: set[KeyId]) -> Fitness:
        keys = [key for key_id, key in self._keys.items() if key_id in key_ids]
        signable = [key for key in keys if self._counts_as_signable(key)]
        are_all_open = len(keys) == len(key_ids)
        return Fitness(len(signable), has_working_guards=are_all_open and all(key.has_usable_guard for key in keys))

    def _counts_as_signable(self, key: OpenKey) -> bool:
        """Return True if this replica can sign with the key, or is only waiting as any other leader would have to."""
        if key.was_able:
            return True
        # While the guards hold a vote, only the leader hears their refusals, so every follower would look like a better
        # leader. A held vote therefore counts against us only if a peer reaches a guard that we cannot.
        return key.was_held and not self._has_better_connected_peer()

    def _has_better_connected_peer(self) -> bool:
        """Return True if a peer can query a guard that this replica cannot."""
        others = self._others
        reached_by_peers = set[str]().union(*others.hears.values()) - {others.me}
        return any(not others.reaches(member) for member in reached_by_peers)

    def _rank(self, peer: OtherReplica, key_ids: set[KeyId]) -> Rank:
        signable = () if peer.status is None else key_ids.intersection(peer.status.able)
        has_working_guards = all(_has_active_guard(peer, key_id) for key_id in key_ids)
        seconds = published_seconds(peer)
        if seconds is None:
            seconds = self._meter.typical_time.seconds  # Presume that it is as fast as this replica.
        return Rank(Fitness(len(signable), has_working_guards), is_willing(peer), speed=-seconds)

    def _keys_to_serve(self, peers: Iterable[OtherReplica]) -> set[KeyId]:
        """Return the keys that a leader should serve: local keys, plus any that are active on a majority of replicas.

        A key that failed to open here must not be stuck with a leader that cannot serve it. For a key that is not even
        configured here, one peer's report is not enough, since a peer could invent keys to make itself the best leader.
        """
        active_guards = Counter[KeyId]()
        for peer in peers:
            for key_id in peer.guards.keys() - self._keys.keys():
                if _has_active_guard(peer, key_id):
                    active_guards[key_id] += 1
        quorum = majority(len(self._others.leadership.members))
        active_elsewhere = [key_id for key_id, count in active_guards.items() if count >= quorum]
        return {*self._keys, *self._unopened, *active_elsewhere}

    def _without_replaced(self, key_ids: set[KeyId]) -> set[KeyId]:
        """Drop keys that a newer key has replaced, because replicas retire them at different times."""
        # Find the number of each chain's newest rotated key that has voted. A chain's first key is number 1.
        newest_voting: dict[ChainId, int] = {}
        for key_id, key in self._keys.items():
            number = number_of(key_id)
            if number > 1 and key.guards.highest_vote > NEVER:
                chain_id = chain_of(key_id)
                newest_voting[chain_id] = max(number, newest_voting.get(chain_id, 1))
        if not newest_voting:
            return key_ids
        return {key_id for key_id in key_ids if number_of(key_id) >= newest_voting.get(chain_of(key_id), 1)}


def published_seconds(peer: OtherReplica) -> float | None:
    """Return a peer's signing time, or None if it has not measured one or its release publishes none."""
    if peer.signing_time is None:
        return None
    seconds = peer.signing_time.seconds
    return seconds if seconds < inf else None


def is_willing(peer: OtherReplica) -> bool:
    """Return False if a peer is stopping, or an operator has moved the leadership away from it."""
    return peer.node_info is None or not peer.node_info.declines_to_lead


def _has_active_guard(peer: OtherReplica, key_id: KeyId) -> bool:
    return key_id in peer.guards and peer.guards[key_id].phase is GuardPhase.ARMED
