"""The subset of Merlin transcripts over STROBE-128 that the SecretConnection handshake needs.

Written from the specifications of Merlin (merlin.cool), STROBE v1.0.2 and Keccak-f[1600] (FIPS 202). It runs only twice
per connection, so speed is not a concern.
"""

from typing import Final

__all__ = ["Transcript"]

_ROUNDS: Final = 24
_LANE_MASK: Final = (1 << 64) - 1
_STATE_BYTES: Final = 200

_STROBE_RATE: Final = 166
"""STROBE-128 block size: the 200-byte state minus 32 bytes for 128-bit security and 2 for framing."""

_FLAG_INBOUND = 1
_FLAG_APPLICATION = 2
_FLAG_CIPHER = 4
_FLAG_META = 16
_FLAG_KEY = 32


def _rotate_left(lane: int, bits: int) -> int:
    bits %= 64
    return (lane << bits | lane >> (64 - bits)) & _LANE_MASK


def _rho_and_pi() -> tuple[tuple[int, int, int], ...]:
    """Compute (source lane, target lane, rotation) for the rho and pi steps (FIPS 202, section 3.2)."""
    moves = [(0, 0, 0)]
    x = 1
    y = 0
    for step in range(24):
        moves.append((x + 5 * y, y + 5 * ((2 * x + 3 * y) % 5), (step + 1) * (step + 2) // 2 % 64))
        x, y = y, (2 * x + 3 * y) % 5
    return tuple(moves)


def _round_constants() -> tuple[int, ...]:
    """Compute the iota step's round constants from their shift register (FIPS 202, section 3.2.5)."""
    constants: list[int] = []
    register = 1
    for _ in range(_ROUNDS):
        constant = 0
        for power in range(7):
            if register & 1:
                constant |= 1 << ((1 << power) - 1)
            register <<= 1
            if register & 0x100:
                register ^= 0x171
        constants.append(constant)
    return tuple(constants)


_RHO_PI_MOVES: Final = _rho_and_pi()
_ROUND_CONSTANTS: Final = _round_constants()


def _chi(lanes: list[int]) -> list[int]:
    """Combine each lane with the next two in its row (FIPS 202, section 3.2.4)."""
    rows = (lanes[start : start + 5] for start in range(0, 25, 5))
    return [row[x] ^ (~row[(x + 1) % 5] & row[(x + 2) % 5] & _LANE_MASK) for row in rows for x in range(5)]


def keccak_f1600(state: bytearray) -> None:
    """Apply the Keccak-f[1600] permutation to a 200-byte state in place."""
    lanes = [int.from_bytes(state[8 * i : 8 * i + 8], "little") for i in range(25)]
    for constant in _ROUND_CONSTANTS:
        columns = [lanes[x] ^ lanes[x + 5] ^ lanes[x + 10] ^ lanes[x + 15] ^ lanes[x + 20] for x in range(5)]
        theta = [columns[(x + 4) % 5] ^ _rotate_left(columns[(x + 1) % 5], 1) for x in range(5)]
        moved = [0] * 25
        for source, target, rotation in _RHO_PI_MOVES:
            moved[target] = _rotate_left(lanes[source] ^ theta[source % 5], rotation)
        lanes = _chi(moved)
        lanes[0] ^= constant  # iota
    for i, lane in enumerate(lanes):
        state[8 * i : 8 * i + 8] = lane.to_bytes(8, "little")


class Transcript:
    """A transcript that absorbs labeled messages and derives challenges from all of them, in order."""

    __slots__ = ("_begin", "_position", "_state")

    def __init__(self, label: bytes) -> None:
        self._state = bytearray(_STATE_BYTES)
        self._state[:6] = bytes([1, _STROBE_RATE + 2, 1, 0, 1, 96])
        self._state[6:18] = b"STROBEv1.0.2"
        keccak_f1600(self._state)
        self._position = 0
        self._begin = 0
        self._operation(_FLAG_META | _FLAG_APPLICATION, b"Merlin v1.0")
        self.append(b"dom-sep", label)

    def append(self, label: bytes, message: bytes) -> None:
        """Absorb a labeled message."""
        self._operation(_FLAG_META | _FLAG_APPLICATION, label + len(message).to_bytes(4, "little"))
        self._operation(_FLAG_APPLICATION, message)

    def challenge(self, label: bytes, size: int) -> bytes:
        """Derive a labeled challenge of `size` bytes."""
        self._operation(_FLAG_META | _FLAG_APPLICATION, label + size.to_bytes(4, "little"))
        self._operation(_FLAG_INBOUND | _FLAG_APPLICATION | _FLAG_CIPHER, b"")
        output = bytearray()
        for _ in range(size):
            output.append(self._state[self._position])
            self._state[self._position] = 0
            self._advance()
        return bytes(output)

    def _operation(self, flags: int, data: bytes) -> None:
        previous = self._begin
        self._begin = self._position + 1
        self._absorb(bytes([previous, flags]))
        if flags & (_FLAG_CIPHER | _FLAG_KEY) and self._position:
            self._permute()
        self._absorb(data)

    def _absorb(self, data: bytes) -> None:
        for byte in data:
            self._state[self._position] ^= byte
            self._advance()

    def _advance(self) -> None:
        self._position += 1
        if self._position == _STROBE_RATE:
            self._permute()

    def _permute(self) -> None:
        self._state[self._position] ^= self._begin
        self._state[self._position + 1] ^= 0x04
        self._state[_STROBE_RATE + 1] ^= 0x80
        keccak_f1600(self._state)
        self._position = 0
        self._begin = 0
