"""Dispatch the peer network's events to the components of a replica.

This module makes no safety decisions: each guard accepts or refuses each request, and the quorum counts the guards'
responses.
"""

from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from cmkms.cluster.other_replicas import OtherReplica
from cmkms.cluster.peers.messages import (
    PROTOCOL_VERSIONS,
    AccessQuery,
    AccessReport,
    ActivationProgress,
    DelayReport,
    DisableGuard,
    Goodbye,
    Hello,
    IncludedPrecommit,
    KeyRequest,
    KeyTable,
    Message,
    NewKey,
    NodeInfo,
    NodeList,
    NoiseKey,
    ObservedPrecommit,
    PeerList,
    ProofReport,
    ProvenGuards,
    RaftMessage,
    RelayedStatus,
    Report,
    RosterMessage,
    Shares,
    SignedSequence,
    SigningTime,
    StartingGuards,
    Status,
    TimingReport,
    UnsignedHeight,
    VitalsReport,
    WatermarkUpdate,
)
from cmkms.core.errors import PeerError
from cmkms.core.guard.messages import Accept, Answered, Peek, Peeked
from cmkms.core.guard.status import GuardStatus
from cmkms.monitoring.repeat_filter import RepeatFilter
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.ports import Ports
from cmkms.replica.replica import Replica
from cmkms.replica.signing_messages import SigningMessages
from cmkms.signing.messages import Forward, Forwarded, NotLeader
from cmkms.signing.shares.cosigning import Cosign, Cosigned

_MEMBERS_ONLY: Final = (
    Accept,
    Peek,
    Cosign,
    Forward,
    RaftMessage,
    UnsignedHeight,
    ObservedPrecommit,
    IncludedPrecommit,
)
"""Messages that obtain a signature, move a guard or elect a leader. Keys and shares have stricter checks."""


