"""An Ed25519 key that was reconstructed from shares, so its secret scalar is known but its seed is not.

It signs as specified in RFC 8032, section 5.1.6, using libsodium's arithmetic. The private key must never leak.
"""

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
"""The label for deriving the nonce prefix. It must never change, so that all replicas produce identical signatures."""


class Ed25519ScalarKey(Unpicklable):
    """A 64-byte expanded Ed25519 key: the little-endian scalar followed by the nonce prefix."""

    __slots__ = ("_prefix", "_scalar", "address", "pub_key", "type_name")

    def __init__(self, expanded: bytes) -> None:
        """Load an expanded key. The prefix is secret too: together with one signature, it reveals the key."""
        if len(expanded) != EXPANDED_BYTES:
            raise ValueError(f"is {len(expanded)} bytes long, expected {EXPANDED_BYTES} (a scalar and a prefix)")
        self.type_name: Final = "ed25519"
        self._scalar: Final[bytes] = crypto_core_ed25519_scalar_reduce(expanded[:SEED_BYTES] + bytes(SEED_BYTES))
        self._prefix: Final[bytes] = expanded[SEED_BYTES:]
        self.pub_key: Final[bytes] = crypto_scalarmult_ed25519_base_noclamp(self._scalar)
        self.address: Final[str] = address_of(self.pub_key)

    @classmethod
    def from_scalar(cls, scalar: bytes) -> Ed25519ScalarKey:
        """Create a key from a 32-byte little-endian scalar, deriving the prefix from it."""
        return cls(scalar + hashlib.sha512(_PREFIX_PURPOSE + scalar).digest()[:SEED_BYTES])

    def sign(self, sign_bytes: bytes) -> bytes:
        """Return the deterministic 64-byte signature of `sign_bytes`."""
        nonce = crypto_core_ed25519_scalar_reduce(hashlib.sha512(self._prefix + sign_bytes).digest())
        commitment = crypto_scalarmult_ed25519_base_noclamp(nonce)
        challenge = crypto_core_ed25519_scalar_reduce(hashlib.sha512(commitment + self.pub_key + sign_bytes).digest())
        product = crypto_core_ed25519_scalar_mul(challenge, self._scalar)
        return commitment + crypto_core_ed25519_scalar_add(nonce, product)

    def scalar(self) -> bytes:
        """Return the secret scalar modulo L as 32 little-endian bytes. Use this only to derive other secrets."""
        return self._scalar

    def expose_secret(self) -> bytes:
        """Return the 64-byte private key (scalar and prefix). Use this only to write a key file."""
        return self._scalar + self._prefix

    def __repr__(self) -> str:
        return f"Ed25519ScalarKey(address={self.address})"
