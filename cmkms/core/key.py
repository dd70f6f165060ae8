"""The consensus key behind the guards. It signs a vote only with the answers of a majority that accepted it.

These answers never expire: two majorities share a guard, and that guard accepts one vote at a place. If a guard leaves
its roster, no majority of that roster can accept anything any more. So it does not matter who passes these answers on,
in which order, or when. Pure.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache

from msgspec import Struct

from cmkms.core.errors import BrokenInvariantError
from cmkms.core.guard.decide import Accepted, Sealed
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.roster import Roster
from cmkms.core.guard.rpc import Answered, digest_of
from cmkms.core.votes.signbytes import is_vote


class Unsignable(Struct, frozen=True):
    """The key's store works, but will never sign this particular message, usually because of its size."""

    reason: str


OnSignature = Callable[[bytes | Unsignable], None]
"""Receives a signature, perhaps before the call that requested it returns."""


class Granted(Struct, frozen=True):
    """A majority of the guards in `roster` has accepted exactly `sign_bytes`, as these answers prove."""

    sign_bytes: bytes
    roster: Roster | None = None
    answers: tuple[Answered, ...] = ()

    def has_quorum(self, key_hash: bytes) -> bool:
        """Return whether the answers prove that, for this key."""
        roster, digest = self.roster, digest_of(self.sign_bytes)
        if roster is None or roster.key_hash != key_hash:
            return False
        accepted = {
            answer.nonce
            for answer in self.answers
            if isinstance(answer.verdict, Accepted) and answer.roster_id == roster.id and answer.digest == digest
        }
        nonces = _guard_nonces(roster)
        return bool(nonces) and len(accepted & nonces) >= roster.needed


def granted_by(record: GuardRecord, sign_bytes: bytes, roster: Roster) -> Granted:
    """Return what the record of an armed guard proves alone: the only guard of a key is its majority."""
    held = digest_of(record.sign_bytes or b"")
    verdict = Accepted(advances=False) if record.armed else Sealed(record.hrs)
    answer = Answered(0, record.chain_id, record.roster_id, record.hrs, held, record.nonce, record.sequence, verdict)
    return Granted(sign_bytes, roster, (answer,))


@lru_cache(maxsize=4096)
def _guard_nonces(roster: Roster) -> frozenset[bytes]:
    """Return the guard files of a roster; none if two majorities of it could have no common member."""
    return frozenset(member.nonce for member in roster.members) if roster.is_sound else frozenset()


class GuardedKey:
    """The only way to a signature of a whole key."""

    def __init__(self, key_hash: bytes, sign: Callable[[bytes, OnSignature], None]) -> None:
        """`sign` makes a signature, immediately or later."""
        self._key_hash = key_hash
        self._sign = sign

    def sign_vote(self, granted: Granted, on_signature: OnSignature) -> None:
        """Sign a vote or proposal. Raises BrokenInvariantError if no majority has accepted it."""
        if not granted.has_quorum(self._key_hash):
            raise BrokenInvariantError("a vote is to be signed that no majority of the guards has accepted")
        self._sign(granted.sign_bytes, on_signature)

    def sign_other(self, message: bytes, on_signature: OnSignature) -> None:
        """Sign anything but a vote or proposal. Raises BrokenInvariantError for one."""
        if is_vote(message):
            raise BrokenInvariantError("a vote is to be signed without the guards")
        self._sign(message, on_signature)
