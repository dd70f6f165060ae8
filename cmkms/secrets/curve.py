"""BLS12-381 pairing operations, using arkworks. The master public key is in G2, and application keys are in G1.

Secret scalars leave this module only as bytes, because the library's objects reveal their value in `repr`.
"""

from __future__ import annotations

import hashlib
import secrets
from collections.abc import Mapping
from functools import reduce
from operator import add
from typing import Final

from py_arkworks_bls12381 import GT, G1Point, G2Point, Scalar

from cmkms.signing.shares.shamir import weight

MASTER_KEY_BYTES: Final = 96

_HASH_TO_G1: Final = b"BLS_SIG_BLS12381G1_XMD:SHA-256_SSWU_RO_NUL_"
"""The RFC 9380 hash-to-curve suite for G1, with the tag that basic (non-augmented) BLS signatures use."""

_ORDER: Final = 0x73EDA753299D7D483339D80809A1D80553BDA402FFFE5BFEFFFFFFFF00000001

_MAX_CACHED: Final = 1024
_points: Final[dict[bytes, G2Point]] = {}
"""Cache of decoded points, since decoding is a hundred times slower than an addition. All of them are public."""


class Bls12381:
    """The G2 implementation of `cmkms.signing.shares.group.Group`, for key shares."""

    scalar_bytes: Final = 32

    def random_scalar(self) -> bytes:
        return (secrets.randbelow(_ORDER - 1) + 1).to_bytes(self.scalar_bytes, "big")

    def scalar(self, number: int) -> bytes:
        return number.to_bytes(self.scalar_bytes, "big")

    def hash_to_scalar(self, data: bytes) -> bytes:
        return Scalar.from_be_bytes_mod_order(hashlib.sha512(data).digest()).to_be_bytes()

    def check_scalar(self, scalar: bytes) -> None:
        _scalar(scalar)

    def check_element(self, element: bytes) -> None:
        if _point(element) == G2Point.identity():
            raise ValueError("not an element of the group")

    def add(self, one: bytes, other: bytes) -> bytes:
        return (_scalar(one) + _scalar(other)).to_be_bytes()

    def subtract(self, one: bytes, other: bytes) -> bytes:
        return (_scalar(one) - _scalar(other)).to_be_bytes()

    def multiply(self, one: bytes, other: bytes) -> bytes:
        return (_scalar(one) * _scalar(other)).to_be_bytes()

    def invert(self, scalar: bytes) -> bytes:
        if not any(scalar):
            raise ValueError("zero has no inverse")
        return _scalar(scalar).inverse().to_be_bytes()

    def base(self, scalar: bytes) -> bytes:
        return _element(G2Point() * _scalar(scalar))

    def scale(self, scalar: bytes, element: bytes) -> bytes:
        return _element(_point(element) * _scalar(scalar))

    def combine(self, one: bytes, other: bytes) -> bytes:
        return _element(_point(one) + _point(other))


G2: Final = Bls12381()


# ------------------------------------------------------------------------------------------------ application keys (G1)


def key_part(share: bytes, app_id: str) -> bytes:
    """Return a share's partial key for an application. Given the master key itself, return the whole key."""
    return (_point_of(app_id) * _scalar(share)).to_compressed_bytes()


def fits(part: bytes, app_id: str, public: bytes) -> bool:
    """Return True if `part` was derived from the secret behind `public` (a public share or the master key)."""
    try:
        return GT.pairing_check([_point_of_g1(part), -_point_of(app_id)], [G2Point(), _point(public)])
    except ValueError:
        return False


def combine(parts: Mapping[int, bytes]) -> bytes:
    """Combine partial keys, indexed by holder, into an application's key. Use `fits` to verify the result."""
    weighted = [_point_of_g1(part) * _scalar(weight(G2, index, parts)) for index, part in parts.items()]
    return reduce(add, weighted).to_compressed_bytes()


def agree(app_id: str, master_key: bytes) -> tuple[bytes, bytes]:
    """Encapsulate a key for an application, returning `(public_value, shared_secret)`.

    The application recovers the secret with `agreed`. Raises `ValueError` if the master public key is invalid.
    """
    G2.check_element(master_key)
    chosen = _scalar(G2.random_scalar())
    secret = GT.pairing(_point_of(app_id) * chosen, _point(master_key))
    return _element(G2Point() * chosen), bytes.fromhex(str(secret))


def agreed(app_key: bytes, public: bytes) -> bytes:
    """Recover the shared secret created by `agree`. Raises `ValueError` for invalid input."""
    G2.check_element(public)
    return bytes.fromhex(str(GT.pairing(_point_of_g1(app_key), _point(public))))


# ------------------------------------------------------------------------------------------------ encoding and decoding


def _point(element: bytes) -> G2Point:
    point = _points.get(element)
    if point is None:
        try:
            point = G2Point.from_compressed_bytes(element)
        except ValueError:
            raise ValueError("not an element of the group") from None
        _cache(element, point)
    return point


def _element(point: G2Point) -> bytes:
    element = point.to_compressed_bytes()
    _cache(element, point)
    return element


def _cache(element: bytes, point: G2Point) -> None:
    if len(_points) >= _MAX_CACHED:
        _points.clear()
    _points[element] = point


def _point_of_g1(element: bytes) -> G1Point:
    try:
        point = G1Point.from_compressed_bytes(element)
    except ValueError:
        raise ValueError("not a valid application key") from None
    if point == G1Point.identity():
        raise ValueError("not a valid application key")
    return point


def _scalar(scalar: bytes) -> Scalar:
    try:
        return Scalar.from_be_bytes(scalar)
    except ValueError:
        # Drop the library's error, which may contain the secret.
        raise ValueError("not a scalar") from None


def _point_of(app_id: str) -> G1Point:
    return G1Point.hash_to_curve(app_id.encode(), _HASH_TO_G1)
