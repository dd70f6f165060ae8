"""Every class of invalid scalar and point, including those that a library may equate with a given valid value."""

from itertools import accumulate, count

from nacl import bindings
from py_arkworks_bls12381 import G1Point, G2Point

from cmkms.secrets.curve import G2
from cmkms.signing.shares.group import ED25519

ORDERS = {
    ED25519: (2**252 + 27742317777372353535851937790883648493, "little"),
    G2: (0x73EDA753299D7D483339D80809A1D80553BDA402FFFE5BFEFFFFFFFF00000001, "big"),
}
"""Each group's order, and the byte order of its scalars."""
_ED25519_PRIME = 2**255 - 19
_BLS_PRIME = 0x1A0111EA397FE69A4B1BA7B6434BACD764774B84F38512BF6730D2A0F6B0F6241EABFFFEB153FFFFB9FEFFFFFFFFAAAB
_ORDER_OF_EIGHT = bytes.fromhex("c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a")
*SMALL_ORDER, _IDENTITY = accumulate([_ORDER_OF_EIGHT] * 8, bindings.crypto_core_ed25519_add)
_COMPRESSED = 0x80
_INFINITY = 0x40


def invalid_scalars(group, scalar):
    order, endianness = ORDERS[group]
    value = int.from_bytes(scalar, endianness)
    numbers = value | 2**255, value + order, order, 0, 2**256 - 1
    return [*(number.to_bytes(32, endianness) for number in numbers), *_wrong_lengths(scalar)]


def invalid_points(group, point):
    return [*(_edwards(point) if group is ED25519 else _bls(point)), *_wrong_lengths(point)]


def _wrong_lengths(value):
    # No message has room for more than a G2 point.
    return b"", value[:-1], (value + b"\0")[: 95 if len(value) == 96 else None]


def _edwards(point):
    mixed_order = [bindings.crypto_core_ed25519_add(point, torsion) for torsion in SMALL_ORDER]
    unreduced_y = (_ED25519_PRIME + 1, _ED25519_PRIME + 3)
    negative_zero = 2**255 + 1
    off_curve = 2
    others = [y.to_bytes(32, "little") for y in (*unreduced_y, negative_zero, off_curve)]
    return _IDENTITY, *SMALL_ORDER, *mixed_order, *others


def _bls(point):
    size = len(point)
    identity = bytes([_COMPRESSED | _INFINITY]) + bytes(size - 1)
    wrong_flags = [bytes([first]) + point[1:] for first in (point[0] | _INFINITY, point[0] & ~_COMPRESSED)]
    unreduced_x = (_COMPRESSED << 8 * size - 8 | _BLS_PRIME + 1).to_bytes(size)
    return identity, *wrong_flags, unreduced_x, _outside_subgroup(size)


def _outside_subgroup(size):
    """Return a point on the curve. The cofactor is so large that an arbitrary one is not in the subgroup."""
    for x in count(1):
        encoded = (_COMPRESSED << 8 * size - 8 | x).to_bytes(size)
        try:
            (G2Point if size == 96 else G1Point).from_compressed_bytes_unchecked(encoded)
        except ValueError:
            continue
        return encoded
    raise AssertionError
