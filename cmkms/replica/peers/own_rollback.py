"""Signs how far the own guard files are. The others return these statements after a restart.

A guard that was restored, or whose disk lost data, cannot notice that. The others can, but one of them may lie. So a
guard believes only its own signature: a statement of an earlier process about a later state of its file. A statement of
this process proves the same if a machine was restored with its memory. Of two processes with one identity, one stops in
the same way.
"""

from __future__ import annotations

from collections.abc import Mapping

from cmkms.cluster.peers.messages import SignedSequence
from cmkms.core.guard.guard import Guard
from cmkms.core.membership.rules import RosterError
from cmkms.core.membership.signed_statements import GuardProgress, Sign, SignedStatement, progress_in, read
from cmkms.core.votes.names import KeyId
from cmkms.replica.chain.chain import Chain
from cmkms.replica.peers.peer_rollbacks import MOST_FILES


class SignedSequences:
    """The statements of this replica about its guards, and those that it keeps for the others."""

    def __init__(self, chains: Mapping[KeyId, Chain], identity: bytes, boot: bytes, sign: Sign) -> None:
        """`identity` is that of this replica; `boot` names its process."""
        self._chains, self._identity, self._boot, self._sign = chains, identity, boot, sign
        self._own: dict[KeyId, tuple[GuardProgress, SignedSequence]] = {}
        self._kept: dict[tuple[str, KeyId], dict[bytes, tuple[GuardProgress, SignedSequence]]] = {}
        """The last statements of the others, by replica, key and file. A restore can bring back a replaced file."""
        self._began: dict[KeyId, int] = {}
        """The sequence number of each own guard file at the start of this process."""

    def sign_changes(self) -> list[SignedSequence]:
        """Sign the state of the own guards. Returns the statements that changed since the last call."""
        found: list[SignedSequence] = []
        for key_id, chain in self._chains.items():
            record = None if chain.guard.disabled else chain.guard.record
            if record is None:
                continue
            now = GuardProgress(record.nonce, self._boot, record.sequence)
            self._began.setdefault(key_id, record.sequence)
            if key_id not in self._own or self._own[key_id][0] != now:
                signed = self._sign(now)
                message = SignedSequence(key_id, signed.body, signed.key, signed.signature)
                self._own[key_id] = now, message
                found.append(message)
        return found

    def to_announce(self, member: str) -> list[SignedSequence]:
        """Return what a replica receives when it connects: its own last statements, and those of this replica."""
        self.sign_changes()
        return [*self.sequences_of(member), *(message for _, message in self._own.values())]

    def sequences_of(self, member: str) -> list[SignedSequence]:
        """Return the last statement of a replica about each of its guard files."""
        kept = (files for (name, _), files in self._kept.items() if name == member)
        return [message for files in kept for _, message in files.values()]

    def store(self, member: str, identity: bytes, message: SignedSequence) -> None:
        """Store the statement of a replica, or check one of this replica that another one returns.

        `identity`: that of the sender; empty if it is connected to another process with this identity.
        """
        chain, signed = (
            self._chains.get(message.chain_id),
            SignedStatement(message.body, message.key, message.signature),
        )
        if chain is None:
            return
        if signed.identity == identity:
            if (progress := progress_in(signed)) is not None:
                self._keep(member, progress, message)
        elif signed.identity == self._identity:
            self._check_own_past(message.chain_id, chain.guard, signed)

    def _keep(self, member: str, progress: GuardProgress, message: SignedSequence) -> None:
        files, nonce = self._kept.setdefault((member, message.chain_id), {}), progress.roster
        # A replica with a rolled-back guard must get the statement from before.
        if nonce not in files or progress.sequence >= files[nonce][0].sequence:
            files[nonce] = progress, message
        if len(files) > MOST_FILES:
            del files[next(iter(files))]

    def _check_own_past(self, key_id: KeyId, guard: Guard, signed: SignedStatement) -> None:
        if (record := guard.record) is None:
            return
        try:
            before = read(signed, GuardProgress, record.nonce)
        except RosterError:
            return  # It is about another file.
        began = self._began.setdefault(key_id, record.sequence)
        forgot = record.sequence < before.sequence if before.boot == self._boot else began <= before.sequence
        if forgot:
            guard.disable(
                f"this guard went backwards: it was at {before.sequence}, and stands at {record.sequence}. It was "
                f"restored, its disk loses what was flushed, or two processes use a copied home"
            )
