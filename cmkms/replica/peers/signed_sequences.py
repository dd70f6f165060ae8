"""Rollback detection for the local guards, using signed progress statements that peers store for us.

A guard cannot tell that it was restored from a snapshot or that its disk lost writes. Its peers can detect this, but a
peer might lie. Each replica therefore signs its guards' sequence numbers, and the peers send these statements back when
it reconnects. A guard trusts only its own signature: a statement from an earlier process about a later state of its
file proves a rollback. Such a statement from the current process also proves a rollback: the host was restored
along with its memory. The same mechanism stops one of two duplicate processes that share an identity.
"""

from collections.abc import Mapping
from typing import NamedTuple

from cmkms.cluster.peers.messages import SignedSequence
from cmkms.core.guard.guard import Guard
from cmkms.core.membership.rules import RosterError
from cmkms.core.membership.signed_statements import GuardProgress, Sign, SignedStatement, progress_in, read
from cmkms.core.votes.names import KeyId
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.peers.rollback_detector import MAX_TRACKED_FILES


class _Statement(NamedTuple):
    """A guard's progress, and the signed message that states it."""

    progress: GuardProgress
    message: SignedSequence


class SignedSequences:
    """This replica's signed statements about its guards, and those that it stores for its peers."""

    def __init__(self, keys: Mapping[KeyId, OpenKey], identity: bytes, boot: bytes, sign: Sign) -> None:
        """Initialize the store. `identity` identifies this replica, and `boot` identifies the current process."""
        self._keys = keys
        self._identity = identity
        self._boot = boot
        self._sign = sign
        self._own_statements: dict[KeyId, _Statement] = {}
        self._peer_statements: dict[tuple[str, KeyId], dict[bytes, _Statement]] = {}
        """Each peer's latest statements, by key and file. Old files are kept because they may be restored."""
        self._initial_sequences: dict[KeyId, int] = {}
        """The sequence number of each local guard file when this process started."""

    def sign_changes(self) -> list[SignedSequence]:
        """Sign the state of the local guards, and return the statements that changed since the last call."""
        changed: list[SignedSequence] = []
        for key_id, key in self._keys.items():
            record = None if key.guard.disabled else key.guard.record
            if record is None:
                continue
            progress = GuardProgress(record.file_id, self._boot, record.sequence)
            self._initial_sequences.setdefault(key_id, record.sequence)
            if key_id in self._own_statements and self._own_statements[key_id].progress == progress:
                continue
            signed = self._sign(progress)
            message = SignedSequence(key_id, signed.body, signed.key, signed.signature)
            self._own_statements[key_id] = _Statement(progress, message)
            changed.append(message)
        return changed

    def to_announce(self, member: str) -> list[SignedSequence]:
        """Return the statements to send to a newly connected peer: the peer's latest statements, followed by ours."""
        self.sign_changes()
        own_messages = [statement.message for statement in self._own_statements.values()]
        return [*self.sequences_of(member), *own_messages]

    def sequences_of(self, member: str) -> list[SignedSequence]:
        """Return a peer's latest statement about each of its guard files."""
        messages: list[SignedSequence] = []
        for (owner, _), by_file in self._peer_statements.items():
            if owner == member:
                messages += [statement.message for statement in by_file.values()]
        return messages

    def store(self, member: str, identity: bytes, message: SignedSequence) -> None:
        """Store a peer's statement, or check a local statement that a peer has sent back.

        `identity` is the sender's identity, or empty if the sender is connected to another process with our identity.
        """
        key = self._keys.get(message.key_id)
        signed = SignedStatement(message.body, message.key, message.signature)
        if key is None:
            return
        if signed.identity == identity:
            if (progress := progress_in(signed)) is not None:
                self._store_peer_statement(member, progress, message)
        elif signed.identity == self._identity:
            self._disable_if_rolled_back(message.key_id, key.guard, signed)

    def _store_peer_statement(self, member: str, progress: GuardProgress, message: SignedSequence) -> None:
        by_file = self._peer_statements.setdefault((member, message.key_id), {})
        file_id = progress.roster  # In this kind of statement, that field holds the guard's file ID.
        # Keep the higher sequence number, which a peer with a rolled-back guard needs to see.
        if file_id not in by_file or progress.sequence >= by_file[file_id].progress.sequence:
            by_file[file_id] = _Statement(progress, message)
        if len(by_file) > MAX_TRACKED_FILES:
            oldest = next(iter(by_file))
            del by_file[oldest]

    def _disable_if_rolled_back(self, key_id: KeyId, guard: Guard, signed: SignedStatement) -> None:
        """Disable the local guard if a statement that we signed earlier proves that it has been rolled back."""
        if (record := guard.record) is None:
            return
        try:
            statement = read(signed, GuardProgress, record.file_id)
        except RosterError:
            return  # The statement is about another file.
        initial_sequence = self._initial_sequences.setdefault(key_id, record.sequence)
        if statement.boot == self._boot:
            # This process signed the statement, so the guard must still be at least that far.
            is_rolled_back = record.sequence < statement.sequence
        else:
            # Another process signed it. Opening a guard increments its sequence number, so we must have started higher.
            is_rolled_back = initial_sequence <= statement.sequence
        if is_rolled_back:
            guard.disable(
                f"this guard was rolled back from sequence number {statement.sequence} to {record.sequence}; it was "
                "restored from a backup, its disk lost flushed writes, or two processes are using copies of one home "
                "directory"
            )
