"""The work that a replica does on timers, staggered so that many keys do not delay a vote."""

from __future__ import annotations

from collections.abc import Mapping
from math import inf
from typing import Final

from cmkms.cluster.elections import Follower
from cmkms.cluster.peers.session import Session
from cmkms.cluster.timing import STANDARD_TTL_SECONDS, Timing
from cmkms.core.votes.names import KeyId
from cmkms.replica.ports import Ports
from cmkms.replica.replica import HEARTBEAT_SECONDS, Replica

_HEARTBEATS_PER_SECOND: Final = 5


class PeriodicWork:
    """Drives a replica's election, chains and key shares, and its updates to the peers."""

    def __init__(self, replica: Replica, ports: Ports) -> None:
        self._replica = replica
        self._ports = ports
        self._heartbeats = 0
        self._placed_at = 0
        """The value of `Replica.changes` when the leader's placement was last checked."""
        self._unjoined: set[KeyId] = set()
        """The keys that are inactive here, and that the peers sign without this replica."""

    def adapt_timing(self, sessions: Mapping[str, Session]) -> Timing:
        """Fit the lease and the election timeouts to the local disk and the peers' round-trip times."""
        replica = self._replica
        election = replica.leadership.election
        ttl = replica.info.ttl_seconds
        limit = inf
        if isinstance(election.role, Follower) and (leader := replica.others.get(election.role.leader)):
            ttl = max(ttl, min(leader.ttl, STANDARD_TTL_SECONDS))  # It determines how often heartbeats arrive.
            if (needs := leader.signing_time) is not None:
                limit = Timing.of(ttl, needs.quorum, needs.host).stretch
        replica.meter.sessions = sessions
        round_trips = {member: session.round_trip or 0.0 for member, session in sessions.items()}
        for member in election.followers:  # Acknowledgments show a slowdown first.
            round_trips[member] = max(round_trips.get(member, 0.0), election.delays.get(member, 0.0))
        round_trip = replica.others.majority_round_trip(round_trips)
        write = self._ports.recent.writes.local.high
        election.timing = Timing.of(ttl, round_trip, write if write < inf else 0.0, limit)
        return election.timing

    def tick(self) -> None:
        """Drive the leader election, the lease and state replication. Called every `Timing.tick` seconds."""
        self._replica.signatures.publish_new(self._replica.leadership.replicate)
        self._replica.leadership.tick()

    def heartbeat(self) -> None:
        """Advance any work in progress, and send updates to the peers. Called every `HEARTBEAT_SECONDS`."""
        replica = self._replica
        self._heartbeats += 1
        has_other_nodes = replica.broadcast.count_nodes()
        slowdown = replica.slowdown
        stepped = [
            key
            for number, key in enumerate(replica.keys.values())
            if key.tick(is_turn=self._is_turn(number, 1 if key.is_active else slowdown))
        ]
        replica.broadcast.send_changes()
        unjoined = {key_id for key_id, key in replica.keys.items() if not key.is_active and key.is_left_out}
        if unjoined != self._unjoined:
            self._unjoined = unjoined
            self._ports.nodes.membership_changed()
        if self._is_turn(seconds=slowdown):
            replica.broadcast.repeat_activations()  # A peer ignores them until it has opened the key.
        if self._is_turn():
            replica.key_rotation.run_periodic()
        if self._is_turn(seconds=slowdown) or replica.key_rotation.unconfirmed:
            replica.key_rotation.confirm_keys()
        if self._is_turn() or has_other_nodes:
            replica.broadcast.send_node_info()
        self._step_sharings()
        if stepped:
            replica.reevaluate(stepped)
        if self._is_turn() or replica.changes != self._placed_at:
            self._placed_at = replica.changes
            replica.placement.update_successor()
        self._ports.metrics.leader(replica.others.leader()[0])
        replica.meter.update(HEARTBEAT_SECONDS, repeat=self._is_turn())
        replica.offer_leadership()

    def _step_sharings(self) -> None:
        for number, (key_id, sharing) in enumerate(self._replica.sharings.items()):
            if not sharing.is_whole or self._is_turn(number):
                served = self._replica.keys.get(key_id)
                guards = served.roster.members if served is not None and served.roster is not None else ()
                changing = served is not None and served.roster_change.under_way
                sharing.run_periodic([guard.id for guard in guards], changing=changing)

    def _is_turn(self, number: int = 0, seconds: int = 1) -> bool:
        return (number + self._heartbeats) % (seconds * _HEARTBEATS_PER_SECOND) == 1
