"""An independent reader for guard files, used to check the on-disk state after all replicas have been killed.

It is written from the documented file format rather than from the signer's code, so that it does not inherit the
signer's bugs. It never writes or repairs a file, and it rejects truncated ones.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from judge.observation import Observation
from judge.replies import IssuedSignature, read_answer
from judge.values import HRS

__all__ = ["Watermark", "check_guards", "read_watermark"]

_BLOCK_BYTES: Final = 4096
_RECORD_BYTES: Final = 512
_FILE_BYTES: Final = 4 * _BLOCK_BYTES
"""Two slots of two blocks each. Every block starts with a copy of its slot's record."""

_MAGIC: Final = b"CMKMSGRD"
_VERSIONS: Final = (1, 2)

_WHO: Final = struct.Struct(">8sHH51s33s32s16sQ32s")
"""Magic, version, flags, chain ID, replica ID, key hash, guard file ID, roster number and roster hash."""
_WHERE: Final = struct.Struct(">QQIBQQQ")
"""Sequence number, height, round, step, custody, operator-allowed height and acceptance time."""
_WHAT: Final = struct.Struct(">H232s")
"""The length of the sign-bytes, followed by the sign-bytes."""
_CRC: Final = struct.Struct(">I")
_WHERE_AT: Final = _WHO.size
_WHAT_AT: Final = _WHERE_AT + _WHERE.size
_PADDING_AT: Final = _WHAT_AT + _WHAT.size
_CRC_AT: Final = _RECORD_BYTES - _CRC.size

_ARMED: Final = 1
_SEALED: Final = 2
_PAUSED: Final = 4


@dataclass(frozen=True, slots=True)
class Watermark:
    """The contents of a guard record.

    `sign_bytes` is None if the guard is blocked at this HRS, in which case it accepts nothing at or below it, not even
    a repeat.
    """

    chain_id: str
    member: str
    key_hash: bytes
    nonce: bytes
    generation: int
    generation_hash: bytes
    sequence: int
    height: int
    round: int
    step: int
    sign_bytes: bytes | None
    armed: bool
    paused: bool

    @property
    def hrs(self) -> HRS:
        """The watermark's height, round and step."""
        return HRS(self.height, self.round, self.step)


def read_watermark(data: bytes) -> Watermark | None:
    """Return the valid record with the highest sequence number in a guard file, or None if there is none."""
    return max(_sound_records(data), key=lambda record: record.sequence, default=None)


def _sound_records(data: bytes) -> Iterator[Watermark]:
    """Yield every valid copy of a record. A file of the wrong size yields nothing."""
    if len(data) != _FILE_BYTES:
        return
    for start in range(0, _FILE_BYTES, _BLOCK_BYTES):
        record = _read_record(data[start : start + _RECORD_BYTES])
        if record is not None:
            yield record


@lru_cache(maxsize=64)
def _read_record(record: bytes) -> Watermark | None:
    """Parse a record, or return None if its checksum, magic, version, lengths or padding are invalid.

    The result is cached because simulations read the file after every write, when most copies are unchanged.
    """
    (checksum,) = _CRC.unpack_from(record, _CRC_AT)
    if zlib.crc32(record[:_CRC_AT]) != checksum or any(record[_PADDING_AT:_CRC_AT]):
        return None
    magic, version, flags, chain, member, key_hash, nonce, generation, generation_hash = _WHO.unpack_from(record)
    sequence, height, round_, step, _custody, _allowed, _accepted = _WHERE.unpack_from(record, _WHERE_AT)
    length, held = _WHAT.unpack_from(record, _WHAT_AT)
    chain_id = _short_text(chain)
    member_id = _short_text(member)
    sign_bytes = _prefix(held, length)
    if magic != _MAGIC or version not in _VERSIONS or chain_id is None or member_id is None or sign_bytes is None:
        return None
    sealed = bool(flags & _SEALED)
    if sealed and sign_bytes:
        return None
    return Watermark(
        chain_id=chain_id,
        member=member_id,
        key_hash=key_hash,
        nonce=nonce,
        generation=generation,
        generation_hash=generation_hash,
        sequence=sequence,
        height=height,
        round=round_,
        step=step,
        sign_bytes=None if sealed else sign_bytes,
        armed=bool(flags & _ARMED),
        paused=bool(flags & _PAUSED),
    )


def _prefix(field: bytes, length: int) -> bytes | None:
    """Return the first `length` bytes of a zero-padded field, or None if the length or padding is invalid."""
    if length > len(field) or any(field[length:]):
        return None
    return field[:length]


def _short_text(field: bytes) -> str | None:
    """Decode an ASCII string with a one-byte length prefix, or return None if it is invalid."""
    text = _prefix(field[1:], field[0])
    try:
        return None if text is None else text.decode("ascii")
    except UnicodeDecodeError:
        return None


def check_guards(
    files: Mapping[str, bytes | None], observations: Iterable[Observation], *, members: int | None = None
) -> list[str]:
    """Check that a majority of a chain's guards cover the highest issued signature, and return any problems.

    A guard covers a signature if its watermark is higher, or is at the same HRS and either holds the same sign-bytes or
    is blocked. Each guard file ID counts once, so a copied file is a single guard.

    Args:
        files: The contents of each replica's guard file, or None if it is missing.
        observations: The sign requests and replies of the run.
        members: The number of guards in the roster. Defaults to the number of files.
    """
    found = {name: None if data is None else read_watermark(data) for name, data in files.items()}
    chains = {mark.chain_id for mark in found.values() if mark is not None}
    highest = _highest_released(observations, chains)
    if highest is None:
        return []
    standing = {mark.nonce for mark in found.values() if mark is not None and _stands(mark, highest)}
    of = len(files) if members is None else members
    if len(standing) > of // 2:
        return []
    where = ", ".join(f"{name} {_describe(mark, highest)}" for name, mark in sorted(found.items()))
    count = f"{len(standing)} of {of} guards stand there or above, by their nonces"
    return [f"a signature was released at {highest.hrs}, and {count}: {where}"]


def _highest_released(observations: Iterable[Observation], chains: set[str]) -> IssuedSignature | None:
    """Return the highest validly signed message on `chains`, or on any chain if `chains` is empty."""
    highest: IssuedSignature | None = None
    for seen in observations:
        answer = read_answer(seen)
        if answer is not None and (not chains or answer.chain_id in chains) and answer.highest > _place(highest):
            highest = max([highest, *answer.released()], key=_place)
    return highest


def _place(message: IssuedSignature | None) -> HRS:
    return HRS(0, 0, 0) if message is None else message.hrs


def _stands(mark: Watermark, highest: IssuedSignature) -> bool:
    return mark.hrs > highest.hrs or (mark.hrs == highest.hrs and mark.sign_bytes in {None, highest.sign_bytes})


def _describe(mark: Watermark | None, highest: IssuedSignature) -> str:
    if mark is None:
        return "cannot be read"
    other = " over other bytes" if mark.hrs == highest.hrs and not _stands(mark, highest) else ""
    return f"at {mark.hrs}{other} (generation {mark.generation}, nonce {mark.nonce.hex()[:8]})"
