"""Roster hashes and activation digests: every input affects them, and the roster hash is stable."""

import pytest
from msgspec.structs import replace

from cmkms.core.guard.roster_id import (
    Member,
    RosterId,
    activation_digest,
    key_hash,
    roster_hash,
)
from tests.support.guard_records import hrs

KEY = key_hash("ed25519", bytes(32))
ONE = Member("node-0", b"i" * 32, b"n" * 16)
TWO = Member("node-1", b"j" * 32, b"m" * 16)
PLAIN = roster_hash("chain-1", KEY, bytes(32), (ONE, TWO))


@pytest.mark.parametrize(
    "other",
    [
        roster_hash("chain-2", KEY, bytes(32), (ONE, TWO)),
        roster_hash("chain-1", key_hash("ed25519", b"\x01" + bytes(31)), bytes(32), (ONE, TWO)),
        roster_hash("chain-1", KEY, b"\x01" + bytes(31), (ONE, TWO)),
        roster_hash("chain-1", KEY, bytes(32), (ONE,)),
        roster_hash("chain-1", KEY, bytes(32), (replace(ONE, id="node-2"), TWO)),
        roster_hash("chain-1", KEY, bytes(32), (replace(ONE, identity=b"x" * 32), TWO)),
        roster_hash("chain-1", KEY, bytes(32), (replace(ONE, file_id=b"x" * 16), TWO)),
    ],
    ids=["chain", "key", "previous", "members", "id", "identity", "file_id"],
)
def test_every_input_changes_the_hash(other):
    assert other != PLAIN


def test_hash_is_stable():
    """Guard files store this hash, so changing how it is computed would invalidate all of them."""
    assert PLAIN.hex() == "aa00699e1e9252ef98a235aef08d7cd1c4fd609f9c409872e9c321862b739b8b"
    assert KEY.hex() == "927a0cbbf0845931879c7728f9d4f3dc7b1a9219422479629715ff4f1a07f080"


ACTIVATION = activation_digest(RosterId(1, b"g" * 32), hrs(5, 0, 3), b"bytes", 7)


@pytest.mark.parametrize(
    "other",
    [
        activation_digest(RosterId(2, b"g" * 32), hrs(5, 0, 3), b"bytes", 7),
        activation_digest(RosterId(1, b"h" * 32), hrs(5, 0, 3), b"bytes", 7),
        activation_digest(RosterId(1, b"g" * 32), hrs(5, 0, 2), b"bytes", 7),
        activation_digest(RosterId(1, b"g" * 32), hrs(5, 1, 3), b"bytes", 7),
        activation_digest(RosterId(1, b"g" * 32), hrs(6, 0, 3), b"bytes", 7),
        activation_digest(RosterId(1, b"g" * 32), hrs(5, 0, 3), b"others", 7),
        activation_digest(RosterId(1, b"g" * 32), hrs(5, 0, 3), sign_bytes=b"", accepted_at=7),
        activation_digest(RosterId(1, b"g" * 32), hrs(5, 0, 3), sign_bytes=None, accepted_at=7),
        activation_digest(RosterId(1, b"g" * 32), hrs(5, 0, 3), b"bytes", 8),
    ],
)
def test_every_input_changes_the_activation_digest(other):
    assert other != ACTIVATION
    assert len(other) == 32
