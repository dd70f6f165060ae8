"""The prime-order group operations that key shares need, and their implementation for Ed25519.

The libraries disagree with themselves about invalid operands. For example, libsodium ignores a scalar's top bit when it
multiplies the generator, but not when it multiplies two scalars. The operations therefore take only a `Scalar` or an
`Element`, and bytes from a peer or a file become one only through `decode_scalar` or `decode_element`. Nothing but a
`Group` may construct these types.

libsodium operates on secrets in constant time.
"""

import hashlib
from collections.abc import Callable
from typing import Final, NewType, Protocol

import nacl.bindings as sodium
from nacl.exceptions import CryptoError

Scalar = NewType("Scalar", bytes)
"""The canonical encoding of an integer below the group order."""
Element = NewType("Element", bytes)
"""The canonical encoding of a point of prime order, which excludes the identity."""

INVALID_SCALAR: Final = "not a scalar"
INVALID_ELEMENT: Final = "not an element of the group"


class Group(Protocol):
    """A prime-order group. An operation whose result would be the identity raises `ValueError`."""

    def decode_scalar(self, data: bytes) -> Scalar:
        """Raise `ValueError` unless `data` is a canonical scalar other than zero, which no honest party produces."""

    def decode_element(self, data: bytes) -> Element:
        """Raise `ValueError` unless `data` is a canonical point of prime order."""

    def random_scalar(self) -> Scalar:
        """Return a random secret scalar."""

    def scalar(self, number: int) -> Scalar:
        """Convert a small non-negative integer to a scalar."""

    def hash_to_scalar(self, data: bytes) -> Scalar:
        """Hash `data` to a scalar."""

    def add(self, one: Scalar, other: Scalar) -> Scalar:
        """Return the sum of two scalars."""

    def subtract(self, one: Scalar, other: Scalar) -> Scalar:
        """Return the difference of two scalars."""

    def multiply(self, one: Scalar, other: Scalar) -> Scalar:
        """Return the product of two scalars."""

    def invert(self, scalar: Scalar) -> Scalar:
        """Return the multiplicative inverse of a nonzero scalar."""

    def base(self, scalar: Scalar) -> Element:
        """Multiply the generator by a nonzero scalar, which yields the public counterpart of a secret."""

    def scale(self, scalar: Scalar, element: Element) -> Element:
        """Multiply an element by a nonzero scalar."""

    def combine(self, one: Element, other: Element) -> Element:
        """Return the sum of two elements."""


class Ed25519:
    """The prime-order subgroup of edwards25519."""

    scalar_bytes: Final = sodium.crypto_core_ed25519_SCALARBYTES
    element_bytes: Final = sodium.crypto_core_ed25519_BYTES

    def decode_scalar(self, data: bytes) -> Scalar:
        zero = bytes(self.scalar_bytes)
        if len(data) != self.scalar_bytes or data == zero:
            raise ValueError(INVALID_SCALAR)
        # A scalar is canonical if reducing it changes nothing. The reduction takes an input of twice the length.
        if self._reduce(data + zero) != data:
            raise ValueError(INVALID_SCALAR)
        return Scalar(data)

    def decode_element(self, data: bytes) -> Element:
        if len(data) != self.element_bytes or not sodium.crypto_core_ed25519_is_valid_point(data):
            raise ValueError(INVALID_ELEMENT)
        return Element(data)

    def decode_and_scale(self, scalar: Scalar, data: bytes) -> Element:
        """Return `scale(scalar, decode_element(data))`, without validating the point a second time.

        libsodium's multiplication repeats every check of `decode_element`, which accounts for half of its cost.
        """
        return _element(sodium.crypto_scalarmult_ed25519_noclamp, scalar, data)

    def random_scalar(self) -> Scalar:
        return self._reduce(sodium.randombytes(sodium.crypto_core_ed25519_NONREDUCEDSCALARBYTES))

    def scalar(self, number: int) -> Scalar:
        return Scalar(number.to_bytes(self.scalar_bytes, "little"))

    def hash_to_scalar(self, data: bytes) -> Scalar:
        return self._reduce(hashlib.sha512(data).digest())

    def add(self, one: Scalar, other: Scalar) -> Scalar:
        return Scalar(sodium.crypto_core_ed25519_scalar_add(one, other))

    def subtract(self, one: Scalar, other: Scalar) -> Scalar:
        return Scalar(sodium.crypto_core_ed25519_scalar_sub(one, other))

    def multiply(self, one: Scalar, other: Scalar) -> Scalar:
        return Scalar(sodium.crypto_core_ed25519_scalar_mul(one, other))

    def invert(self, scalar: Scalar) -> Scalar:
        return Scalar(sodium.crypto_core_ed25519_scalar_invert(scalar))

    def base(self, scalar: Scalar) -> Element:
        return _element(sodium.crypto_scalarmult_ed25519_base_noclamp, scalar)

    def scale(self, scalar: Scalar, element: Element) -> Element:
        return _element(sodium.crypto_scalarmult_ed25519_noclamp, scalar, element)

    def combine(self, one: Element, other: Element) -> Element:
        return _element(sodium.crypto_core_ed25519_add, one, other)

    @staticmethod
    def _reduce(wide: bytes) -> Scalar:
        return Scalar(sodium.crypto_core_ed25519_scalar_reduce(wide))


_IDENTITY: Final = (1).to_bytes(Ed25519.element_bytes, "little")


def _element(function: Callable[..., bytes], *operands: bytes) -> Element:
    """Call a libsodium function that returns a point. Raise `ValueError` if it fails or returns the identity."""
    try:
        result = function(*operands)
    except CryptoError, RuntimeError:
        raise ValueError(INVALID_ELEMENT) from None
    if result == _IDENTITY:  # libsodium's multiplication rejects this result, but its addition does not.
        raise ValueError(INVALID_ELEMENT)
    return Element(result)


ED25519: Final = Ed25519()
