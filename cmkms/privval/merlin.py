"""The Merlin transcript that binds SecretConnection's challenge to the exchanged keys.

No maintained library provides it, so this implements the subset of Merlin 1.0, STROBE-128 and Keccak-f[1600] that the
handshake needs. It follows merlin.cool ("Transcript protocols") and Merlin's `strobe.rs`, strobe.sourceforge.io
(v1.0.2) and FIPS 202, section 3.
"""

import struct
from enum import IntFlag
from functools import cache

_STATE_BYTES = 200
_RATE = 166  # bytes absorbed per permutation: 200 - 128 / 4 - 2
_MASK = 0xFFFF_FFFF_FFFF_FFFF
_LITTLE_ENDIAN_LANES = struct.Struct("<25Q")
_LITTLE_ENDIAN_LENGTH = struct.Struct("<I")


class _Flag(IntFlag):
    """The flags of a STROBE operation: inbound, application, cipher, metadata."""

    I = 1  # noqa: E741 - named as in the specification
    A = 2
    C = 4
    M = 16


_AD = _Flag.A
_META_AD = _Flag.M | _Flag.A
_PRF = _Flag.I | _Flag.A | _Flag.C


def _round_constants() -> tuple[int, ...]:
    """Return the 24 constants of the iota step (FIPS 202, algorithm 5)."""
    constants: list[int] = []
    register = 1
    for _ in range(24):
        constant = 0
        for index in range(7):
            # Each round takes seven output bits of an LFSR, and puts them at bits 0, 1, 3, 7, 15, 31 and 63.
            if register & 1:
                constant |= 1 << (2**index - 1)
            # Step the LFSR, whose polynomial is x^8 + x^6 + x^5 + x^4 + 1.
            feedback = 0x171 if register & 0x80 else 0
            register = (register << 1) ^ feedback
        constants.append(constant)
    return tuple(constants)


def _rho_pi_moves() -> tuple[tuple[int, int, int], ...]:
    """Return how the rho and pi steps move each lane, as `(source lane, target lane, left rotation in bits)`.

    Lane (0, 0) stays in place. The other 24 form one cycle, which this follows from (1, 0) (FIPS 202, algorithms 2 and
    3).
    """
    moves = [(0, 0, 0)]
    x = 1
    y = 0
    for step in range(24):
        target_x = y
        target_y = (2 * x + 3 * y) % 5
        rotation = (step + 1) * (step + 2) // 2 % 64
        moves.append((x + 5 * y, target_x + 5 * target_y, rotation))
        x = target_x
        y = target_y
    return tuple(moves)


_ROUND_CONSTANTS = _round_constants()
_RHO_PI_MOVES = _rho_pi_moves()


def _permute(state: bytearray) -> None:
    """Apply Keccak-f[1600] in place to a 200-byte state. Lane (x, y) is at index x + 5y."""
    lanes = list(_LITTLE_ENDIAN_LANES.unpack(state))
    moved = [0] * 25
    for constant in _ROUND_CONSTANTS:
        # Theta: compute what to XOR into each column, from the parity of its two neighbors.
        parity = [lanes[x] ^ lanes[x + 5] ^ lanes[x + 10] ^ lanes[x + 15] ^ lanes[x + 20] for x in range(5)]
        rotated_parity = [(column << 1 & _MASK) | (column >> 63) for column in parity]
        column_mix = [parity[x - 1] ^ rotated_parity[(x + 1) % 5] for x in range(5)]
        # Apply theta, and then rho and pi, which rotate each lane and move it to another position.
        for source, target, bits in _RHO_PI_MOVES:
            lane = lanes[source] ^ column_mix[source % 5]
            moved[target] = (lane << bits & _MASK) | (lane >> (64 - bits))
        # Chi: combine each lane with the next two in its row.
        for row in range(0, 25, 5):
            a, b, c, d, e = moved[row : row + 5]
            lanes[row : row + 5] = (a ^ (~b & c), b ^ (~c & d), c ^ (~d & e), d ^ (~e & a), e ^ (~a & b))
        lanes[0] ^= constant  # Iota.
    _LITTLE_ENDIAN_LANES.pack_into(state, 0, *lanes)


@cache  # A handshake needs only two more permutations, and a failover needs a handshake for each chain.
def _initial_state() -> bytes:
    state = bytearray(_STATE_BYTES)
    # The specification fixes this initial block, which is cSHAKE's encoding of the name and version.
    state[:18] = bytes([1, _RATE + 2, 1, 0, 1, 96]) + b"STROBEv1.0.2"
    _permute(state)
    return bytes(state)


class _Strobe128:
    """The three STROBE operations that Merlin uses."""

    __slots__ = ("_operation_start", "_position", "_state")

    def __init__(self, protocol: bytes) -> None:
        self._state = bytearray(_initial_state())
        self._position = 0
        self._operation_start = 0
        self.meta_ad(protocol)

    def meta_ad(self, data: bytes) -> None:
        self._begin_operation(_META_AD)
        self._absorb(data)

    def more_meta_ad(self, data: bytes) -> None:
        self._absorb(data)

    def ad(self, data: bytes) -> None:
        self._begin_operation(_AD)
        self._absorb(data)

    def prf(self, length: int) -> bytes:
        """Return `length` pseudorandom bytes that depend on everything absorbed so far."""
        self._begin_operation(_PRF)
        out = bytearray()
        for _ in range(length):
            out.append(self._state[self._position])
            self._state[self._position] = 0
            self._advance()
        return bytes(out)

    def _begin_operation(self, flags: _Flag) -> None:
        """Start an operation by absorbing the position where the previous one began, and this one's flags."""
        previous_start = self._operation_start
        self._operation_start = self._position + 1
        self._absorb(bytes([previous_start, flags]))
        if _Flag.C in flags and self._position != 0:  # An operation that produces output must start on a new block.
            self._run_f()

    def _absorb(self, data: bytes) -> None:
        for byte in data:
            self._state[self._position] ^= byte
            self._advance()

    def _advance(self) -> None:
        self._position += 1
        if self._position == _RATE:
            self._run_f()

    def _run_f(self) -> None:
        """Pad the current block and permute the state, which STROBE calls running F."""
        self._state[self._position] ^= self._operation_start
        self._state[self._position + 1] ^= 0x04
        self._state[_RATE + 1] ^= 0x80
        _permute(self._state)
        self._position = 0
        self._operation_start = 0


class Transcript:
    """A public-coin transcript: both sides' labeled messages, in order."""

    __slots__ = ("_strobe",)

    def __init__(self, label: bytes) -> None:
        self._strobe = _Strobe128(b"Merlin v1.0")
        self.append_message(b"dom-sep", label)

    def append_message(self, label: bytes, message: bytes) -> None:
        """Append a message, which must be smaller than 4 GiB."""
        self._strobe.meta_ad(label)
        self._strobe.more_meta_ad(_LITTLE_ENDIAN_LENGTH.pack(len(message)))
        self._strobe.ad(message)

    def challenge_bytes(self, label: bytes, length: int) -> bytes:
        """Return `length` bytes that match on both sides only if their transcripts match."""
        self._strobe.meta_ad(label)
        self._strobe.more_meta_ad(_LITTLE_ENDIAN_LENGTH.pack(length))
        return self._strobe.prf(length)
