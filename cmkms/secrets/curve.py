"""BLS12-381 pairing operations, using arkworks. The master public key is in G2, and application keys are in G1.

Secret scalars leave this module only as bytes, because the library's objects reveal their value in `repr`.
"""

import hashlib
import secrets
from collections.abc import Mapping
from functools import reduce
from operator import add
from typing import Final

from py_arkworks_bls12381 import GT, G1Point, G2Point
from py_arkworks_bls12381 import Scalar as FieldElement

from cmkms.signing.shares.group import INVALID_ELEMENT, INVALID_SCALAR, Element, Scalar
from cmkms.signing.shares.shamir import weight

MASTER_KEY_BYTES: Final = 96

_HASH_TO_G1: Final = b"BLS_SIG_BLS12381G1_XMD:SHA-256_SSWU_RO_NUL_"
"""The RFC 9380 hash-to-curve suite for G1, with the tag that basic (non-augmented) BLS signatures use."""

_ORDER: Final = 0x73EDA753299D7D483339D80809A1D80553BDA402FFFE5BFEFFFFFFFF00000001

_MAX_CACHED: Final = 1024
_decoded_points: Final[dict[bytes, G2Point]] = {}
"""Cache of decoded points, since decoding is a hundred times slower than an addition. All of them are public."""


class Bls12381:
    """The G2 implementation of `cmkms.signing.shares.group.Group`, for key shares."""

    scalar_bytes: Final = 32

    def decode_scalar(self, data: bytes) -> Scalar:
        if len(data) != self.scalar_bytes or not 0 < int.from_bytes(data, "big") < _ORDER:
            raise ValueError(INVALID_SCALAR)
        return Scalar(data)

    def decode_element(self, data: bytes) -> Element:
        if data in _decoded_points:
            return Element(data)
        try:
            # The library accepts several encodings only for the identity, which `_element` rejects.
            return _element(G2Point.from_compressed_bytes(data))
        except ValueError:
            raise ValueError(INVALID_ELEMENT) from None

    def random_scalar(self) -> Scalar:
        return self.scalar(secrets.randbelow(_ORDER - 1) + 1)

    def scalar(self, number: int) -> Scalar:
        return Scalar(number.to_bytes(self.scalar_bytes, "big"))

    def hash_to_scalar(self, data: bytes) -> Scalar:
        return Scalar(FieldElement.from_be_bytes_mod_order(hashlib.sha512(data).digest()).to_be_bytes())

    def add(self, one: Scalar, other: Scalar) -> Scalar:
        return Scalar((_scalar(one) + _scalar(other)).to_be_bytes())

    def subtract(self, one: Scalar, other: Scalar) -> Scalar:
        return Scalar((_scalar(one) - _scalar(other)).to_be_bytes())

    def multiply(self, one: Scalar, other: Scalar) -> Scalar:
        return Scalar((_scalar(one) * _scalar(other)).to_be_bytes())

    def invert(self, scalar: Scalar) -> Scalar:
        if not any(scalar):
            raise ValueError("zero has no inverse")
        return Scalar(_scalar(scalar).inverse().to_be_bytes())

    def base(self, scalar: Scalar) -> Element:
        return _element(G2Point() * _scalar(scalar))

    def scale(self, scalar: Scalar, element: Element) -> Element:
        return _element(_point(element) * _scalar(scalar))

    def combine(self, one: Element, other: Element) -> Element:
        return _element(_point(one) + _point(other))


G2: Final = Bls12381()


# ------------------------------------------------------------------------------------------------ application keys (G1)


def key_part(share: Scalar, app_id: str) -> bytes:
    """Return a share's partial key for an application. Given the master key itself, return the whole key."""
    return (_hash_to_g1(app_id) * _scalar(share)).to_compressed_bytes()


def fits(part: bytes, app_id: str, public: bytes) -> bool:
    """Return True if `part` was derived from the secret behind `public` (a public share or the master key)."""
    try:
        # Check that e(part, generator) = e(H(app_id), public).
        g1_points = [_decode_g1(part), -_hash_to_g1(app_id)]
        g2_points = [G2Point(), _point(G2.decode_element(public))]  # `G2Point()` is the generator.
        return GT.pairing_check(g1_points, g2_points)
    except ValueError:
        return False


def combine(partial_keys: Mapping[int, bytes]) -> bytes:
    """Combine partial keys, indexed by holder, into an application's key. Use `fits` to verify the result."""
    weighted = [_decode_g1(part) * _scalar(weight(G2, index, partial_keys)) for index, part in partial_keys.items()]
    return reduce(add, weighted).to_compressed_bytes()


def agree(app_id: str, master_key: bytes) -> tuple[bytes, bytes]:
    """Encapsulate a key for an application, returning `(public_value, shared_secret)`.

    The application recovers the secret with `agreed`. Raises `ValueError` if the master public key is invalid.
    """
    ephemeral = _scalar(G2.random_scalar())
    secret = GT.pairing(_hash_to_g1(app_id) * ephemeral, _point(G2.decode_element(master_key)))
    public_value = _element(G2Point() * ephemeral)
    return public_value, bytes.fromhex(str(secret))  # The library serializes a pairing only as hex text.


def agreed(app_key: bytes, public: bytes) -> bytes:
    """Recover the shared secret created by `agree`. Raises `ValueError` for invalid input."""
    return bytes.fromhex(str(GT.pairing(_decode_g1(app_key), _point(G2.decode_element(public)))))


# ------------------------------------------------------------------------------------------------ encoding and decoding


def _point(element: Element) -> G2Point:
    point = _decoded_points.get(element)
    if point is None:
        point = G2Point.from_compressed_bytes(element)
        _cache(element, point)
    return point


def _element(point: G2Point) -> Element:
    if point == G2Point.identity():
        raise ValueError(INVALID_ELEMENT)
    element = Element(point.to_compressed_bytes())
    _cache(element, point)
    return element


def _cache(element: Element, point: G2Point) -> None:
    if len(_decoded_points) >= _MAX_CACHED:
        _decoded_points.clear()
    _decoded_points[element] = point


def _decode_g1(element: bytes) -> G1Point:
    try:
        point = G1Point.from_compressed_bytes(element)
    except ValueError:
        raise ValueError("not a valid application key") from None
    if point == G1Point.identity():
        raise ValueError("not a valid application key")
    return point


def _scalar(scalar: Scalar) -> FieldElement:
    return FieldElement.from_be_bytes(scalar)


def _hash_to_g1(app_id: str) -> G1Point:
    return G1Point.hash_to_curve(app_id.encode(), _HASH_TO_G1)
