"""The on-disk format of a guard's record, which fits its watermark and roster ID into one 512-byte sector.

A sector is written atomically, so a record is never torn. A record is valid only if re-encoding it reproduces exactly
the same bytes.

Layout (big-endian, sizes in bytes): magic 8, version 2, flags 2, chain ID 1+50, member ID 1+32, key hash 32,
file ID 16, roster 8+32, sequence 8, height 8, round 4, step 1, custody 8, allowed height 8, accepted at 8
(Unix time), sign-bytes 2+232, zero padding, CRC-32 4.

The custody field is twice the custody counter, plus one if another signer has taken the key. A record has version 1 as
long as that field is zero, and version 2 otherwise.
"""

import struct
import zlib
from typing import Final

from msgspec import Struct, field
from msgspec.structs import replace

from cmkms.core.errors import OperatorError
from cmkms.core.guard.custody import NEVER_TRANSFERRED, Custody, Holder
from cmkms.core.guard.roster_id import FILE_ID_BYTES, RosterId
from cmkms.core.votes.hrs import HRS, Step
from cmkms.core.votes.names import KeyId

RECORD_BYTES: Final = 512
"""The smallest logical sector size of any disk in use."""
MAX_CHAIN_ID_BYTES: Final = 50
"""`MaxChainIDLen` in CometBFT's `types/genesis.go`."""
MAX_MEMBER_ID_BYTES: Final = 32
MAX_SIGN_BYTES: Final = 232
"""Room for the longest possible sign-bytes: 199 bytes, for a proposal with a 50-byte chain ID."""

_MAGIC: Final = b"CMKMSGRD"
_VERSIONS: Final = (1, 2)
_LAYOUT: Final = struct.Struct(f">8sHHB50sB32s32s{FILE_ID_BYTES}sQ32sQQIBQQQH{MAX_SIGN_BYTES}s")
_CRC: Final = struct.Struct(">I")
_BODY_BYTES: Final = RECORD_BYTES - _CRC.size
_ZEROS: Final = bytes(_BODY_BYTES - _LAYOUT.size)


class RecordDamagedError(Exception):
    """The bytes are not a valid record. The message names the check that failed."""


class RecordTooLargeError(OperatorError):
    """A chain ID, member ID or sign-bytes value is too long for the record."""


MAX_ALLOWED_HEIGHT: Final = (1 << 62) - 1
"""Maximum actual allowed height. Larger values mark a record that is unproven or whose key is not ours."""
_STORED_UNPROVEN: Final = 1 << 62
"""Any larger value except `_STORED_NOT_OURS` also means unproven, because some releases added a height to this value.

This exact value marks an imported watermark. Earlier releases wrote it for every unproven record, so theirs count as
imported, which is the safe reading.
"""
_STORED_NOT_OURS: Final = (1 << 62) + (1 << 61)

# Plain integers, because `IntFlag` would add 10 us to the hot path.
_ARMED: Final = 1
_BLOCKED: Final = 2


