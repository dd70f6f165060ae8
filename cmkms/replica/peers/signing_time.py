"""Estimate and publish how long a signature would take if this replica led (docs/adr/0012-leader-election.md)."""

from __future__ import annotations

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
    if than == inf:
        return False  # That time is unknown.
    return seconds < than / 2 and seconds <= than - MARGIN_SECONDS


def _has_outlier(key: AsyncKey) -> bool:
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
        self._pauses = Durations()
        self._next_update_at = inf
        self._probe_allowance = Allowance(burst=3, per_second=0.1)
        self._recheck_allowance = Allowance(
            burst=6, per_second=1 / 600
        )  # A store may always vary, and charge for each request.
        self.sessions: Mapping[str, Session] = {}
        self.low = SigningTime(0.0, 0.0, 0.0, 0.0)
        """The estimate from what has repeatedly been slow. A replica judges itself by this one."""
        self.high = self._published = SigningTime(inf, inf, inf, inf)
        """The estimate from the worst of the latest measurements. The peers judge it by this one."""

    def update(self, interval: float, *, repeat: bool) -> None:
        """Measure again, and publish any change. Call this every `interval` seconds."""
        now = self._others.clock()
        self._pauses.record(max(0.0, now - self._next_update_at))  # A starved process is late for votes too.
        self._next_update_at = now + interval
        relays = self._ports.nodes.relay_round_trips()
        served = self._ports.nodes.count_served()
        # The pauses of the replica that forwards a request would delay any other leader as much as this one.
        self.low = self._estimate(relays, served, _LOW, forwarding=min)
        self.high = self._estimate(relays, served, _HIGH, forwarding=_HIGH)
        if repeat or abs(self.high.seconds - self._published.seconds) > MARGIN_SECONDS / 4:
            self._published = self.high
            for member in self._others.names:
                self._send(member, self.high)

    def received(self, other: OtherReplica, time: SigningTime) -> None:
        """Store a peer's time. If it is the leader's, probe our key store where the comparison is in doubt."""
        other.signing_time = time
        leader, _ = self._others.leader()
        if other.member != leader:
            return
        if self.high.store == inf or is_much_lower(self.low.store, time.store):
            self._probe(self._keys_in_stores, self._probe_allowance)  # Its store may be the same as ours.
        elif self.high.store > time.store + _OUTLIER_SECONDS:
            # A follower rarely uses its store, so one slow request, often the first, would count for over a minute.
            self._probe(filter(_has_outlier, self._keys_in_stores), self._recheck_allowance)

    def _probe(self, keys: Iterable[AsyncKey], allowance: Allowance) -> None:
        """Time one more request for one of these keys."""
        usable = [key for key in keys if not key.problem]
        if usable and allowance.take(None, self._others.clock()):
            self._ports.random.choice(usable).sign_soon(PROBE, lambda _signature: None)

    def round_trip(self, member: str, pick: _Pick = _LOW) -> float:
        """Return the round-trip time to a peer. An earlier release ignores echoes, but the kernel measures it too."""
        if (session := self.sessions.get(member)) is None:
            return inf
        if session.round_trip is not None:
            return pick(session.echoes)
        return max(session.kernel_round_trip, self._others.leadership.election.delays.get(member, 0.0))

    @property
    def _keys_in_stores(self) -> list[AsyncKey]:
        return [key.consensus_key for key in self._keys.values() if is_async(key.consensus_key)]

    def _estimate(self, relays: Sequence[float], served: int, pick: _Pick, forwarding: _Pick) -> SigningTime:
        """Estimate the time, given the round trips to the `relays` and the number of nodes `served` here.

        `pick` reduces a series of measurements to one value, and `forwarding` does so for the hop from a peer. A part
        that has not been measured is infinite.
        """
        voters = self._others.voters
        # Every replica serves every relay. Any other node's requests are forwarded by the replica that serves it.
        nodes_by_peer = {other.member: max(0, other.status.nodes - len(relays)) for other in voters if other.status}
        node_count = served + sum(nodes_by_peer.values())
        peer_hops = [count * self.round_trip(member, forwarding) for member, count in nodes_by_peer.items() if count]
        total_hop_seconds = sum(relays) + sum(peer_hops)
        round_trips = {voter.member: self.round_trip(voter.member, pick) for voter in voters}
        store_seconds = [pick(key.durations) for key in self._keys_in_stores] or [0.0]  # A key in memory takes no time.
        return SigningTime(
            hop=total_hop_seconds / node_count if node_count else inf,
            quorum=self._others.majority_round_trip(round_trips),
            host=max(pick(self._ports.recent.writes.local), pick(self._pauses)),
            store=max((seconds for seconds in store_seconds if seconds < inf), default=inf),
        )
