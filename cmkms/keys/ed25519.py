"""An Ed25519 consensus key in memory.

Must never show its private part: not in its repr, not to pickle or copy. Python cannot wipe what it frees, so the key
lives as long as the process does and is not passed around.
"""

from __future__ import annotations

import hashlib
from typing import Final

from nacl.bindings import crypto_core_ed25519_scalar_reduce, crypto_sign, crypto_sign_seed_keypair
from nacl.exceptions import BadSignatureError
from nacl.signing import SigningKey, VerifyKey

from cmkms.common.unpicklable import Unpicklable

SEED_BYTES: Final = 32
"""RFC 8032, section 5.1.5: the private key is 32 bytes; everything else is derived from it."""

SIGNATURE_BYTES: Final = 64

GO_PRIVATE_BYTES: Final = 64
"""In Go, the public key follows the seed."""
_YUBIHSM_EXPORT_BYTES: Final = 96

_ADDRESS_BYTES: Final = 20
"""CometBFT crypto/tmhash: an address is the first 20 bytes of the SHA-256 of the public key."""

GROUP_ORDER: Final = 2**252 + 27742317777372353535851937790883648493
"""RFC 8032, section 5.1: L, the order of the base point."""


class Ed25519Key(Unpicklable):
    """Signs with one Ed25519 private key (RFC 8032: the same bytes always give the same signature)."""

    __slots__ = ("_secret", "address", "pub_key", "type_name")

    def __init__(self, seed: bytes) -> None:
        if len(seed) != SEED_BYTES:
            raise ValueError(f"an Ed25519 seed is {SEED_BYTES} bytes long, not {len(seed)}")
        self.type_name: Final = "ed25519"
        public, secret = crypto_sign_seed_keypair(seed)
        self.pub_key: Final[bytes] = public
        self._secret: Final[bytes] = secret
        self.address: Final[str] = address_of(self.pub_key)

    @classmethod
    def load(cls, value: bytes) -> Ed25519Key:
        """Load the `value` of a key file. Raises ValueError as `seed_of`."""
        return cls(seed_of(value))

    def sign(self, sign_bytes: bytes) -> bytes:
        """Sign `sign_bytes`: 64 bytes. Takes about 16 us."""
        # The binding itself: SigningKey.sign wraps the same call and copies the message, for half the time again.
        return crypto_sign(sign_bytes, self._secret)[:SIGNATURE_BYTES]

    def expose_secret(self) -> bytes:
        """Return the private key itself, 64 bytes, seed and public key as Go has it. Only for writing a key file."""
        return self._secret

    def scalar(self) -> bytes:
        """Return the secret scalar modulo L, 32 bytes, little-endian. Only to derive other secrets from.

        A key that was combined from shares has the same scalar, but no seed.
        """
        # RFC 8032, section 5.1.5: the first half of the seed's hash, its lowest three bits and the highest one cleared,
        # the second highest set.
        digest = int.from_bytes(hashlib.sha512(self._secret[:SEED_BYTES]).digest()[:SEED_BYTES], "little")
        secret = digest & (2**254 - 8) | 2**254
        return crypto_core_ed25519_scalar_reduce(secret.to_bytes(2 * SEED_BYTES, "little"))

    def __repr__(self) -> str:
        return f"Ed25519Key(address={self.address})"


def seed_of(value: bytes) -> bytes:
    """Return the seed of a private key in Go's form: 64 bytes, of which the second half is the public key.

    An expanded key (scalar and prefix) has the same length, and read as a seed is a *different* key. Raises ValueError
    with a reason that shows nothing of the value.
    """
    if len(value) == SEED_BYTES:
        raise ValueError("is a 32-byte seed alone, expected 64 bytes: the seed, then its public key")
    if len(value) == _YUBIHSM_EXPORT_BYTES:
        raise ValueError("is a 96-byte YubiHSM export, which is not in this release")
    if len(value) != GO_PRIVATE_BYTES:
        raise ValueError(f"has {len(value)} bytes, expected {GO_PRIVATE_BYTES}; restore the file from its backup")
    seed, public_half = value[:SEED_BYTES], value[SEED_BYTES:]
    if bytes(SigningKey(seed).verify_key) != public_half:
        reason = "is not a seed followed by its public key: it is an expanded key (scalar and prefix), or damaged"
        raise ValueError(f"{reason}; loading it would make another validator of it")
    return seed


def address_of(pub_key: bytes) -> str:
    """Return the address of an Ed25519 key: 40 upper-case hex digits (CometBFT crypto/ed25519/ed25519.go)."""
    return hashlib.sha256(pub_key).digest()[:_ADDRESS_BYTES].hex().upper()


def verify(pub_key: bytes, sign_bytes: bytes, signature: bytes) -> bool:
    """Return whether this key made `signature` (RFC 8032)."""
    try:
        VerifyKey(pub_key).verify(sign_bytes, signature)
    except (BadSignatureError, ValueError):
        return False
    return True
