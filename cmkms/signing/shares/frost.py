"""FROST(Ed25519, SHA-512) threshold signatures (RFC 9591): share holders jointly produce an ordinary signature.

Each signer commits to a pair of nonces before it sees the message. Using one pair for two different `Signing` instances
reveals the signer's key share, which `cosigner.py` prevents.
"""

import hashlib
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import cached_property, lru_cache, reduce
from typing import Final, NamedTuple

from nacl.bindings import randombytes

from cmkms.common.unpicklable import Unpicklable
from cmkms.signing.shares.group import ED25519, Element, Scalar
from cmkms.signing.shares.shamir import weight

_CONTEXT: Final = b"FROST-ED25519-SHA512-v1"
_RANDOM_BYTES: Final = 32


class Commitment(NamedTuple):
    """The public commitment to a pair of nonces, still encoded, because decoding a point is expensive."""

    hiding: bytes
    binding: bytes


_decode: Final = lru_cache(maxsize=256)(ED25519.decode_element)


def check_ahead(commitment: Commitment) -> None:
    """Decode the hiding commitment ahead of time. The binding commitment is decoded as part of a multiplication."""
    with suppress(ValueError):
        _decode(commitment.hiding)


class Signatory(NamedTuple):
    """A signer's index among the holders, and its commitment."""

    holder: int
    commitment: Commitment


Signatories = tuple[Signatory, ...]
"""All signers of a message, sorted by index."""


class Nonces(Unpicklable):
    """A pair of nonces, which must be kept as secret as the key share."""

    __slots__ = ("binding", "commitment", "hiding")

    def __init__(self, hiding: Scalar, binding: Scalar) -> None:
        self.hiding: Final = hiding
        self.binding: Final = binding
        self.commitment: Final = Commitment(ED25519.base(hiding), ED25519.base(binding))

    def __repr__(self) -> str:
        """Omit the secret values."""
        return "Nonces()"


def draw_nonces(secret_share: Scalar, random: Callable[[int], bytes] = randombytes) -> Nonces:
    """Generate a pair of nonces. The key share is mixed in, so that weak randomness alone does not reveal them."""

    def draw() -> Scalar:
        return ED25519.hash_to_scalar(_CONTEXT + b"nonce" + random(_RANDOM_BYTES) + secret_share)

    return Nonces(draw(), draw())


@lru_cache(maxsize=1024)
def _weight(index: int, indices: tuple[int, ...]) -> Scalar:
    return weight(ED25519, index, indices)


class Signing:
    """One message and the commitments of all its signers."""

    def __init__(self, group_key: bytes, message: bytes, signatories: Signatories, roster: bytes = b"") -> None:
        """Bind the signing to `roster`, so that shares bound to different values never form a signature.

        Raises `ValueError` if the signatories are unsorted or contain duplicates.
        """
        self._group_key = group_key
        self._message = message
        self._commitments = dict(signatories)
        self._indices = tuple(self._commitments)
        has_duplicates = len(self._indices) != len(signatories)
        if has_duplicates or self._indices != tuple(sorted(self._indices)):
            raise ValueError("the signatories are unsorted or contain duplicates")
        encoded_commitments = b"".join(
            [ED25519.scalar(index) + hiding + binding for index, (hiding, binding) in signatories]
        )
        self.digest: Final = group_key + _hash(b"msg" + message) + _hash(b"com" + encoded_commitments + roster)
        """Identifies the message, its signers and their commitments."""
        self._binding_factors = {
            index: ED25519.hash_to_scalar(_CONTEXT + b"rho" + self.digest + ED25519.scalar(index))
            for index in self._indices
        }

    def __getitem__(self, index: int) -> Commitment | None:
        """Return the commitment of the signer with this index, or None."""
        return self._commitments.get(index)

    def share(self, index: int, nonces: Nonces, secret_share: Scalar) -> Scalar:
        """Return the signature share of the signer with this index. Raises `ValueError` for an invalid commitment."""
        own_nonce = ED25519.add(nonces.hiding, ED25519.multiply(nonces.binding, self._binding_factors[index]))
        if "_group_commitment" not in self.__dict__:
            # Fill in the cached property ourselves, because our public nonce is five times faster to derive from the
            # secret nonces than from our commitment.
            public_nonces = [self._public_nonce(other) for other in self._indices if other != index]
            self._group_commitment = reduce(ED25519.combine, public_nonces, ED25519.base(own_nonce))
        return ED25519.add(own_nonce, ED25519.multiply(self._weighted_challenge(index), secret_share))

    def is_share(self, index: int, share: Scalar, public_share: Element) -> bool:
        """Return True if `share` is valid for this signer and its public share."""
        try:
            key_part = ED25519.scale(self._weighted_challenge(index), public_share)
            return ED25519.base(share) == ED25519.combine(self._public_nonce(index), key_part)
        except ValueError:
            return False

    def is_committed(self, index: int) -> bool:
        """Return True if this signer's commitment is valid."""
        try:
            for element in self._commitments[index]:
                _decode(element)
        except ValueError:
            return False
        return True

    def signature(self, shares: Iterable[Scalar]) -> bytes:
        """Aggregate the shares of all signers. The signature is valid if every share is."""
        return self._group_commitment + reduce(ED25519.add, shares)

    @cached_property
    def _group_commitment(self) -> Element:
        """The sum R of all signers' public nonces, which is the first half of the signature."""
        return reduce(ED25519.combine, [self._public_nonce(index) for index in self._indices])

    @cached_property
    def _challenge(self) -> Scalar:
        return ED25519.hash_to_scalar(self._group_commitment + self._group_key + self._message)

    def _public_nonce(self, index: int) -> Element:
        """Return a signer's public nonce. Raises `ValueError` unless both commitments have prime order (RFC 9591)."""
        hiding, binding = self._commitments[index]
        return ED25519.combine(_decode(hiding), ED25519.decode_and_scale(self._binding_factors[index], binding))

    def _weighted_challenge(self, index: int) -> Scalar:
        """Return the challenge times a signer's Lagrange coefficient, by which that signer multiplies its key share."""
        return ED25519.multiply(self._challenge, _weight(index, self._indices))


signing_of: Final = lru_cache(maxsize=8)(Signing)
"""A cached `Signing` constructor, so that the leader and its local guard share the work."""


def _hash(data: bytes) -> bytes:
    return hashlib.sha512(_CONTEXT + data).digest()