class GuardRecord(Struct, frozen=True):
    """The durable state of one guard.

    At most one of `allowed_height` and `is_unproven` is set, and neither unless the key is ours, because all three
    facts share one field on disk.
    """

    key_id: KeyId = field(name="chain_id")
    """The liveness marker stores a hash that covers the encoded names of these fields."""
    member_id: str
    key_hash: bytes
    file_id: bytes
    roster_id: RosterId
    sequence: int
    """The number of writes to this file."""
    armed: bool
    """Whether the guard is active, meaning that it accepts votes under `roster_id`."""
    hrs: HRS
    """The watermark."""
    sign_bytes: bytes | None
    """The vote that was accepted at `hrs`, or None if `hrs` is blocked."""
    accepted_at: int
    allowed_height: int | None = None
    """A height that the operator has permitted even if it is far ahead of the watermark."""
    custody: Custody = NEVER_TRANSFERRED
    is_unproven: bool = False
    """Whether another signer may have signed past the watermark, so that the next vote needs proof."""
    is_imported: bool = False
    """Whether an unproven watermark came from a state file, of which the peers may know nothing."""

    @property
    def is_exported(self) -> bool:
        """Whether an operator exported the key. `custody.is_ours` also covers a key that another signer has taken."""
        return self.custody.holder is Holder.EXPORTED

    def unproven_if_ours(self) -> GuardRecord:
        """Return a copy that is unproven. If the key is not ours, the flag stays clear until the key is reclaimed."""
        is_ours = self.custody.is_ours
        return replace(self, is_unproven=is_ours, is_imported=is_ours and self.is_imported, allowed_height=None)

    def advanced(self, hrs: HRS, sign_bytes: bytes | None, accepted_at: int) -> GuardRecord:
        """Return the next record, with the watermark advanced to `hrs`."""
        # This is on the hot path of every vote, and `replace` is five times slower.
        return GuardRecord(
            self.key_id,
            self.member_id,
            self.key_hash,
            self.file_id,
            self.roster_id,
            self.sequence + 1,
            self.armed,
            hrs,
            sign_bytes,
            accepted_at,
            self.allowed_height,
            self.custody,
            self.is_unproven,
        )

    def raised(self, hrs: HRS, sign_bytes: bytes | None, accepted_at: int) -> GuardRecord:
        """Return a record whose watermark covers another signer's signature, or `self` if it is already covered.

        Unlike `advanced`, this leaves it to the caller to increment the sequence number.
        """
        if hrs < self.hrs:
            return self
        if hrs > self.hrs:
            return replace(self, hrs=hrs, sign_bytes=sign_bytes, accepted_at=accepted_at, is_imported=False)
        if self.sign_bytes is None or self.sign_bytes == sign_bytes:
            return self
        # The stored vote may conflict with the one that was signed, so block the HRS.
        return replace(self, sign_bytes=None, accepted_at=accepted_at)


def stored_allowed_height(record: GuardRecord) -> int:
    """Return the value of the allowed height field (see `MAX_ALLOWED_HEIGHT`), apart from the mark of an import."""
    if record.custody.holder is not Holder.OURS:
        return _STORED_NOT_OURS
    if record.is_unproven:
        return _STORED_UNPROVEN
    return record.allowed_height or 0


def encode_record(record: GuardRecord) -> bytes:
    """Encode a record as 512 bytes. Raises `RecordTooLargeError` if a field is too long."""
    raw_allowed_height = stored_allowed_height(record)
    if record.is_unproven and not record.is_imported:
        raw_allowed_height += 1  # See `_STORED_UNPROVEN`.
    return _pack(record, raw_allowed_height)


def _pack(record: GuardRecord, raw_allowed_height: int) -> bytes:
    """Encode a record with the given raw value in its allowed height field."""
    key_id = record.key_id.encode()
    member_id = record.member_id.encode()
    sign_bytes = record.sign_bytes or b""
    # `struct` would silently truncate a value that is too long.
    if (key_id_size := len(key_id)) > MAX_CHAIN_ID_BYTES:
        raise _too_large("chain ID", key_id_size, MAX_CHAIN_ID_BYTES)
    if (member_id_size := len(member_id)) > MAX_MEMBER_ID_BYTES:
        raise _too_large("replica ID", member_id_size, MAX_MEMBER_ID_BYTES)
    if (sign_bytes_size := len(sign_bytes)) > MAX_SIGN_BYTES:
        raise _too_large("sign-bytes", sign_bytes_size, MAX_SIGN_BYTES)
    raw_custody = 2 * record.custody.counter
    if record.custody.holder is Holder.TAKEN:
        raw_custody += 1
    version = 2 if raw_custody else 1  # Version 1 has no custody field.
    flags = _ARMED if record.armed else 0
    if record.sign_bytes is None:
        flags |= _BLOCKED
    body = _LAYOUT.pack(
        _MAGIC,
        version,
        flags,
        key_id_size,
        key_id,
        member_id_size,
        member_id,
        record.key_hash,
        record.file_id,
        record.roster_id.number,
        record.roster_id.hash,
        record.sequence,
        record.hrs.height,
        record.hrs.round,
        record.hrs.step,
        raw_custody,
        raw_allowed_height,
        record.accepted_at,
        sign_bytes_size,
        sign_bytes,
    )
    body += _ZEROS
    return body + _CRC.pack(zlib.crc32(body))


