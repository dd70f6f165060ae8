"""Identifies rosters by a number and a hash over every member.

Two different sets of guards never have the same roster, because the hash contains the nonce of each guard file. Pure
values. How a roster changes is decided elsewhere.
"""

from __future__ import annotations

import hashlib
from functools import lru_cache
from typing import Final

from msgspec import Struct

from cmkms.core.votes.hrs import HRS
from cmkms.core.votes.names import KeyId

NONCE_BYTES: Final = 16
"""128 random bits identify one guard file."""
_HASH_BYTES: Final = 32
_DOMAIN: Final = b"cmkms generation v1"
_KEY_DOMAIN: Final = b"cmkms consensus key v1"
_ACTIVATION_DOMAIN: Final = b"cmkms birth v1"
_LOWERED_DOMAIN: Final = b"cmkms lowered v1"


class RosterId(Struct, frozen=True):
    """The roster in each request and answer. `hash` has 32 bytes."""

    number: int
    hash: bytes

    def __str__(self) -> str:
        return f"{self.number}:{self.hash[:4].hex()}"


NO_ROSTER: Final = RosterId(0, bytes(_HASH_BYTES))
FIRST_ROSTER: Final = 1
"""The number of a roster from an activation. Each change increments it."""


class Member(Struct, frozen=True):
    """One guard of a roster: the replica's id, the SHA-256 of its identity key, and the nonce of its guard file."""

    id: str
    identity: bytes
    nonce: bytes


def majority(count: int) -> int:
    return count // 2 + 1


@lru_cache
def key_hash(key_type: str, pub_key: bytes) -> bytes:
    """Return the 32 bytes that identify a consensus key, for any type and size of key."""
    return _digest(_KEY_DOMAIN, key_type.encode(), pub_key)


def roster_hash(chain_id: KeyId, key: bytes, previous: bytes, members: tuple[Member, ...]) -> bytes:
    """Return the 32-byte hash of a roster: chain, key hash, the roster before it, members in order of id."""
    parts = [chain_id.encode(), key, previous]
    for member in sorted(members, key=lambda member: member.id):
        parts += [member.id.encode(), member.identity, member.nonce]
    return _digest(_DOMAIN, *parts)


def first_roster(chain_id: KeyId, key: bytes, *members: Member) -> RosterId:
    """Return the roster of an activation with these members."""
    return next_roster(chain_id, key, NO_ROSTER, members)


def next_roster(chain_id: KeyId, key: bytes, before: RosterId, members: tuple[Member, ...]) -> RosterId:
    """Return the roster of these members that follows `before`."""
    return RosterId(before.number + 1, roster_hash(chain_id, key, before.hash, members))


def lowered_link(before: RosterId, hrs: HRS) -> bytes:
    """Return the link to `before` in the hash of a roster that starts at `hrs`, because its operators ordered it.

    So the hash differs from that of the same members without that order.
    """
    return _digest(_LOWERED_DOMAIN, before.hash, b"%d/%d/%d" % (hrs.height, hrs.round, hrs.step))


def activation_digest(roster_id: RosterId, hrs: HRS, sign_bytes: bytes | None, accepted_at: int) -> bytes:
    """Return the 32 bytes that identify an activation: its members, and where each of them starts.

    They follow from the guard's record, so a bound guard does not store them.
    """
    point = b"%d/%d/%d at %d" % (hrs.height, hrs.round, hrs.step, accepted_at)
    seal = b"seal" if sign_bytes is None else b"bytes"
    return _digest(_ACTIVATION_DOMAIN, b"%d" % roster_id.number, roster_id.hash, point, seal, sign_bytes or b"")


def _digest(*parts: bytes) -> bytes:
    # With length prefixes, so that two different lists never hash the same bytes.
    digest = hashlib.sha256()
    for part in parts:
        digest.update(len(part).to_bytes(4, "big"))
        digest.update(part)
    return digest.digest()
