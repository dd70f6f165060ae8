"""An in-memory secp256k1 consensus key: ECDSA over SHA-256, as in CometBFT's `crypto/secp256k1/secp256k1.go`.

The private key must never leak, and signatures must always have a low S, because nodes reject high-S signatures.
"""

import hashlib
from functools import lru_cache
from typing import Final

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.utils import decode_dss_signature, encode_dss_signature
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from cmkms.common.unpicklable import Unpicklable
from cmkms.core.errors import OperatorError

PUB_KEY_BYTES: Final = 33
"""The size of a compressed public key (SEC 1, section 2.3.3)."""
_SCALAR_BYTES: Final = 32

_ORDER: Final = 0xFFFFFFFF_FFFFFFFF_FFFFFFFF_FFFFFFFE_BAAEDCE6_AF48A03B_BFD25E8C_D0364141
"""n, the order of the base point (SEC 2, section 2.4.1)."""


class Secp256k1Key(Unpicklable):
    """A secp256k1 private key."""

    __slots__ = ("_algorithm", "_key", "_secret", "address", "pub_key", "type_name")

    def __init__(self, secret: bytes) -> None:
        """Load a 32-byte big-endian scalar. Raises `ValueError` if it is not a valid private key."""
        if len(secret) != _SCALAR_BYTES or not 0 < int.from_bytes(secret) < _ORDER:
            raise ValueError("is not a valid 32-byte secp256k1 private key; restore the file from your backup")
        self.type_name: Final = "secp256k1"
        self._secret: Final = secret
        # Deterministic ECDSA (RFC 6979), so that the same bytes always produce the same signature.
        self._algorithm: Final = ec.ECDSA(SHA256(), deterministic_signing=True)
        self._key: Final = ec.derive_private_key(int.from_bytes(secret), ec.SECP256K1())
        self.pub_key: Final = self._key.public_key().public_bytes(Encoding.X962, PublicFormat.CompressedPoint)
        self.address: Final = address_of(self.pub_key)

    def sign(self, sign_bytes: bytes) -> bytes:
        """Return the 64-byte signature (R and S) of `sign_bytes`. This takes about 0.4 ms."""
        r, s = decode_dss_signature(self._key.sign(sign_bytes, self._algorithm))
        # Both S and -S are valid, but nodes accept only the lower one.
        return r.to_bytes(_SCALAR_BYTES) + min(s, _ORDER - s).to_bytes(_SCALAR_BYTES)

    def scalar(self) -> bytes:
        """Return the 32-byte secret scalar. Use this only to derive other secrets."""
        return self._secret

    def expose_secret(self) -> bytes:
        """Return the private key. Use this only to write a key file."""
        return self._secret

    def __repr__(self) -> str:
        return f"Secp256k1Key(address={self.address})"


def address_of(pub_key: bytes) -> str:
    """Return a validator's address: the RIPEMD-160 of its public key's SHA-256, as 40 uppercase hex digits.

    Raises `OperatorError` if this host's OpenSSL does not provide RIPEMD-160.
    """
    try:
        ripemd160 = hashlib.new("ripemd160", usedforsecurity=False)
    except ValueError:
        raise OperatorError(
            "computing the address of a secp256k1 key requires RIPEMD-160, which this Python's OpenSSL does not "
            "provide; use a Python built with OpenSSL 3.0.7 or later"
        ) from None
    ripemd160.update(hashlib.sha256(pub_key).digest())
    return ripemd160.hexdigest().upper()


def verify(pub_key: bytes, sign_bytes: bytes, signature: bytes) -> bool:
    """Return True if `signature` is a valid signature by this key that a node would accept."""
    r = int.from_bytes(signature[:_SCALAR_BYTES])
    s = int.from_bytes(signature[_SCALAR_BYTES:])
    is_high_s = s > _ORDER // 2
    if len(signature) != 2 * _SCALAR_BYTES or is_high_s:
        return False
    try:
        _point(pub_key).verify(encode_dss_signature(r, s), sign_bytes, ec.ECDSA(SHA256()))
    except InvalidSignature, ValueError:
        return False
    return True


@lru_cache(maxsize=16)
def _point(pub_key: bytes) -> ec.EllipticCurvePublicKey:
    """Decode a public key. This is slow, so the result is cached."""
    return ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256K1(), pub_key)