def decode_record(data: bytes) -> GuardRecord:
    """Decode a record. Raises `RecordDamagedError` for any bytes that no release could have written."""
    if len(data) != RECORD_BYTES:
        raise RecordDamagedError(f"{len(data)} bytes instead of {RECORD_BYTES}")
    (stored_checksum,) = _CRC.unpack_from(data, offset=_BODY_BYTES)
    if zlib.crc32(data[:_BODY_BYTES]) != stored_checksum:
        raise RecordDamagedError("checksum mismatch")
    record, raw_allowed_height = _unpack(data)
    # Re-encode with the raw allowed height, because several raw values mean "unproven" (see `_STORED_UNPROVEN`).
    if _pack(record, raw_allowed_height) != data:
        raise RecordDamagedError("not in canonical form")
    return record


def _unpack(data: bytes) -> tuple[GuardRecord, int]:
    """Return the record and the raw value of its allowed height field."""
    (
        magic,
        version,
        flags,
        key_id_size,
        padded_key_id,
        member_id_size,
        padded_member_id,
        key_hash,
        file_id,
        roster_number,
        roster_hash,
        sequence,
        height,
        round_,
        step,
        raw_custody,
        raw_allowed_height,
        accepted_at,
        sign_bytes_size,
        padded_sign_bytes,
    ) = _LAYOUT.unpack_from(data)
    if magic != _MAGIC:
        raise RecordDamagedError("not a guard record (wrong magic)")
    if version not in _VERSIONS:
        raise RecordDamagedError(f"record version {version}; this release reads up to version {_VERSIONS[-1]}")
    # The custody field is twice the counter, plus one if another signer has taken the key.
    custody_counter, taken_bit = divmod(raw_custody, 2)
    # The allowed height field is 0 for none, an actual height, or a larger value for "not ours" or "unproven".
    is_actual_height = 0 < raw_allowed_height <= MAX_ALLOWED_HEIGHT
    is_special_value = raw_allowed_height > MAX_ALLOWED_HEIGHT
    is_ours = raw_allowed_height != _STORED_NOT_OURS
    holder = Holder.from_flags(is_ours=is_ours, is_taken=bool(taken_bit))
    is_unproven = is_special_value and holder is Holder.OURS
    is_blocked = bool(flags & _BLOCKED)
    try:
        record = GuardRecord(
            key_id=KeyId(padded_key_id[:key_id_size].decode()),
            member_id=padded_member_id[:member_id_size].decode(),
            key_hash=key_hash,
            file_id=file_id,
            roster_id=RosterId(roster_number, roster_hash),
            sequence=sequence,
            armed=bool(flags & _ARMED),
            hrs=HRS(height, round_, Step(step)),
            sign_bytes=None if is_blocked else padded_sign_bytes[:sign_bytes_size],
            accepted_at=accepted_at,
            allowed_height=raw_allowed_height if is_actual_height else None,
            custody=Custody(custody_counter, holder),
            is_unproven=is_unproven,
            is_imported=raw_allowed_height == _STORED_UNPROVEN,
        )
    except ValueError as error:
        raise RecordDamagedError(f"a field is out of range ({error})") from error
    return record, raw_allowed_height


def _too_large(field_name: str, size: int, limit: int) -> RecordTooLargeError:
    return RecordTooLargeError(
        f"the {field_name} field is {size} bytes long, but the guard's record allows at most {limit}"
    )
