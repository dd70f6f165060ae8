"""The prime-order group operations that key shares need, and their implementation for Ed25519.

Scalars and elements are fixed-length byte strings. libsodium operates on secrets in constant time.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from typing import Final, Protocol

import nacl.bindings as sodium
from nacl.exceptions import CryptoError


class Group(Protocol):
    """A prime-order group. Methods that take elements raise `ValueError` for invalid ones."""

    def random_scalar(self) -> bytes:
        """Return a random secret scalar."""

    def scalar(self, number: int) -> bytes:
        """Convert a small non-negative integer to a scalar."""

    def hash_to_scalar(self, data: bytes) -> bytes:
        """Hash `data` to a scalar."""

    def check_scalar(self, scalar: bytes) -> None:
        """Raise `ValueError` for an invalid scalar."""

    def check_element(self, element: bytes) -> None:
        """Raise `ValueError` for an invalid element or the identity element."""

    def add(self, one: bytes, other: bytes) -> bytes:
        """Return the sum of two scalars."""

    def subtract(self, one: bytes, other: bytes) -> bytes:
        """Return the difference of two scalars."""

    def multiply(self, one: bytes, other: bytes) -> bytes:
        """Return the product of two scalars."""

    def invert(self, scalar: bytes) -> bytes:
        """Return the multiplicative inverse of a nonzero scalar."""

    def base(self, scalar: bytes) -> bytes:
        """Multiply the generator by a nonzero scalar, which yields the public counterpart of a secret."""

    def scale(self, scalar: bytes, element: bytes) -> bytes:
        """Multiply an element by a nonzero scalar."""

    def combine(self, one: bytes, other: bytes) -> bytes:
        """Return the sum of two elements."""


class Ed25519:
    """The prime-order subgroup of edwards25519."""

    scalar_bytes: Final = sodium.crypto_core_ed25519_SCALARBYTES
    element_bytes: Final = sodium.crypto_core_ed25519_BYTES

    def random_scalar(self) -> bytes:
        return self._reduce(sodium.randombytes(sodium.crypto_core_ed25519_NONREDUCEDSCALARBYTES))

    def scalar(self, number: int) -> bytes:
        return number.to_bytes(self.scalar_bytes, "little")

    def hash_to_scalar(self, data: bytes) -> bytes:
        return self._reduce(hashlib.sha512(data).digest())

    def check_scalar(self, scalar: bytes) -> None:
        if len(scalar) != self.scalar_bytes or self._reduce(scalar + bytes(self.scalar_bytes)) != scalar:
            raise ValueError("not a scalar")

    def check_element(self, element: bytes) -> None:
        if len(element) != self.element_bytes or not sodium.crypto_core_ed25519_is_valid_point(element):
            raise ValueError("not an element of the group")

    def add(self, one: bytes, other: bytes) -> bytes:
        return sodium.crypto_core_ed25519_scalar_add(one, other)

    def subtract(self, one: bytes, other: bytes) -> bytes:
        return sodium.crypto_core_ed25519_scalar_sub(one, other)

    def multiply(self, one: bytes, other: bytes) -> bytes:
        return sodium.crypto_core_ed25519_scalar_mul(one, other)

    def invert(self, scalar: bytes) -> bytes:
        return sodium.crypto_core_ed25519_scalar_invert(scalar)

    def base(self, scalar: bytes) -> bytes:
        return _element(sodium.crypto_scalarmult_ed25519_base_noclamp, scalar)

    def scale(self, scalar: bytes, element: bytes) -> bytes:
        return _element(sodium.crypto_scalarmult_ed25519_noclamp, scalar, element)

    def combine(self, one: bytes, other: bytes) -> bytes:
        return _element(sodium.crypto_core_ed25519_add, one, other)

    @staticmethod
    def _reduce(wide: bytes) -> bytes:
        return sodium.crypto_core_ed25519_scalar_reduce(wide)


def _element(function: Callable[..., bytes], *operands: bytes) -> bytes:
    # libsodium rejects points that are off the curve. Its multiplication also rejects small-order points and an
    # identity result, but its addition accepts both (`crypto_core/ed25519/core_ed25519.c`), so call `check_element`
    # first.
    try:
        return function(*operands)
    except (CryptoError, RuntimeError):
        raise ValueError("not an element of the group") from None


ED25519: Final = Ed25519()
