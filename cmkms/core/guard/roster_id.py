"""Roster IDs: a number and a hash over all members.

The hash includes the ID of every guard file, so two different sets of guards never share a roster ID. This module
only computes values; `cmkms/core/membership/` decides how a roster changes.
"""

import hashlib
from functools import lru_cache
from typing import Final

from msgspec import Struct, field

from cmkms.core.votes.hrs import HRS
from cmkms.core.votes.names import KeyId

FILE_ID_BYTES: Final = 16
"""The size of the random ID of a guard file: 128 bits."""
_HASH_BYTES: Final = 32
_DOMAIN: Final = b"cmkms generation v1"
_KEY_DOMAIN: Final = b"cmkms consensus key v1"
_ACTIVATION_DOMAIN: Final = b"cmkms birth v1"
_LOWERED_DOMAIN: Final = b"cmkms lowered v1"


class RosterId(Struct, frozen=True):
    """Identifies the roster in every request and response. `hash` is 32 bytes long."""

    number: int
    hash: bytes

    def __str__(self) -> str:
        return f"{self.number}:{self.hash[:4].hex()}"


NO_ROSTER: Final = RosterId(0, bytes(_HASH_BYTES))
FIRST_ROSTER: Final = 1
"""The number of the roster that an activation creates. Every membership change increments it."""


class Member(Struct, frozen=True):
    """One guard in a roster: its replica ID, the SHA-256 of the replica's identity key and the guard file's ID."""

    id: str
    identity: bytes
    file_id: bytes = field(name="nonce")


def majority(count: int) -> int:
    return count // 2 + 1


@lru_cache
def key_hash(key_type: str, pub_key: bytes) -> bytes:
    """Return a 32-byte identifier for a consensus key of any type and size."""
    return _digest(_KEY_DOMAIN, key_type.encode(), pub_key)


def roster_hash(key_id: KeyId, key: bytes, previous: bytes, members: tuple[Member, ...]) -> bytes:
    """Return the 32-byte hash of a roster's chain, key hash, previous roster and members, sorted by ID."""
    parts = [key_id.encode(), key, previous]
    for member in sorted(members, key=lambda member: member.id):
        parts += [member.id.encode(), member.identity, member.file_id]
    return _digest(_DOMAIN, *parts)


def first_roster(key_id: KeyId, key: bytes, *members: Member) -> RosterId:
    """Return the ID of the roster that an activation by these members creates."""
    return next_roster(key_id, key, NO_ROSTER, members)


def next_roster(key_id: KeyId, key: bytes, before: RosterId, members: tuple[Member, ...]) -> RosterId:
    """Return the ID of the roster with these members that follows `before`."""
    return RosterId(before.number + 1, roster_hash(key_id, key, before.hash, members))


def lowered_link(before: RosterId, hrs: HRS) -> bytes:
    """Return the link to `before` for a roster whose operators reset the watermark to `hrs`.

    This makes the roster's hash differ from that of a roster with the same members but no reset.
    """
    return _digest(_LOWERED_DOMAIN, before.hash, b"%d/%d/%d" % (hrs.height, hrs.round, hrs.step))


def activation_digest(roster_id: RosterId, hrs: HRS, sign_bytes: bytes | None, accepted_at: int) -> bytes:
    """Return a 32-byte identifier for an activation, covering its members and their initial watermark.

    It can be derived from the guard's record, so a bound guard does not need to store it.
    """
    start = b"%d/%d/%d at %d" % (hrs.height, hrs.round, hrs.step, accepted_at)
    vote_parts = (b"seal", b"") if sign_bytes is None else (b"bytes", sign_bytes)  # "seal" stands for a blocked HRS.
    return _digest(_ACTIVATION_DOMAIN, b"%d" % roster_id.number, roster_id.hash, start, *vote_parts)


def _digest(*parts: bytes) -> bytes:
    # Length-prefix each part so that two different lists never produce the same input.
    digest = hashlib.sha256()
    for part in parts:
        digest.update(len(part).to_bytes(4, "big"))
        digest.update(part)
    return digest.digest()
