"""Quorum enforcement for the consensus key: a vote is signed only with proof that a majority accepted it.

The proof is the set of guard responses, and it never expires: any two majorities have a guard in common, and that guard
accepts only one vote per HRS. Likewise, a guard that has left a roster never again counts toward a majority of that
roster. It therefore does not matter who relays the responses, in what order or when. This module performs no I/O.
"""

from collections.abc import Callable
from functools import lru_cache

from msgspec import Struct

from cmkms.core.errors import BrokenInvariantError
from cmkms.core.guard.decide import Accepted, Blocked
from cmkms.core.guard.messages import Answered, digest_of
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.roster import Roster
from cmkms.core.votes.signbytes import is_vote


class Unsignable(Struct, frozen=True):
    """The key store is healthy but will never sign this particular message, usually because of its size."""

    reason: str


OnSignature = Callable[[bytes | Unsignable], None]
"""A callback that receives a signature. It may run before the call that requested the signature returns."""


class Granted(Struct, frozen=True):
    """Guard responses offered as proof that a quorum of `roster` has accepted exactly `sign_bytes`."""

    sign_bytes: bytes
    roster: Roster | None = None
    answers: tuple[Answered, ...] = ()

    def has_quorum(self, key_hash: bytes) -> bool:
        """Return True if the responses prove a quorum for the key with this hash."""
        roster = self.roster
        if roster is None or roster.key_hash != key_hash:
            return False
        member_files = _guard_file_ids(roster)
        if not member_files:
            return False  # The roster is unsound, so its quorum size could even be zero.
        roster_id = roster.id
        digest = digest_of(self.sign_bytes)
        # Count guard files instead of responses, so that a repeated response counts only once.
        accepted_by = {
            answer.file_id
            for answer in self.answers
            if isinstance(answer.decision, Accepted) and answer.roster_id == roster_id and answer.digest == digest
        }
        return len(accepted_by & member_files) >= roster.needed


def granted_by(record: GuardRecord, sign_bytes: bytes, roster: Roster) -> Granted:
    """Return the proof that one guard's record provides. It is a quorum only if the key has no other guard."""
    # The response describes the record and not the request, so `has_quorum` fails unless the guard holds `sign_bytes`.
    digest = digest_of(record.sign_bytes or b"")
    decision = Accepted(advances=False) if record.armed else Blocked(record.hrs)
    answer = Answered(
        rpc=0,  # There is no request, so there is no request ID.
        key_id=record.key_id,
        roster_id=record.roster_id,
        hrs=record.hrs,
        digest=digest,
        file_id=record.file_id,
        sequence=record.sequence,
        decision=decision,
    )
    return Granted(sign_bytes, roster, (answer,))


@lru_cache(maxsize=4096)
def _guard_file_ids(roster: Roster) -> frozenset[bytes]:
    """Return the IDs of a roster's guard files, or an empty set if two of its quorums could be disjoint."""
    return frozenset(member.file_id for member in roster.members) if roster.is_sound else frozenset()


class GuardedKey:
    """The only path through which a whole (unsplit) key signs."""

    def __init__(self, key_hash: bytes, sign: Callable[[bytes, OnSignature], None]) -> None:
        """Wrap `sign`, which delivers its signature either immediately or later."""
        self._key_hash = key_hash
        self._sign = sign

    def sign_vote(self, granted: Granted, on_signature: OnSignature) -> None:
        """Sign a vote or proposal. Raises `BrokenInvariantError` unless a quorum has accepted it."""
        if not granted.has_quorum(self._key_hash):
            raise BrokenInvariantError("attempt to sign a vote that a majority of guards has not accepted")
        self._sign(granted.sign_bytes, on_signature)

    def sign_other(self, message: bytes, on_signature: OnSignature) -> None:
        """Sign a message that is not a vote or proposal. Raises `BrokenInvariantError` if it could be either."""
        if is_vote(message):
            raise BrokenInvariantError("attempt to sign a vote without the guards")
        self._sign(message, on_signature)
