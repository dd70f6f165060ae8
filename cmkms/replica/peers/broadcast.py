"""Broadcast this replica's view of the leader, its guards and its nodes whenever they change."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from msgspec.structs import replace

from cmkms.cluster.peer_state import OtherReplicas
from cmkms.cluster.peers.messages import FailingKey, LatencyWarning, Status, WatermarkUpdate
from cmkms.core.votes.names import KeyId
from cmkms.keys.consensus import key_problem
from cmkms.replica.chain.chain import Chain
from cmkms.replica.peers.leader_placement import LeaderPlacement
from cmkms.replica.peers.own_rollback import SignedSequences
from cmkms.replica.ports import NodeView, Send


class StatusBroadcast:
    """Tracks the last status sent to the peers and broadcasts changes."""

    def __init__(
        self,
        chains: Mapping[KeyId, Chain],
        others: OtherReplicas,
        sequences: SignedSequences,
        placement: LeaderPlacement,
        node_view: NodeView,
        send: Send,
        call_soon: Callable[[Callable[[], None]], object],
    ) -> None:
        self._chains = chains
        self._others = others
        self._sequences = sequences
        self._placement = placement
        self._node_view = node_view
        self._send = send
        self._call_soon = call_soon
        self._announcing = False
        self._warned_of_latency = False
        self._last_broadcast: Status | None = None
        self.nodes = 0
        """The number of node connections in use at the last count."""
        self.changes = 0
        """The number of broadcasts that reported something other than new signatures."""

    def count_nodes(self) -> bool:
        """Update `nodes`, and return True if it changed."""
        before, self.nodes = self.nodes, self._node_view.count_served()
        return self.nodes != before

    def announce(self) -> None:
        """Schedule an immediate broadcast. Consecutive changes are coalesced into one message."""
        if not self._announcing:
            self._announcing = True
            self._call_soon(self.send_status)

    def status(self) -> Status:
        return self._last_broadcast or self._current_status()

    def _current_status(self) -> Status:
        leader, term = self._others.leader()
        # Report only a leader that we hear from directly. Otherwise two replicas could keep a dead leader alive by
        # quoting each other.
        if leader and leader != self._others.me:
            lease = self._others.leadership.lease
            leader, term = (lease.holder, lease.term) if lease is not None else ("", 0)
        able = tuple(key_id for key_id, chain in self._chains.items() if chain.was_able)
        claims = tuple(chain.reported for chain in self._chains.values())
        return Status(term, leader, self._others.names, self.nodes, able, claims)

    def send_status(self, *, news_only: bool = False) -> None:
        self._announcing = False
        if not news_only:
            for chain in self._chains.values():
                chain.report()
        status = self._current_status()
        activations = [
            progress for chain in self._chains.values() if (progress := chain.activation_progress) is not None
        ]
        if news_only and not activations and status == self._last_broadcast:
            return
        before, self._last_broadcast = self._last_broadcast, status
        update = _watermark_updates(before, status) if news_only and not activations and before is not None else None
        self.changes += update is None
        others = tuple(self._others)
        # Send activations first, because the statuses that follow may involve guards that an operator excluded.
        for message in (*self._sequences.sign_changes(), *activations):
            for other in others:
                self._send(other.member, message)
        for other in others:
            self._send(other.member, update if update is not None and other.accepts_watermark_updates else status)

    def send_node_info(self) -> None:
        silent = [(key_id, key_problem(chain.key)) for key_id, chain in self._chains.items()]
        reported = replace(
            self._node_view.node_info(),
            silent=tuple(FailingKey(key_id, str(why)) for key_id, why in silent if why),
            left=self._placement.has_handed_over,
        )
        too_far = self._others.leadership.election.too_far
        for member in self._others.names:
            self._send(member, reported)
            if too_far or self._warned_of_latency:
                self._send(member, LatencyWarning(too_far))
        self._warned_of_latency = too_far > 0
        for member, passed_on in self._others.statuses_to_relay():
            self._send(member, passed_on)


def _watermark_updates(before: Status, now: Status) -> WatermarkUpdate | None:
    """Return a delta of the guards whose watermarks advanced, or None if anything else changed too."""
    if replace(now, guards=before.guards) != before or len(now.guards) != len(before.guards):
        return None
    news = [(old, new) for old, new in zip(before.guards, now.guards, strict=True) if new != old]
    for old, new in news:
        if not new.holds or replace(old, sequence=new.sequence, hrs=new.hrs, holds=new.holds) != new:
            return None
    return WatermarkUpdate(tuple(new for _, new in news))
