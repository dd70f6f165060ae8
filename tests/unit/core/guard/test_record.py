"""The on-disk format of a guard record: field limits, corruption detection and stability."""

import zlib
from hashlib import sha256

import pytest
from msgspec.structs import replace

from cmkms.core.guard.custody import MAX_COUNTER, Custody, Holder
from cmkms.core.guard.record_format import (
    MAX_ALLOWED_HEIGHT,
    MAX_CHAIN_ID_BYTES,
    MAX_MEMBER_ID_BYTES,
    MAX_SIGN_BYTES,
    RECORD_BYTES,
    RecordDamagedError,
    RecordTooLargeError,
    decode_record,
    encode_record,
    stored_allowed_height,
)
from cmkms.core.guard.roster_id import RosterId
from cmkms.core.votes.hrs import MAX_HEIGHT, MAX_ROUND, NEVER
from tests.support.guard_records import hrs, precommit, record

PLAIN = record(hrs(5, 1, 3), precommit(5, 1))
ENCODED = encode_record(PLAIN)


@pytest.mark.parametrize(
    "one",
    [
        PLAIN,
        replace(PLAIN, key_id="x" * MAX_CHAIN_ID_BYTES),
        replace(PLAIN, key_id="ü" * (MAX_CHAIN_ID_BYTES // 2)),
        replace(PLAIN, key_id=""),
        replace(PLAIN, key_id="zero\0"),
        replace(PLAIN, member_id="m" * MAX_MEMBER_ID_BYTES),
        replace(PLAIN, member_id=""),
        replace(PLAIN, key_hash=b"\xff" * 32),
        replace(PLAIN, file_id=b"\xff" * 16),
        replace(PLAIN, roster_id=RosterId(2**64 - 1, b"\xff" * 32)),
        replace(PLAIN, roster_id=RosterId(0, bytes(32))),
        replace(PLAIN, sequence=0),
        replace(PLAIN, sequence=2**64 - 1),
        replace(PLAIN, armed=False),
        replace(PLAIN, hrs=NEVER),
        replace(PLAIN, hrs=hrs(MAX_HEIGHT, MAX_ROUND, 3)),
        replace(PLAIN, sign_bytes=None),
        replace(PLAIN, sign_bytes=b""),
        replace(PLAIN, sign_bytes=b"\xff" * MAX_SIGN_BYTES),
        replace(PLAIN, accepted_at=0),
        replace(PLAIN, accepted_at=2**64 - 1),
        replace(PLAIN, allowed_height=1),
        replace(PLAIN, allowed_height=MAX_ALLOWED_HEIGHT),
        *(replace(PLAIN, custody=Custody(counter, holder)) for counter in (0, 1, MAX_COUNTER) for holder in Holder),
        PLAIN.unproven_if_ours(),
        replace(PLAIN, custody=Custody(2)).unproven_if_ours(),
        replace(PLAIN, custody=Custody(2), allowed_height=MAX_ALLOWED_HEIGHT),
    ],
)
def test_every_field_round_trips_at_its_limits(one):
    encoded = encode_record(one)
    assert len(encoded) == RECORD_BYTES
    assert decode_record(encoded) == one


@pytest.mark.parametrize(
    "one",
    [
        replace(PLAIN, key_id="x" * (MAX_CHAIN_ID_BYTES + 1)),
        replace(PLAIN, key_id="ü" * MAX_CHAIN_ID_BYTES),
        replace(PLAIN, member_id="m" * (MAX_MEMBER_ID_BYTES + 1)),
        replace(PLAIN, sign_bytes=bytes(MAX_SIGN_BYTES + 1)),
    ],
    ids=["chain id", "chain id in bytes, not letters", "member id", "sign-bytes"],
)
def test_oversized_value_is_rejected_instead_of_truncated(one):
    with pytest.raises(RecordTooLargeError, match="record allows at most"):
        encode_record(one)


def test_every_bit_flip_is_detected():
    for bit in range(8 * RECORD_BYTES):
        damaged = bytearray(ENCODED)
        damaged[bit // 8] ^= 1 << bit % 8
        with pytest.raises(RecordDamagedError):
            decode_record(bytes(damaged))


def test_on_disk_format_is_stable():
    """Existing guard files use this layout, so changing it requires a new version number."""
    assert sha256(ENCODED).hexdigest() == "8b7dd2556d74c75775d274dacc10e2b47e23aa1f2e4c5504439d27272a7a3054"


@pytest.mark.parametrize(("custody", "version"), [(Custody(0, Holder.EXPORTED), 1), (Custody(1), 2)])
def test_version_is_raised_only_when_the_custody_field_is_used(custody, version):
    assert encode_record(replace(PLAIN, custody=custody))[8:10] == version.to_bytes(2)


@pytest.mark.parametrize(
    ("stored", "expected"),
    [
        pytest.param(1 << 62, replace(PLAIN.unproven_if_ours(), is_imported=True), id="imported"),
        pytest.param((1 << 62) + 1, PLAIN.unproven_if_ours(), id="unproven"),
        pytest.param((1 << 62) + 31, PLAIN.unproven_if_ours(), id="highest low bits"),
        pytest.param((1 << 62) + (1 << 61), replace(PLAIN, custody=Custody(0, Holder.EXPORTED)), id="exported"),
    ],
)
def test_custody_is_decoded_from_the_heights_that_every_release_stores(stored, expected):
    marker = 0x0123456789ABCDEF
    body = encode_record(replace(PLAIN, allowed_height=marker))[:-4].replace(marker.to_bytes(8), stored.to_bytes(8))
    record = decode_record(body + zlib.crc32(body).to_bytes(4))
    assert record == expected
    assert stored_allowed_height(record) == stored & ~31


@pytest.mark.parametrize("is_imported", [False, True])
def test_unproven_record_keeps_whether_it_was_imported(is_imported):
    record = replace(PLAIN.unproven_if_ours(), is_imported=is_imported)
    assert decode_record(encode_record(record)) == record
