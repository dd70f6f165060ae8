"""Encode the message in which a replica tells a relay who the members are. No node sends or receives it.

It is the only message that a replica sends without a request. A response would not do, because it has to wait for any
vote that the guards are holding, and they may be holding it until the relay admits the new members. A replica sends
the report only to a relay whose pings have a `list_digest`, since an older relay would disconnect it.
"""

import hashlib
import re
from collections.abc import Iterable
from typing import Final, NamedTuple

from msgspec import Struct

from cmkms.core.guard.roster import MAX_ROSTER_MEMBERS
from cmkms.core.votes.errors import WireFormatError
from cmkms.core.votes.wire import chunk_field, message_field, read_chunk, read_fields
from cmkms.privval.memberships import KeyMembership, decode_memberships, encode_memberships
from cmkms.privval.message_reader import delimit

REPLICA_ID: Final = re.compile(rb"[A-Za-z0-9._-]{1,32}")
DIGEST_BYTES: Final = 32
_MEMBER_REPORT: Final = 1010
"""The field of a `Message` that carries the report."""
MEMBER_REPORT_TAG: Final = message_field(_MEMBER_REPORT, b"")[:2]
"""The two bytes with which a report starts, and no response does."""


class NamedIdentity(NamedTuple):
    """A replica's name, and its identity as a roster has it."""

    name: str
    identity: bytes


class MemberReport(Struct, frozen=True):
    """The members of the current keys that a replica serves on a connection, and the keys' membership numbers."""

    members: frozenset[NamedIdentity]
    keys: tuple[KeyMembership, ...]


def identity_of(public_key: bytes) -> bytes:
    """Return the identity under which a roster lists the replica with this public identity key."""
    return hashlib.sha256(public_key).digest()


def list_digest(identities: Iterable[bytes]) -> bytes:
    """Return a hash that shows whether a relay lists exactly these identities."""
    return hashlib.sha256(b"".join(sorted(identities))).digest()


def encode_member_report(report: MemberReport) -> bytes:
    members = b"".join(delimit(member.identity + member.name.encode()) for member in sorted(report.members))
    return message_field(_MEMBER_REPORT, chunk_field(1, members) + chunk_field(2, encode_memberships(report.keys)))


def decode_member_report(message: bytes) -> MemberReport:
    """Decode a report, or raise `WireFormatError` unless its members would make a valid list."""
    body = read_fields(message).get(_MEMBER_REPORT)
    fields = read_fields(body) if isinstance(body, bytes) else {}
    match fields.get(1), fields.get(2):
        case bytes(members), bytes(keys) if members:
            return MemberReport(_decode_members(members), decode_memberships(keys))
    raise WireFormatError("a report of the members is incomplete")


def _decode_members(encoded: bytes) -> frozenset[NamedIdentity]:
    offset = 0
    names: dict[bytes, str] = {}
    while offset < len(encoded):
        if len(names) == MAX_ROSTER_MEMBERS:
            raise WireFormatError(f"a report has more than {MAX_ROSTER_MEMBERS} members")
        entry, offset = read_chunk(encoded, offset)
        identity = entry[:DIGEST_BYTES]
        name = entry[DIGEST_BYTES:]
        if not REPLICA_ID.fullmatch(name):
            raise WireFormatError("a report has a member with an invalid name")
        if identity in names or name.decode() in names.values():
            raise WireFormatError("a report has the same member twice")
        names[identity] = name.decode()
    return frozenset(NamedIdentity(name, identity) for identity, name in names.items())
