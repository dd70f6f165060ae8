"""Shamir's secret sharing with Feldman commitments (verifiable secret sharing).

The secret is a polynomial's value at 0, and a share is its value at the holder's index, which is at least 1.
`coefficients` are scalars, starting with the secret, and `commitments` are their public counterparts.
"""

from collections.abc import Collection, Mapping, Sequence
from functools import reduce

from cmkms.signing.shares.group import Element, Group, Scalar


def polynomial(group: Group, secret: Scalar, threshold: int) -> list[Scalar]:
    """Return a random polynomial such that `threshold` shares reveal the secret and fewer reveal nothing."""
    return [secret, *(group.random_scalar() for _ in range(threshold - 1))]


def value_at(group: Group, coefficients: Sequence[Scalar], index: int) -> Scalar:
    """Return the share of the holder with this index, by evaluating the polynomial there with Horner's method."""
    x = group.scalar(index)
    return reduce(lambda value, coefficient: group.add(group.multiply(value, x), coefficient), reversed(coefficients))


def commitment_at(group: Group, commitments: Sequence[Element], index: int) -> Element:
    """Return the public share for this index. Raises `ValueError` if the share would be zero."""
    # This is Horner's method, as in `value_at`, but on the public counterparts of the coefficients.
    x = group.scalar(index)
    return reduce(lambda value, commitment: group.combine(group.scale(x, value), commitment), reversed(commitments))


def weight(group: Group, index: int, indices: Collection[int]) -> Scalar:
    """Return the Lagrange coefficient at 0 for `index` within the set `indices`."""
    numerator = denominator = group.scalar(1)
    for other in indices:
        if other != index:
            numerator = group.multiply(numerator, group.scalar(other))
            denominator = group.multiply(denominator, group.subtract(group.scalar(other), group.scalar(index)))
    return group.multiply(numerator, group.invert(denominator))


def interpolate(group: Group, shares: Mapping[int, Scalar]) -> Scalar:
    """Reconstruct the secret from shares keyed by index. With too few shares, the result is silently wrong."""
    return reduce(group.add, [group.multiply(weight(group, index, shares), share) for index, share in shares.items()])


def interpolate_public(group: Group, shares: Mapping[int, Element]) -> Element:
    """Reconstruct the public key from public shares keyed by index."""
    return reduce(group.combine, [group.scale(weight(group, index, shares), share) for index, share in shares.items()])


def usual_threshold(count: int) -> int:
    """Return the default threshold: two thirds rounded up, which is always a majority."""
    return (2 * count + 2) // 3
