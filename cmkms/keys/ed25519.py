"""An in-memory Ed25519 consensus key.

The private key must never leak through `repr`, pickling or copying. Python cannot wipe freed memory, so the key lives
as long as the process and is not passed around.
"""

import hashlib
from typing import Final

from nacl.bindings import crypto_core_ed25519_scalar_reduce, crypto_sign, crypto_sign_seed_keypair
from nacl.exceptions import BadSignatureError
from nacl.signing import SigningKey, VerifyKey

from cmkms.common.unpicklable import Unpicklable

SEED_BYTES: Final = 32
"""The size of a private key, from which everything else is derived (RFC 8032, section 5.1.5)."""

SIGNATURE_BYTES: Final = 64

GO_PRIVATE_BYTES: Final = 64
"""The size of a private key in Go's format, which is the seed followed by the public key."""

ADDRESS_BYTES: Final = 20
"""An address is the first 20 bytes of the public key's SHA-256 (see CometBFT's `crypto/tmhash`)."""

GROUP_ORDER: Final = 2**252 + 27742317777372353535851937790883648493
"""L, the order of the base point (RFC 8032, section 5.1)."""


class Ed25519Key(Unpicklable):
    """An Ed25519 private key. Signatures are deterministic (RFC 8032)."""

    __slots__ = ("_secret", "address", "pub_key", "type_name")

    def __init__(self, seed: bytes) -> None:
        if len(seed) != SEED_BYTES:
            raise ValueError(f"an Ed25519 seed must be {SEED_BYTES} bytes long, not {len(seed)}")
        self.type_name: Final = "ed25519"
        public, secret = crypto_sign_seed_keypair(seed)
        self.pub_key: Final[bytes] = public
        self._secret: Final[bytes] = secret
        self.address: Final[str] = address_of(self.pub_key)

    @classmethod
    def load(cls, value: bytes) -> Ed25519Key:
        """Load the `value` field of a key file. Raises `ValueError` if `seed_of` rejects it."""
        return cls(seed_of(value))

    def sign(self, sign_bytes: bytes) -> bytes:
        """Return the 64-byte signature of `sign_bytes`. This takes about 16 us."""
        # Call the binding directly: `SigningKey.sign` wraps the same call but copies the message, which adds 50%.
        return crypto_sign(sign_bytes, self._secret)[:SIGNATURE_BYTES]

    def expose_secret(self) -> bytes:
        """Return the 64-byte private key in Go's format. Use this only to write a key file."""
        return self._secret

    def scalar(self) -> bytes:
        """Return the secret scalar modulo L as 32 little-endian bytes. Use this only to derive other secrets.

        A key that was reconstructed from shares has the same scalar but no seed.
        """
        seed_hash = hashlib.sha512(self._secret[:SEED_BYTES]).digest()
        first_half = int.from_bytes(seed_hash[:SEED_BYTES], "little")
        # Clamp it: keep only bits 3 to 253, and set bit 254 (RFC 8032, section 5.1.5).
        clamped = (first_half & (2**254 - 8)) | 2**254
        return crypto_core_ed25519_scalar_reduce(clamped.to_bytes(2 * SEED_BYTES, "little"))

    def __repr__(self) -> str:
        return f"Ed25519Key(address={self.address})"


def seed_of(value: bytes) -> bytes:
    """Return the seed of a 64-byte private key in Go's format, whose second half is the public key.

    An expanded key (scalar and prefix) has the same length, and treating it as a seed would yield a *different* key.
    Raises `ValueError` with a message that reveals nothing about the value.
    """
    if len(value) != GO_PRIVATE_BYTES:
        raise ValueError(f"is {len(value)} bytes long, expected {GO_PRIVATE_BYTES} (a seed and its public key)")
    seed = value[:SEED_BYTES]
    public_half = value[SEED_BYTES:]
    if bytes(SigningKey(seed).verify_key) != public_half:
        reason = (
            "is not a seed followed by its public key, so it is either an expanded key (scalar and prefix) or corrupt"
        )
        raise ValueError(f"{reason}; loading it would produce a different validator's key")
    return seed


def address_of(pub_key: bytes) -> str:
    """Return a public key's address as 40 uppercase hex digits (see CometBFT's `crypto/ed25519/ed25519.go`)."""
    return hashlib.sha256(pub_key).digest()[:ADDRESS_BYTES].hex().upper()


def verify(pub_key: bytes, sign_bytes: bytes, signature: bytes) -> bool:
    """Return True if `signature` is a valid signature of `sign_bytes` by this key (RFC 8032)."""
    try:
        VerifyKey(pub_key).verify(sign_bytes, signature)
    except BadSignatureError, ValueError:
        return False
    return True
