"""An Ed25519 key without a seed, because it was combined from shares: only its secret scalar is known.

Signs as in RFC 8032, section 5.1.6, with libsodium's arithmetic. Must never show its private part.
"""

from __future__ import annotations

import hashlib
from typing import Final

from nacl.bindings import (
    crypto_core_ed25519_scalar_add,
    crypto_core_ed25519_scalar_mul,
    crypto_core_ed25519_scalar_reduce,
    crypto_scalarmult_ed25519_base_noclamp,
)

from cmkms.common.unpicklable import Unpicklable
from cmkms.keys.ed25519 import SEED_BYTES, address_of

EXPANDED_BYTES: Final = 2 * SEED_BYTES

_PREFIX_PURPOSE: Final = b"cmkms nonce prefix v1"
"""All replicas must derive the same prefix to make the same signatures, so this never changes."""


class Ed25519ScalarKey(Unpicklable):
    """Signs with an expanded key of 64 bytes: the scalar, little-endian, and the prefix for nonces."""

    __slots__ = ("_prefix", "_scalar", "address", "pub_key", "type_name")

    def __init__(self, expanded: bytes) -> None:
        """`expanded`: scalar and prefix. The prefix is secret, too: with one signature it reveals the key."""
        if len(expanded) != EXPANDED_BYTES:
            raise ValueError(f"has {len(expanded)} bytes, expected {EXPANDED_BYTES}: scalar and prefix")
        self.type_name: Final = "ed25519"
        self._scalar: Final[bytes] = crypto_core_ed25519_scalar_reduce(expanded[:SEED_BYTES] + bytes(SEED_BYTES))
        self._prefix: Final[bytes] = expanded[SEED_BYTES:]
        self.pub_key: Final[bytes] = crypto_scalarmult_ed25519_base_noclamp(self._scalar)
        self.address: Final[str] = address_of(self.pub_key)

    @classmethod
    def from_scalar(cls, scalar: bytes) -> Ed25519ScalarKey:
        """Derive the prefix from the scalar (32 bytes, little-endian)."""
        return cls(scalar + hashlib.sha512(_PREFIX_PURPOSE + scalar).digest()[:SEED_BYTES])

    def sign(self, sign_bytes: bytes) -> bytes:
        """Sign `sign_bytes`: 64 bytes, always the same for the same bytes."""
        nonce = crypto_core_ed25519_scalar_reduce(hashlib.sha512(self._prefix + sign_bytes).digest())
        commitment = crypto_scalarmult_ed25519_base_noclamp(nonce)
        challenge = crypto_core_ed25519_scalar_reduce(hashlib.sha512(commitment + self.pub_key + sign_bytes).digest())
        product = crypto_core_ed25519_scalar_mul(challenge, self._scalar)
        return commitment + crypto_core_ed25519_scalar_add(nonce, product)

    def scalar(self) -> bytes:
        """Return the secret scalar modulo L (32 bytes, little-endian). Only to derive other secrets."""
        return self._scalar

    def expose_secret(self) -> bytes:
        """Return the private key (64 bytes, scalar and prefix). Only to write a key file."""
        return self._scalar + self._prefix

    def __repr__(self) -> str:
        return f"ExpandedKey(address={self.address})"
