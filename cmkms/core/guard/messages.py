"""The messages exchanged between the leader and a guard.

Every response echoes its request (request ID, HRS, digest of the sign-bytes and roster ID), so a late response cannot
be counted for another request. It also carries the guard's file ID and sequence number for rollback detection.
"""

import hashlib
from functools import lru_cache

from msgspec import Struct

from cmkms.core.guard.decide import Decision
from cmkms.core.guard.roster_id import RosterId
from cmkms.core.votes.hrs import HRS
from cmkms.core.votes.names import KeyId


@lru_cache(maxsize=16)
def digest_of(sign_bytes: bytes) -> bytes:
    """Return the SHA-256 digest of `sign_bytes`, as echoed in a response."""
    return hashlib.sha256(sign_bytes).digest()


class Accept(Struct, frozen=True):
    """A request from the leader of `term` to accept `sign_bytes`. `rpc` is a request ID, unique within a process."""

    rpc: int
    term: int
    key_id: KeyId
    key_hash: bytes
    roster_id: RosterId
    sign_bytes: bytes


class Outranked(Struct, frozen=True):
    """The guard has answered a `Peek` from a higher term and ignores lower terms. Safety does not depend on this."""

    term: int


class Answered(Struct, frozen=True):
    """The response to `Accept`, with the digest of the requested bytes and the durable record's sequence number."""

    rpc: int
    key_id: KeyId
    roster_id: RosterId
    hrs: HRS
    digest: bytes
    file_id: bytes
    sequence: int
    decision: Decision | Outranked


class Peek(Struct, frozen=True):
    """A new leader's request for a guard's watermark, sent before it asks any guard to accept a vote."""

    rpc: int
    term: int
    key_id: KeyId


class Peeked(Struct, frozen=True):
    """A guard's durable watermark, which is blocked if `sign_bytes` is None. `usable` means active and not disabled."""

    rpc: int
    term: int
    key_id: KeyId
    roster_id: RosterId
    file_id: bytes
    sequence: int
    usable: bool
    hrs: HRS
    sign_bytes: bytes | None
