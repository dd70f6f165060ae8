"""Encode the membership numbers that a relay and its replicas exchange in pings. No node sends or receives them."""

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from msgspec import Struct

from cmkms.core.votes.errors import WireFormatError
from cmkms.core.votes.wire import chunk_field, read_chunk, read_fields, varint_field
from cmkms.privval.message_reader import delimit

MAX_MEMBERSHIPS: Final = 16
"""Upper bound on the entries in one message. A connection serves two chains at a hard fork, each with a few keys."""
_MAX_ENTRY_BYTES: Final = 128
"""Upper bound on one entry, whose chain ID has at most 50 bytes."""


class KeyMembership(Struct, frozen=True):
    """The membership under which a key signs for a chain."""

    chain_id: str
    address: bytes
    """The key's address."""
    number: int
    """The membership's number. It starts at 1 for each key, and every change increments it."""
    needed: int = 0
    """How many members must accept a vote, or 0 if that is not stated."""


def encode_memberships(memberships: Sequence[KeyMembership]) -> bytes:
    """Encode the first `MAX_MEMBERSHIPS` entries, each as a protobuf message with a length prefix."""
    encoded = b""
    for membership in memberships[:MAX_MEMBERSHIPS]:
        key = chunk_field(1, membership.chain_id.encode()) + chunk_field(2, membership.address)
        encoded += delimit(key + varint_field(3, membership.number) + varint_field(4, membership.needed))
    return encoded


def decode_memberships(encoded: bytes) -> tuple[KeyMembership, ...]:
    """Decode the entries up to the first malformed one. A missing entry only means that its number is unknown."""
    offset = 0
    memberships: list[KeyMembership] = []
    with suppress(WireFormatError, UnicodeDecodeError):
        while offset < len(encoded) and len(memberships) < MAX_MEMBERSHIPS:
            entry, offset = read_chunk(encoded, offset)
            memberships.append(_decode_entry(entry))
    return tuple(memberships)


def _decode_entry(entry: bytes) -> KeyMembership:
    if len(entry) > _MAX_ENTRY_BYTES:
        raise WireFormatError("a membership entry is too long")
    fields = read_fields(entry)
    match fields.get(1), fields.get(2), fields.get(3), fields.get(4, 0):
        case bytes(chain_id), bytes(address), int(number), int(needed):
            return KeyMembership(chain_id.decode(), address, number, needed)
    raise WireFormatError("a membership entry is incomplete")
