"""Broadcast this replica's view of the leader, its guards and its nodes whenever they change."""

from collections.abc import Mapping
from math import inf
from typing import Final

from msgspec.structs import replace

from cmkms.cluster.other_replicas import OtherReplicas
from cmkms.cluster.peers.messages import (
    MAX_NODES,
    ActivationProgress,
    FailingKey,
    Message,
    NodeList,
    ProofReport,
    ProvenGuard,
    ProvenGuards,
    StartingGuards,
    Status,
    WatermarkUpdate,
)
from cmkms.core.votes.names import KeyId
from cmkms.keys.consensus import key_problem
from cmkms.replica.key.export_status import proven_height
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.key.queries import is_guard_starting
from cmkms.replica.peers.leader_placement import LeaderPlacement
from cmkms.replica.peers.signed_sequences import SignedSequences
from cmkms.replica.ports import Ports, Send

_SECONDS_PER_KEY: Final = 0.002
"""The minimum interval between two announcements grows by this much with each additional key.

A status lists every key, so announcing each key's change separately would take quadratic time.
"""


class StatusBroadcast:
    """Tracks the last status sent to the peers and broadcasts changes."""

    def __init__(
        self,
        keys: Mapping[KeyId, OpenKey],
        others: OtherReplicas,
        sequences: SignedSequences,
        placement: LeaderPlacement,
        ports: Ports,
        send: Send,
    ) -> None:
        self._keys = keys
        self._others = others
        self._sequences = sequences
        self._placement = placement
        self._node_view = ports.nodes
        self._directory = ports.recent.directory
        self._send = send
        self._environment = ports.environment
        self._is_announcement_due = False
        self._has_lost_node = False
        self._broadcast_at = -inf
        """When a full status was last broadcast."""
        self._sent_activations: set[ActivationProgress] = set()
        """The progress that the peers have already received."""
        self._last_broadcast: Status | None = None
        self._proof_report = ProofReport(ports.environment.booted_at, ())
        initial_reports = (self._proof_report, StartingGuards(), ProvenGuards(), NodeList())
        self._published: dict[type, Message] = {type(report): report for report in initial_reports}
        """The latest report of each kind that is sent only when it changes, or when a peer connects."""
        self.node_count = 0
        """The number of node connections in use at the last count."""
        self.change_count = 0
        """The number of broadcasts that reported something other than new signatures."""

    def recount_nodes(self) -> bool:
        """Update `node_count`, and return True if it changed."""
        before = self.node_count
        self.node_count = self._node_view.count_served()
        return self.node_count != before

    def announce(self) -> None:
        """Schedule a broadcast as soon as possible. Consecutive changes are coalesced into one message."""
        if self._is_announcement_due:
            return
        self._is_announcement_due = True
        environment = self._environment
        min_interval = (len(self._keys) - 1) * _SECONDS_PER_KEY
        delay = self._broadcast_at + min_interval - environment.clock()
        if delay > 0:
            environment.timer(delay, self._send_announcement)
        else:
            environment.call_soon(self._send_announcement)

    def announce_lost_node(self) -> None:
        """Schedule a broadcast that includes the nodes' state. By the next heartbeat, the lost node may be back."""
        self._has_lost_node = True
        self.announce()

    def _send_announcement(self) -> None:
        if self._has_lost_node:
            self._has_lost_node = False
            self.recount_nodes()
            self.send_node_info()
        self._is_announcement_due = False
        # Send these before the status, which by itself would make a reopened guard look ready, and lost proof valid.
        self._send_starting_guards()
        self._send_proven_guards()
        self._broadcast(self._refreshed_status(), update=None)
        self._send_proof_report()

    def announce_node_list(self) -> None:
        """Schedule the list of nodes to be sent, once for all the chains that are changing it now."""
        self._environment.call_soon(self._send_node_list)

    def _send_node_list(self) -> None:
        self._publish(NodeList(self._directory.own[:MAX_NODES]))

    def _send_proof_report(self) -> None:
        reports = (key.proof_forecast.reported for key in self._keys.values())
        guards = tuple(report for report in reports if report is not None)
        if guards != self._proof_report.guards:  # The boot time is only an estimate, so a new one is no change.
            self._proof_report = ProofReport(self._environment.booted_at, guards)
            self._publish(self._proof_report)

    def _send_starting_guards(self) -> None:
        self._publish(StartingGuards(tuple(key_id for key_id, key in self._keys.items() if is_guard_starting(key))))

    def _send_proven_guards(self) -> None:
        heights = ((key_id, proven_height(key)) for key_id, key in self._keys.items())
        guards = tuple(ProvenGuard(key_id, height) for key_id, height in heights if height is not None)
        self._publish(ProvenGuards(guards))

    def _publish(self, report: Message) -> None:
        if report != self._published[type(report)]:
            self._published[type(report)] = report
            self._send_to_all(report)

    def send_reports_to(self, member: str) -> None:
        """Send a newly connected peer the reports that the others have already received."""
        for report in self._published.values():
            if report != ProvenGuards():  # The peer assumes that no guard is proven.
                self._send(member, report)

    def repeat_activations(self) -> None:
        """Include the progress of every activation in the next broadcast, even if it has not changed."""
        self._sent_activations.clear()

    def _refreshed_status(self) -> Status:
        for key in self._keys.values():
            key.update_report()
        return self._current_status()

    def _current_status(self) -> Status:
        """Return the status as of each key's last `update_report`."""
        leader, term = self._others.leader()
        # Report only a leader that we hear from directly. Otherwise two replicas could keep a dead leader alive by
        # quoting each other.
        if leader and leader != self._others.me:
            lease = self._others.leadership.lease
            leader, term = ("", 0) if lease is None else (lease.leader, lease.term)  # An empty ID means no leader.
        signable_keys = tuple(key_id for key_id, key in self._keys.items() if key.was_able)
        guard_reports = tuple(key.reported_status for key in self._keys.values())
        return Status(term, leader, self._others.names, self.node_count, signable_keys, guard_reports)

    def send_changes(self) -> None:
        """Broadcast whatever has changed since the last broadcast, unless an announcement is about to do so."""
        if self._is_announcement_due:
            return
        self._send_starting_guards()
        self._send_proven_guards()
        self._send_proof_report()
        last_status = self._last_broadcast
        status = self._current_status()
        if status == last_status and self._sent_activations.issuperset(self._current_activations()):
            return
        update = None if last_status is None else _watermark_updates(last_status, status)
        self._broadcast(status, update)

    def _current_activations(self) -> list[ActivationProgress]:
        return [progress for key in self._keys.values() if (progress := key.activation_progress) is not None]

    def _broadcast(self, status: Status, update: WatermarkUpdate | None) -> None:
        """Send the peers our status, preceded by any new sequence statements and activation progress.

        If only watermarks have advanced, `update` holds just those, and replaces the status.
        """
        activations = self._current_activations()
        unsent_activations = [progress for progress in activations if progress not in self._sent_activations]
        self._last_broadcast = status
        self._sent_activations = set(activations)
        if update is None:
            self.change_count += 1
            self._broadcast_at = self._environment.clock()
        # Send activations first, because the statuses that follow may involve guards that an operator excluded.
        for message in (*self._sequences.sign_changes(), *unsent_activations, update or status):
            self._send_to_all(message)

    def _send_to_all(self, message: Message) -> None:
        for member in self._others.names:
            self._send(member, message)

    def send_node_info(self) -> None:
        """Tell the peers about our nodes, failing keys and willingness to lead, and relay other peers' statuses."""
        self._placement.update_willingness()
        key_problems = [(key_id, key_problem(key.consensus_key)) for key_id, key in self._keys.items()]
        node_info = replace(
            self._node_view.node_info(),
            silent=tuple(FailingKey(key_id, str(problem)) for key_id, problem in key_problems if problem),
            declines_to_lead=self._placement.declines_to_lead,
        )
        self._send_to_all(node_info)
        for member, relayed_status in self._others.statuses_to_relay():
            self._send(member, relayed_status)


def _watermark_updates(before: Status, after: Status) -> WatermarkUpdate | None:
    """Return a delta of the guards whose watermarks advanced, or None if anything else changed too."""
    is_same_apart_from_guards = replace(after, guards=before.guards) == before
    if not is_same_apart_from_guards or len(after.guards) != len(before.guards):
        return None
    changes = [(old, new) for old, new in zip(before.guards, after.guards, strict=True) if new != old]
    for old, new in changes:
        has_only_advanced = replace(old, sequence=new.sequence, hrs=new.hrs, vote_digest=new.vote_digest) == new
        if new.is_blocked or not has_only_advanced:
            return None
    return WatermarkUpdate(tuple(new for _, new in changes))
