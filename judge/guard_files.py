"""An independent reader for guard files, used to check the on-disk state after all replicas have been killed.

It is written from the documented file format rather than from the signer's code, so that it does not inherit the
signer's bugs. It never writes or repairs a file, and it rejects truncated ones.
"""

import struct
import zlib
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from judge.observation import Observation
from judge.replies import IssuedSignature, decode_observation
from judge.values import HRS

__all__ = ["Watermark", "check_guards", "read_watermark"]

_BLOCK_BYTES: Final = 4096
_RECORD_BYTES: Final = 512
_FILE_BYTES: Final = 4 * _BLOCK_BYTES
"""Two slots of two blocks each. Every block starts with a copy of its slot's record."""

_MAGIC: Final = b"CMKMSGRD"
_VERSIONS: Final = (1, 2)

_HEADER: Final = struct.Struct(">8sHH51s33s32s16sQ32s")
"""Magic, version, flags, chain ID, replica ID, key hash, guard file ID, roster number and roster hash."""
_POSITION: Final = struct.Struct(">QQIBQQQ")
"""Sequence number, height, round, step, custody, operator-allowed height and acceptance time."""
_PAYLOAD: Final = struct.Struct(">H232s")
"""The length of the sign-bytes, followed by the sign-bytes."""
_CRC: Final = struct.Struct(">I")
_POSITION_OFFSET: Final = _HEADER.size
_PAYLOAD_OFFSET: Final = _POSITION_OFFSET + _POSITION.size
_PADDING_OFFSET: Final = _PAYLOAD_OFFSET + _PAYLOAD.size
_CRC_OFFSET: Final = _RECORD_BYTES - _CRC.size

_FLAG_ACTIVE: Final = 1
_FLAG_BLOCKED: Final = 2
_FLAG_PAUSED: Final = 4


@dataclass(frozen=True, slots=True)
class Watermark:
    """The contents of a guard record."""

    chain_id: str
    member: str
    """The ID of the replica that owns the file."""
    key_hash: bytes
    nonce: bytes
    """The guard file ID, which a copy of the file shares."""
    roster_number: int
    roster_hash: bytes
    sequence: int
    """The number that each write increments."""
    height: int
    round: int
    step: int
    sign_bytes: bytes | None
    """None if the guard is blocked at this HRS, in which case it accepts nothing at or below it, not even a repeat."""
    active: bool
    paused: bool

    @property
    def hrs(self) -> HRS:
        """The watermark's height, round and step."""
        return HRS(self.height, self.round, self.step)


def read_watermark(data: bytes) -> Watermark | None:
    """Return the valid record with the highest sequence number in a guard file, or None if there is none."""
    return max(_valid_records(data), key=lambda record: record.sequence, default=None)


def _valid_records(data: bytes) -> Iterator[Watermark]:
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
    (checksum,) = _CRC.unpack_from(record, _CRC_OFFSET)
    if zlib.crc32(record[:_CRC_OFFSET]) != checksum or any(record[_PADDING_OFFSET:_CRC_OFFSET]):
        return None
    magic, version, flags, chain, member, key_hash, file_id, roster_number, roster_hash = _HEADER.unpack_from(record)
    if magic != _MAGIC or version not in _VERSIONS:
        return None
    sequence, height, round_, step, *_ = _POSITION.unpack_from(record, _POSITION_OFFSET)
    length, padded_sign_bytes = _PAYLOAD.unpack_from(record, _PAYLOAD_OFFSET)
    chain_id = _decode_text(chain)
    member_id = _decode_text(member)
    sign_bytes = _unpad(padded_sign_bytes, length)
    if chain_id is None or member_id is None or sign_bytes is None:
        return None
    blocked = bool(flags & _FLAG_BLOCKED)
    if blocked and sign_bytes:
        return None
    return Watermark(
        chain_id=chain_id,
        member=member_id,
        key_hash=key_hash,
        nonce=file_id,
        roster_number=roster_number,
        roster_hash=roster_hash,
        sequence=sequence,
        height=height,
        round=round_,
        step=step,
        sign_bytes=None if blocked else sign_bytes,
        active=bool(flags & _FLAG_ACTIVE),
        paused=bool(flags & _FLAG_PAUSED),
    )


def _unpad(field: bytes, length: int) -> bytes | None:
    """Return the first `length` bytes of a zero-padded field, or None if the length or padding is invalid."""
    if length > len(field) or any(field[length:]):
        return None
    return field[:length]


def _decode_text(field: bytes) -> str | None:
    """Decode an ASCII string with a one-byte length prefix, or return None if it is invalid."""
    text = _unpad(field[1:], field[0])
    if text is None or not text.isascii():
        return None
    return text.decode("ascii")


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
    watermarks = {name: None if data is None else read_watermark(data) for name, data in files.items()}
    readable = [mark for mark in watermarks.values() if mark is not None]
    highest = _highest_issued(observations, {mark.chain_id for mark in readable})
    if highest is None:
        return []
    covering_file_ids = {mark.nonce for mark in readable if _covers(mark, highest)}
    guard_count = len(files) if members is None else members
    if len(covering_file_ids) > guard_count // 2:
        return []
    coverage = f"only {len(covering_file_ids)} of {guard_count} distinct guard files cover it"
    details = ", ".join(f"{name} {_describe(mark, highest)}" for name, mark in sorted(watermarks.items()))
    return [f"a signature was issued at {highest.hrs}, but {coverage}: {details}"]


def _highest_issued(observations: Iterable[Observation], chains: set[str]) -> IssuedSignature | None:
    """Return the highest validly signed message on `chains`, or on any chain if `chains` is empty."""
    highest: IssuedSignature | None = None
    for observation in observations:
        exchange = decode_observation(observation)
        if exchange is None or (chains and exchange.chain_id not in chains):
            continue
        # Verifying a signature is slow, so skip the exchanges that cannot raise the result.
        if exchange.highest_hrs > _hrs_or_zero(highest):
            highest = max([highest, *exchange.issued_signatures()], key=_hrs_or_zero)
    return highest


def _hrs_or_zero(message: IssuedSignature | None) -> HRS:
    return HRS(0, 0, 0) if message is None else message.hrs


def _covers(mark: Watermark, message: IssuedSignature) -> bool:
    if mark.hrs == message.hrs:
        return mark.sign_bytes in {None, message.sign_bytes}
    return mark.hrs > message.hrs


def _describe(mark: Watermark | None, highest: IssuedSignature) -> str:
    if mark is None:
        return "is unreadable"
    position = f"is at {mark.hrs}"
    if mark.hrs == highest.hrs and not _covers(mark, highest):
        position += " with different sign-bytes"
    return f"{position} (roster {mark.roster_number}, file ID {mark.nonce.hex()[:8]})"
