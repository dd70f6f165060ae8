"""Estimate and publish how long a signature would take if this replica led (docs/design/adr/0012)."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from math import inf
from operator import attrgetter
from typing import Final

from cmkms.cluster.other_replicas import OtherReplica, OtherReplicas
from cmkms.cluster.peers.messages import SigningTime
from cmkms.cluster.peers.session import Session
from cmkms.common.allowance import Allowance
from cmkms.common.durations import Durations
from cmkms.core.votes.names import KeyId
from cmkms.keys.consensus import AsyncKey, is_async
from cmkms.keys.stores.store import PROBE
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.ports import Ports, Send

MARGIN_SECONDS: Final = 0.02
"""The smallest difference between two times that matters."""
_OUTLIER_SECONDS: Final = MARGIN_SECONDS / 2
"""The excess at which a key store is timed again. The other parts of a signing time need the rest of the margin."""
_LOW: Final = attrgetter("low")
_HIGH: Final = attrgetter("high")
_Pick = Callable[[Durations], float]


def is_much_lower(seconds: float, than: float) -> bool:
    """Return True if `seconds` is under half of `than`, and at least `MARGIN_SECONDS` less."""
    if than == inf:
        return False  # Infinity stands for a time that has not been measured.
    return seconds < than / 2 and seconds <= than - MARGIN_SECONDS


def _has_outlier(key: AsyncKey) -> bool:
    """Return True if one of the latest requests to the key's store was much slower than usual."""
    durations = key.durations
    is_measured = durations.high < inf
    return is_measured and durations.high > durations.low + _OUTLIER_SECONDS


class SigningTimeMeter:
    """Measures the parts of this replica's signing time."""

    def __init__(self, keys: Mapping[KeyId, OpenKey], others: OtherReplicas, ports: Ports, send: Send) -> None:
        self._keys = keys
        self._others = others
        self._send = send
        self._ports = ports
        self._timer_delays = Durations()
        self._next_update_at = inf
        self._probe_allowance = Allowance(burst=3, per_second=0.1)
        # These probes are rare, because a store's speed may always vary, and it may charge for each request.
        self._recheck_allowance = Allowance(burst=6, per_second=1 / 600)
        self.sessions: Mapping[str, Session] = {}
        self.typical_time = SigningTime(0.0, 0.0, 0.0, 0.0)
        """The estimate from what has repeatedly been slow. A replica judges itself by this one."""
        self.worst_time = SigningTime(inf, inf, inf, inf)
        """The estimate from the worst of the latest measurements. The peers judge it by this one."""
        self._published = self.worst_time

    def update(self, interval: float, *, repeat: bool) -> None:
        """Measure again, and publish the result if it has changed or `repeat` is set. Call every `interval` seconds."""
        now = self._others.clock()
        # A process that is late for this timer is starved of CPU, and would be just as late for a vote.
        self._timer_delays.record(max(0.0, now - self._next_update_at))
        self._next_update_at = now + interval

        relay_round_trips = self._ports.nodes.relay_round_trips()
        served_count = self._ports.nodes.count_served()
        # When judging ourselves, count only the fastest round trip to a replica that forwards requests. That replica's
        # pauses would delay any other leader just as much.
        self.typical_time = self._estimate(relay_round_trips, served_count, pick=_LOW, pick_for_hop=min)
        self.worst_time = self._estimate(relay_round_trips, served_count, pick=_HIGH, pick_for_hop=_HIGH)

        has_changed = abs(self.worst_time.seconds - self._published.seconds) > MARGIN_SECONDS / 4
        if repeat or has_changed:
            self._published = self.worst_time
            for member in self._others.names:
                self._send(member, self.worst_time)

    def received(self, other: OtherReplica, time: SigningTime) -> None:
        """Store a peer's signing time. If that peer leads, check that we can fairly compare our key store with its own.

        A follower rarely uses its key store, so its measurements may be missing or stale until it sends a probe.
        """
        other.signing_time = time
        leader, _ = self._others.leader()
        if other.member != leader:
            return
        is_unmeasured = self.worst_time.store_seconds == inf
        if is_unmeasured or is_much_lower(self.typical_time.store_seconds, than=time.store_seconds):
            # Our store looks faster, but the leader may use the same one, and it may have slowed since we measured it.
            self._probe(self._keys_in_stores, self._probe_allowance)
        elif self.worst_time.store_seconds > time.store_seconds + _OUTLIER_SECONDS:
            # Our worst time looks slower, but one slow request, often the first, would inflate it for over a minute.
            self._probe(filter(_has_outlier, self._keys_in_stores), self._recheck_allowance)

    def _probe(self, keys: Iterable[AsyncKey], allowance: Allowance) -> None:
        """Time one more request for one of these keys."""
        usable = [key for key in keys if not key.problem]
        if usable and allowance.take(None, self._others.clock()):
            self._ports.random.choice(usable).sign_soon(PROBE, lambda _signature: None)

    def round_trip(self, member: str, pick: _Pick = _LOW) -> float:
        """Return the round-trip time to a peer, or infinity if it is not connected."""
        session = self.sessions.get(member)
        if session is None:
            return inf
        if session.round_trip is not None:
            return pick(session.echoes)
        # No echo has returned yet, so use the kernel's and the election's measurements.
        election_delay = self._others.leadership.election.delays.get(member, 0.0)
        return max(session.kernel_round_trip, election_delay)

    @property
    def _keys_in_stores(self) -> list[AsyncKey]:
        return [key.consensus_key for key in self._keys.values() if is_async(key.consensus_key)]

    def _estimate(
        self, relay_round_trips: Sequence[float], served_count: int, pick: _Pick, pick_for_hop: _Pick
    ) -> SigningTime:
        """Estimate this replica's signing time. A part that has not been measured is infinite.

        Args:
            relay_round_trips: The round-trip time to each relay.
            served_count: The number of node connections that this replica serves, including those to relays.
            pick: Reduces a series of measurements to one value.
            pick_for_hop: Does the same for the round trips to a peer that forwards a node's requests.
        """
        voters = self._others.voters
        # The hop is an average over all nodes. Every replica serves every relay, so a peer forwards requests only for
        # its other nodes.
        relay_count = len(relay_round_trips)
        nodes_by_peer = {voter.member: max(0, voter.status.nodes - relay_count) for voter in voters if voter.status}
        node_count = served_count + sum(nodes_by_peer.values())
        peer_hops = [count * self.round_trip(member, pick_for_hop) for member, count in nodes_by_peer.items() if count]
        total_hop_seconds = sum(relay_round_trips) + sum(peer_hops)

        round_trips = {voter.member: self.round_trip(voter.member, pick) for voter in voters}
        store_seconds = [pick(key.durations) for key in self._keys_in_stores] or [0.0]  # A key in memory takes no time.
        measured_store_seconds = [seconds for seconds in store_seconds if seconds < inf]
        return SigningTime(
            hop_seconds=total_hop_seconds / node_count if node_count else inf,
            quorum_seconds=self._others.majority_round_trip(round_trips),
            host_seconds=max(pick(self._ports.recent.writes.local), pick(self._timer_delays)),
            store_seconds=max(measured_store_seconds, default=inf),
        )
