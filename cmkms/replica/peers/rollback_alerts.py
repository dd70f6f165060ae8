"""Respond to a peer's rollback or duplicate process: stop counting its guard, log it, and send it the proof."""

from collections.abc import Iterable, Mapping

from cmkms.cluster.other_replicas import OtherReplica
from cmkms.cluster.peers.messages import DisableGuard, Message
from cmkms.core.guard.messages import Answered, Peeked
from cmkms.core.guard.status import GuardPhase, GuardStatus
from cmkms.core.votes.names import KeyId
from cmkms.monitoring.repeat_filter import RepeatFilter
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.peers.rollback_detector import Rollback, RollbackDetector, SeenWatermark
from cmkms.replica.peers.signed_sequences import SignedSequences
from cmkms.replica.ports import Environment, Send


class RollbackAlerts:
    """Checks the peers' guard reports against a `RollbackDetector`, and acts on the result."""

    def __init__(
        self,
        keys: Mapping[KeyId, OpenKey],
        detector: RollbackDetector,
        sequences: SignedSequences,
        environment: Environment,
        send: Send,
    ) -> None:
        self._keys = keys
        self._detector = detector
        self._sequences = sequences
        self._clock = environment.clock
        self._log = environment.log
        self._send = send
        self._warnings: dict[str, RepeatFilter] = {}

    def peer_up(self, member: str) -> None:
        """Send a newly connected peer the evidence that it needs to detect its own rollback."""
        for statement in self._sequences.to_announce(member):
            self._send(member, statement)
        for key_id, rollback in self._detector.rollbacks_of(member):
            self._send(member, DisableGuard(key_id, rollback.file_id, rollback.seen))

    def check_response(self, member: str, key: OpenKey, answer: Answered | Peeked) -> bool:
        """Check a response from a peer's guard, and return True if it may count toward the quorum."""
        # A response to `Accept` echoes the request's HRS. Only a response to `Peek` carries the guard's watermark.
        watermark = SeenWatermark(answer.roster_id, answer.hrs) if type(answer) is Peeked else None
        self._check(member, key, answer, watermark)
        return self._detector.trusts(member, key.key_id, answer.file_id)

    def twin(self, member: str, boot: bytes) -> Iterable[Message]:
        """Handle a message from a second process with a peer's identity, and return the evidence to send to it.

        Two live processes that share an identity could double-sign, so the connected one gets the same evidence.
        """
        if not self._detector.should_report_duplicate(member, boot):
            return ()
        self._log.critical("two running processes have the same replica identity", peer=member)
        # This `DisableGuard` names no key, and carries the process's boot ID in place of a file ID.
        evidence: tuple[Message, ...] = (*self._sequences.sequences_of(member), DisableGuard(KeyId(""), boot, 0))
        for message in evidence:
            self._send(member, message)
        return evidence

    def check_statuses(self, other: OtherReplica, reports: Iterable[GuardStatus]) -> None:
        for report in reports:
            key = self._keys.get(report.key_id)
            if key is not None and report.phase in {GuardPhase.BOUND, GuardPhase.ARMED}:
                self._check(other.member, key, report, SeenWatermark(report.roster_id, report.hrs))

    def _check(
        self, member: str, key: OpenKey, reported: GuardStatus | Answered | Peeked, watermark: SeenWatermark | None
    ) -> None:
        """If a guard's report reveals a new rollback, log it, send the peer the proof and stop counting that guard."""
        # Use our own key ID, because a malicious peer can put any chain in its response.
        key_id = key.key_id
        rollback = self._detector.check(member, key_id, reported.file_id, reported.sequence, watermark)
        if rollback is None:
            return
        self._log_rollback(member, key_id, rollback)
        for statement in self._sequences.sequences_of(member):
            self._send(member, statement)
        self._send(member, DisableGuard(key_id, rollback.file_id, rollback.seen))
        if key.transport.quorum is not None:
            key.transport.quorum.distrust(member)

    def _log_rollback(self, member: str, key_id: KeyId, rollback: Rollback) -> None:
        # Rate-limit the log, because a malicious peer can invent any number of files.
        repeat_filter = self._warnings.setdefault(member, RepeatFilter())
        if repeat_filter.should_log(rollback, self._clock()):
            self._log.critical(
                "GUARD ROLLED BACK: it has lost votes that it accepted, and no longer counts toward the quorum",
                peer=member,
                chain=key_id,
                seen=rollback.seen,
                reported=rollback.reported,
            )
