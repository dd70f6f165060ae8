"""The messages between the leader and a guard. Pure values.

Every answer repeats its question (request number, height/round/step, hash of the bytes, roster), and has the guard's
nonce and sequence number. So a late answer cannot count for another question, and a rolled-back guard is detected.
"""

from __future__ import annotations

import hashlib
from functools import lru_cache

from msgspec import Struct

from cmkms.core.guard.decide import Decision
from cmkms.core.guard.roster_id import RosterId
from cmkms.core.votes.hrs import HRS
from cmkms.core.votes.names import KeyId


@lru_cache(maxsize=16)
def digest_of(sign_bytes: bytes) -> bytes:
    """Return the SHA-256 of the requested bytes, as an answer contains it."""
    return hashlib.sha256(sign_bytes).digest()


class Accept(Struct, frozen=True):
    """The leader of term `term` asks a guard to accept `sign_bytes`. `rpc` is used once by a process.

    `chain_id` is the name of the key (`core/votes/names.py`), here and in all messages between replicas.
    """

    rpc: int
    term: int
    chain_id: KeyId
    key_hash: bytes
    roster_id: RosterId
    sign_bytes: bytes


class Outranked(Struct, frozen=True):
    """The guard has answered a peek of a higher term, and ignores lower ones. Safety does not need this."""

    term: int


class Answered(Struct, frozen=True):
    """The answer to an `Accept`. `digest`: the hash of the requested bytes. `sequence`: of the durable record."""

    rpc: int
    chain_id: KeyId
    roster_id: RosterId
    hrs: HRS
    digest: bytes
    nonce: bytes
    sequence: int
    verdict: Decision | Outranked


class Peek(Struct, frozen=True):
    """A new leader asks for a guard's watermark, before it writes any."""

    rpc: int
    term: int
    chain_id: KeyId


class Peeked(Struct, frozen=True):
    """A guard's durable watermark, blocked without `sign_bytes`. `usable`: it is armed and not disabled."""

    rpc: int
    term: int
    chain_id: KeyId
    roster_id: RosterId
    nonce: bytes
    sequence: int
    usable: bool
    hrs: HRS
    sign_bytes: bytes | None
