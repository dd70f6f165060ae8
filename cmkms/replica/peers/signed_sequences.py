"""Rollback detection for the local guards, using signed progress statements that peers store for us.

A guard cannot tell that it was restored from a snapshot or that its disk lost writes. Its peers can detect this, but a
peer might lie. Each replica therefore signs its guards' sequence numbers, and the peers send these statements back when
it reconnects. A guard trusts only its own signature: a statement from an earlier process about a later state of its
file proves a rollback. Such a statement from the current process also proves a rollback: the host was restored
along with its memory. The same mechanism stops one of two duplicate processes that share an identity.
"""

from __future__ import annotations

from collections.abc import Mapping

from cmkms.cluster.peers.messages import SignedSequence
from cmkms.core.guard.guard import Guard
from cmkms.core.membership.rules import RosterError
from cmkms.core.membership.signed_statements import GuardProgress, Sign, SignedStatement, progress_in, read
from cmkms.core.votes.names import KeyId
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.peers.rollback_detector import MAX_TRACKED_FILES


class SignedSequences:
    """This replica's signed statements about its guards, and those that it stores for its peers."""

    def __init__(self, keys: Mapping[KeyId, OpenKey], identity: bytes, boot: bytes, sign: Sign) -> None:
        """Initialize the store. `identity` identifies this replica, and `boot` identifies the current process."""
        self._keys = keys
        self._identity = identity
        self._boot = boot
        self._sign = sign
        self._own: dict[KeyId, tuple[GuardProgress, SignedSequence]] = {}
        self._peer_statements: dict[tuple[str, KeyId], dict[bytes, tuple[GuardProgress, SignedSequence]]] = {}
        """Each peer's latest statements, by key and file. Old files are kept because they may be restored."""
        self._initial_sequences: dict[KeyId, int] = {}
        """The sequence number of each local guard file when this process started."""

    def sign_changes(self) -> list[SignedSequence]:
        """Sign the state of the local guards, and return the statements that changed since the last call."""
        found: list[SignedSequence] = []
        for key_id, key in self._keys.items():
            record = None if key.guard.disabled else key.guard.record
            if record is None:
                continue
            now = GuardProgress(record.file_id, self._boot, record.sequence)
            self._initial_sequences.setdefault(key_id, record.sequence)
            if key_id not in self._own or self._own[key_id][0] != now:
                signed = self._sign(now)
                message = SignedSequence(key_id, signed.body, signed.key, signed.signature)
                self._own[key_id] = now, message
                found.append(message)
        return found

    def to_announce(self, member: str) -> list[SignedSequence]:
        """Return the statements to send to a newly connected peer: the peer's latest statements, followed by ours."""
        self.sign_changes()
        return [*self.sequences_of(member), *(message for _, message in self._own.values())]

    def sequences_of(self, member: str) -> list[SignedSequence]:
        """Return a peer's latest statement about each of its guard files."""
        kept = (files for (name, _), files in self._peer_statements.items() if name == member)
        return [message for files in kept for _, message in files.values()]

    def store(self, member: str, identity: bytes, message: SignedSequence) -> None:
        """Store a peer's statement, or check a local statement that a peer has sent back.

        `identity` is the sender's identity, or empty if the sender is connected to another process with our identity.
        """
        key = self._keys.get(message.chain_id)
        signed = SignedStatement(message.body, message.key, message.signature)
        if key is None:
            return
        if signed.identity == identity:
            if (progress := progress_in(signed)) is not None:
                self._keep(member, progress, message)
        elif signed.identity == self._identity:
            self._check_own_past(message.chain_id, key.guard, signed)

    def _keep(self, member: str, progress: GuardProgress, message: SignedSequence) -> None:
        files = self._peer_statements.setdefault((member, message.chain_id), {})
        file_id = progress.roster
        # Keep the higher sequence number, which a peer with a rolled-back guard needs to see.
        if file_id not in files or progress.sequence >= files[file_id][0].sequence:
            files[file_id] = progress, message
        if len(files) > MAX_TRACKED_FILES:
            del files[next(iter(files))]

    def _check_own_past(self, key_id: KeyId, guard: Guard, signed: SignedStatement) -> None:
        if (record := guard.record) is None:
            return
        try:
            before = read(signed, GuardProgress, record.file_id)
        except RosterError:
            return  # The statement is about another file.
        began = self._initial_sequences.setdefault(key_id, record.sequence)
        forgot = record.sequence < before.sequence if before.boot == self._boot else began <= before.sequence
        if forgot:
            guard.disable(
                f"this guard was rolled back from sequence number {before.sequence} to {record.sequence}; it was "
                "restored from a backup, its disk lost flushed writes, or two processes are using copies of one home "
                "directory"
            )
