"""Bech32 encoding (BIP 173), which chain CLIs and block explorers use for validator addresses."""

from typing import Final

_CHARS: Final = "qpzry9x8gf2tvdw0s3jn54khce6mua7l"
_GENERATOR: Final = (0x3B6A57B2, 0x26508E6D, 0x1EA119FA, 0x3D4233DD, 0x2A1462B3)
_CHECKSUM_CHARS: Final = 6


def bech32(prefix: str, data: bytes) -> str:
    """Encode `data` with a lowercase prefix. The data's bit length must be a multiple of five, as in an address."""
    groups = _five_bit_groups(int.from_bytes(data, "big"), bits=len(data) * 8)
    # The checksum also covers the prefix: the high bits of each character, a zero, and then the low bits of each.
    expanded_prefix = [ord(char) >> 5 for char in prefix] + [0] + [ord(char) & 31 for char in prefix]
    padding = [0] * _CHECKSUM_CHARS
    checksum = _polymod(expanded_prefix + groups + padding) ^ 1
    groups += _five_bit_groups(checksum, bits=5 * _CHECKSUM_CHARS)
    return f"{prefix}1{''.join(_CHARS[group] for group in groups)}"


def _five_bit_groups(number: int, bits: int) -> list[int]:
    """Split a number of this many bits into groups of five, most significant first."""
    return [(number >> shift) & 31 for shift in range(bits - 5, -1, -5)]


def _polymod(values: list[int]) -> int:
    """Return the BCH checksum of 5-bit values, as defined in BIP 173."""
    remainder = 1
    for value in values:
        # Shift the value into the 30-bit remainder. Each of the five bits that overflow selects a generator constant.
        overflow = remainder >> 25
        remainder = ((remainder & 0x1FFFFFF) << 5) ^ value
        for bit, generator in enumerate(_GENERATOR):
            if (overflow >> bit) & 1:
                remainder ^= generator
    return remainder