class PeerDispatcher:
    """Implements `PeerHandlers` for a replica."""

    def __init__(self, replica: Replica, signing: SigningMessages, ports: Ports) -> None:
        self._replica = replica
        self._signing = signing
        self._keys = replica.keys
        self._others = replica.others
        self._send = replica.links.send
        self._recent = ports.recent
        self._clock = ports.environment.clock
        self._log = ports.environment.log
        self._difference_log_filters: dict[str, RepeatFilter] = {}

    def hello(self) -> Hello:
        info = self._replica.info
        guard_reports = tuple(key.guards.report for key in self._keys.values())
        ttl_ms = round(info.ttl_seconds * 1000)
        return Hello(*PROTOCOL_VERSIONS, info.release, info.me, info.boot, ttl_ms, info.members, guard_reports)

    def peer_up(self, member: str, identity: bytes, hello: Hello) -> None:
        replica = self._replica
        replica.voters.stopping.discard(member)
        current_hello = replica.rollback_detector.accept_hello(hello)
        other = self._others.up(member, identity, current_hello)
        replica.compare_keys(other)
        self._log_differences(member, other)
        self._check_reports(other, self._keys.values())
        replica.rollbacks.peer_up(member)
        replica.voters.follow_connections()
        for key in self._keys.values():
            key.peer_up(member)
        for sharing in replica.sharings.values():
            sharing.peer_up(member, identity)
        self._send_current_state(member)
        replica.key_rotation.exchange.peer_up(member)
        replica.reevaluate(self._keys.values())
        replica.broadcast.repeat_activations()
        replica.broadcast.announce()

    def _log_differences(self, member: str, other: OtherReplica) -> None:
        repeat_filter = self._difference_log_filters.setdefault(member, RepeatFilter())
        for difference in other.differences:
            if repeat_filter.should_log(difference, self._clock()):
                self._log.warning("replicas are configured differently", peer=member, difference=difference)

    def _send_current_state(self, member: str) -> None:
        """Send a newly connected peer the reports that the other peers have already received."""
        replica = self._replica
        self._send(member, WatermarkUpdate())  # A peer of protocol version 1 sends updates only after receiving one.
        self._send(member, PeerList(replica.info.members))
        replica.broadcast.send_reports_to(member)
        self._send(member, replica.meter.worst_time)
        # Report a slow disk right away, because the next slow write may end this connection.
        if stall_seconds := self._recent.writes.stall_seconds(self._others.me):
            self._send(member, VitalsReport(stall_seconds))

    def peer_down(self, member: str, why: str) -> None:  # noqa: ARG002 - the peer network logs it
        replica = self._replica
        self._others.down(member)
        self._recent.peer_down(member)
        for key in self._keys.values():
            key.peer_down(member)
        for sharing in replica.sharings.values():
            sharing.peer_down(member)
        replica.voters.follow_connections()
        replica.reevaluate(self._keys.values())
        # The peers need to know which replicas we can reach, to decide whether we may lead.
        replica.broadcast.announce()

    def peer_refused(self, member: str) -> None:
        self._replica.leadership.peer_refused(member)

    def twin(self, member: str, boot: bytes) -> Iterable[Message]:
        return self._replica.rollbacks.twin(member, boot)

    def received(self, member: str, message: Message) -> None:  # noqa: C901, PLR0912, PLR0915 - a flat table
        """Pass a message to its handler. Raises `PeerError` for a message that no honest replica would send."""
        replica = self._replica
        other = self._others.get(member)
        if other is None:
            if isinstance(message, SignedSequence):
                # The sender is ignoring us, because it is connected to a newer process with our identity. It may be
                # sending that process's statements, which would prove to us that we are the duplicate.
                replica.sequences.store(member, identity=b"", message=message)
            return
        other.heard = self._clock()
        if isinstance(message, _MEMBERS_ONLY) and not self._others.is_member(other):
            if isinstance(message, Forward):
                # The sender may have just joined under a roster that we do not have yet, so make it retry.
                self._send(member, Forwarded(message.rpc, message.key_id, NotLeader("", 0)))
            return

        # The most frequent messages come first.
        match message:
            # Signing
            case Accept() | Peek() | Cosign():
                self._signing.serve_guard(member, message)
            case Answered() | Peeked() | Cosigned():
                self._signing.handle_guard_answer(other, message)
            case Forward() | Forwarded():
                self._signing.handle_forward(member, message)

            # Guards and leadership
            case WatermarkUpdate(guards=guards):
                self._apply_watermark_updates(other, guards)
            case RaftMessage(data=data):
                replica.placement.log_ignored_offer(data)
                replica.leadership.received(member, data)
            case Status():
                self._apply_status(other, message)
            case SignedSequence():
                replica.sequences.store(member, other.identity, message)
            case DisableGuard(key_id=key_id) if key_id in self._keys:
                other.distrusts[key_id] = message.file_id  # A peer is not allowed to disable our guard.
            case SigningTime():
                replica.meter.received(other, message)
            case Goodbye():
                replica.voters.stopping.add(member)

            # The peer's recent activity
            case Report():
                self._recent.receive_requests(member, message.sync_seconds, message.events)
            case TimingReport(timings=timings):
                self._recent.receive_timings(member, timings)
            case DelayReport(delays=delays):
                self._recent.receive_delays(member, delays)
            case VitalsReport():
                self._recent.receive_vitals(member, message.slow_write, message.reaches)

            # The peer's state
            case NodeInfo():
                self._apply_node_info(other, message)
            case NodeList(nodes=nodes):
                self._recent.directory.receive(member, nodes)
            case PeerList(members=members):
                other.listed = {line.id: line.identity for line in members}
            case ProofReport():
                other.proof_report = message
            case StartingGuards(key_ids=key_ids):
                other.starting_guards = frozenset(key_ids)
            case ProvenGuards(guards=proven):
                other.proven_heights = {guard.key_id: guard.height for guard in proven}
            case RelayedStatus():
                self._others.report(member, message)
            case AccessQuery() | AccessReport():
                replica.access_survey.received(other, message)

            # Keys and their membership
            case NewKey() | KeyTable() | KeyRequest() | NoiseKey():
                replica.key_rotation.received(other, message)
            case Shares(key_id=key_id, data=data):
                other.share_reports.note(key_id, data)
                if (sharing := replica.sharings.get(key_id)) is not None:
                    sharing.received(member, data)
            case ActivationProgress(key_id=key_id) if key_id in self._keys:
                self._apply_activation_progress(other, message)
            case RosterMessage(key_id=key_id) if key_id in self._keys:
                self._keys[key_id].roster_change.received(member, message.data)
            case UnsignedHeight(key_id=key_id) if key_id in self._keys:
                self._keys[key_id].skipped_heights.observe_remote(member, message)
            case ObservedPrecommit(key_id=key_id) if key_id in self._keys:
                self._keys[key_id].observe_precommit(message.sign_bytes, message.signature)
            case IncludedPrecommit(key_id=key_id) if key_id in self._keys:
                self._keys[key_id].observe_included(message.height, message.sign_bytes)
            case (
                DisableGuard()
                | ActivationProgress()
                | RosterMessage()
                | UnsignedHeight()
                | ObservedPrecommit()
                | IncludedPrecommit()
            ):
                pass  # Only other replicas serve this key.
            case _:
                raise PeerError(f"{member} sent an unexpected {type(message).__name__} message")

    def _apply_node_info(self, other: OtherReplica, info: NodeInfo) -> None:
        for chain_id in other.update_node_info(info):
            for key in self._replica.keys_of(chain_id):
                key.peer_nodes_changed(is_serving=chain_id in other.served)

    def _apply_activation_progress(self, other: OtherReplica, progress: ActivationProgress) -> None:
        other.asked[progress.key_id] = progress.asked
        # A peer that names fewer members than we do normally means that its operator has excluded the rest. If another
        # key is already active, however, the peer may only be repeating an outdated peer list.
        repeats_peer_list = self._replica.voters.has_roster and other.listed.keys() == set(progress.members)
        if repeats_peer_list:
            progress = replace(progress, members=())  # An empty list narrows nothing, since it is no majority.
        self._keys[progress.key_id].handle_activation_progress(progress)

    def _apply_status(self, other: OtherReplica, status: Status) -> None:
        replica = self._replica
        former_status = other.status
        if status == former_status:
            return
        other.status = status
        self._others.status_changes += 1
        former_guards = other.guards
        other.guards = {report.key_id: report for report in status.guards}
        if other.guards.keys() != former_guards.keys():
            replica.compare_keys(other)

        # Notify only the keys whose guard on that peer has changed.
        changed_keys = [
            key for key_id, key in self._keys.items() if other.guards.get(key_id) != former_guards.get(key_id)
        ]
        if changed_keys:
            self._check_reports(other, changed_keys)
        for key in changed_keys:
            if former_status is not None and key.key_id not in former_guards:
                key.transport.peer_up(other.member)  # It dropped our requests until it had opened the key.
            key.report_changed(other.member)

        if former_status is None:
            replica.key_rotation.confirm_keys()
        # A new route to the leader affects every key.
        if former_status is None or _has_routing_changed(former_status, status):
            replica.reevaluate(self._keys.values())
        elif changed_keys or former_status.able != status.able:
            replica.reevaluate(changed_keys)

    def _apply_watermark_updates(self, other: OtherReplica, guards: tuple[GuardStatus, ...]) -> None:
        updates = [report for report in guards if report.key_id in other.guards]
        other.guards |= {report.key_id: report for report in updates}
        self._replica.rollbacks.check_statuses(other, updates)

    def _check_reports(self, other: OtherReplica, keys: Iterable[OpenKey]) -> None:
        """Check all of a peer's guards for a rollback, and log any change in its availability for `keys`."""
        self._replica.rollbacks.check_statuses(other, other.guards.values())
        for key in keys:
            key.availability.note_report(other)


def _has_routing_changed(before: Status, after: Status) -> bool:
    return (before.term, before.leader, before.hears) != (after.term, after.leader, after.hears)
