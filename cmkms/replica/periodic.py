"""The work that a replica does on timers, staggered so that many keys do not delay a vote."""

from collections.abc import Mapping
from math import inf
from typing import Final

from cmkms.cluster.elections import Follower
from cmkms.cluster.peers.session import Session
from cmkms.cluster.timing import STANDARD_TTL_SECONDS, Timing
from cmkms.core.votes.names import KeyId, chain_of
from cmkms.replica.key.queries import is_left_out
from cmkms.replica.ports import Ports
from cmkms.replica.replica import HEARTBEAT_SECONDS, Replica

_HEARTBEATS_PER_SECOND: Final = 5


class PeriodicWork:
    """Drives a replica's election, keys and key shares, and its updates to the peers."""

    def __init__(self, replica: Replica, ports: Ports) -> None:
        self._replica = replica
        self._ports = ports
        self._heartbeat_count = 0
        self._changes_at_placement = 0
        """The value of `Replica.change_count` when the leader's placement was last checked."""
        self._unjoined: set[KeyId] = set()
        """The keys that are inactive here, and that the peers sign without this replica."""

    def adapt_timing(self, sessions: Mapping[str, Session]) -> Timing:
        """Fit the lease and the election timeouts to the local disk and the peers' round-trip times."""
        replica = self._replica
        election = replica.leadership.election
        ttl = replica.info.ttl_seconds
        max_stretch = inf
        leader = replica.others.get(election.role.leader) if isinstance(election.role, Follower) else None
        if leader:
            # The leader's lease determines how often its heartbeats arrive, so ours should not be shorter.
            ttl = max(ttl, min(leader.ttl, STANDARD_TTL_SECONDS))
            # Stretch no further than the leader needs, so that a slow follower does not delay a failover.
            if (leader_time := leader.signing_time) is not None:
                max_stretch = Timing.of(ttl, leader_time.quorum_seconds, leader_time.host_seconds).stretch

        replica.meter.sessions = sessions
        round_trips = {member: session.round_trip or 0.0 for member, session in sessions.items()}
        # A follower's acknowledgments reveal a slowdown sooner than the echoes do.
        for member in election.followers:
            round_trips[member] = max(round_trips.get(member, 0.0), election.delays.get(member, 0.0))
        majority_round_trip = replica.others.majority_round_trip(round_trips)

        write_seconds = self._ports.recent.writes.local.high
        if write_seconds == inf:  # No write has been measured yet.
            write_seconds = 0.0
        election.timing = Timing.of(ttl, majority_round_trip, write_seconds, max_stretch)
        return election.timing

    def tick(self) -> None:
        """Drive the leader election, the lease and state replication. Called every `Timing.tick` seconds."""
        self._ports.recent.backlog.flush()
        self._replica.signatures.publish_new(self._replica.leadership.replicate)
        self._replica.leadership.tick()

    def heartbeat(self) -> None:
        """Advance any work in progress, and send updates to the peers. Called every `HEARTBEAT_SECONDS`."""
        replica = self._replica
        self._heartbeat_count += 1
        have_nodes_changed = replica.broadcast.recount_nodes()
        slowdown = replica.slowdown

        # Step the keys that have work, and the idle ones whose turn it is.
        stepped = []
        for position, key in enumerate(replica.keys.values()):
            turn_seconds = 1 if key.is_active else slowdown
            if key.tick(is_turn=self._is_turn(position, turn_seconds)):
                stepped.append(key)
        replica.broadcast.send_changes()
        self._update_unjoined()

        # Exchange the less urgent state with the peers. Most of this happens only once a second.
        if self._is_turn(seconds=slowdown):
            replica.broadcast.repeat_activations()  # A peer ignores them until it has opened the key.
        if self._is_turn():
            replica.key_rotation.run_periodic()
        if self._is_turn(seconds=slowdown) or replica.key_rotation.unconfirmed_chains:
            replica.key_rotation.confirm_keys()
        if self._is_turn() or have_nodes_changed:
            replica.broadcast.send_node_info()
        self._step_sharings()
        if stepped:
            replica.reevaluate(stepped)

        # Reconsider which replica should lead.
        if self._is_turn() or replica.change_count != self._changes_at_placement:
            self._changes_at_placement = replica.change_count
            replica.placement.update_successor()
        leader, _ = replica.others.leader()
        self._ports.metrics.leader(leader)
        replica.meter.update(HEARTBEAT_SECONDS, repeat=self._is_turn())
        replica.offer_leadership()

    def _update_unjoined(self) -> None:
        """Have the node connections reevaluated when the set of keys that exclude this new replica changes."""
        unjoined = {key_id for key_id, key in self._replica.keys.items() if not key.is_active and is_left_out(key)}
        if changed := unjoined ^ self._unjoined:
            self._unjoined = unjoined
            self._ports.nodes.membership_changed(map(chain_of, changed))

    def _step_sharings(self) -> None:
        """Advance the key shares. A whole key has none yet, so it is checked only once a second."""
        for position, (key_id, sharing) in enumerate(self._replica.sharings.items()):
            if sharing.is_whole and not self._is_turn(position):
                continue
            key = self._replica.keys.get(key_id)
            members = key.roster.members if key is not None and key.roster is not None else ()
            is_changing = key is not None and key.roster_change.under_way
            sharing.run_periodic([member.id for member in members], changing=is_changing)

    def _is_turn(self, position: int = 0, seconds: int = 1) -> bool:
        """Return True at one heartbeat in every `seconds`, which by default means once a second.

        A key passes its `position` among the keys, so that their work is spread over different heartbeats.
        """
        heartbeats_per_cycle = seconds * _HEARTBEATS_PER_SECOND
        # Heartbeats are counted from 1, so position 0 gets the very first one.
        return (position + self._heartbeat_count) % heartbeats_per_cycle == 1
