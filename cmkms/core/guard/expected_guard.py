"""The marker: which guard a home must have, and the members at its start.

The marker is in `priv/`, and the guard in `data/`. If the named guard is missing, the home has lost it, and must never
start with a new one. The founders file has the same form. It is needed after a restart between binding and arming.
"""

from __future__ import annotations

import json
from enum import Enum
from pathlib import Path
from typing import Any, Final, Protocol

from msgspec import Struct

from cmkms.core.errors import BrokenInvariantError, Defect, OperatorError
from cmkms.core.files import read_bounded
from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.roster_id import NO_ROSTER, Member, RosterId, roster_hash
from cmkms.core.json_text import read_json
from cmkms.core.votes.names import KeyId

_MAX_MARKER_BYTES: Final = 16 * 1024
_FORMAT: Final = 1


class GuardRefusedError(OperatorError):
    """The guard of this home must not be used. The message has the problem and the remedy."""


class ExpectedGuardError(GuardRefusedError):
    """An unreadable marker."""


class GuardLocation(Protocol):
    """The paths and identities of one guard: one chain and key at one replica."""

    @property
    def key_id(self) -> KeyId: ...
    @property
    def member_id(self) -> str: ...  # of this replica
    @property
    def identity(self) -> bytes: ...  # the hash of its identity key
    @property
    def key_hash(self) -> bytes: ...
    @property
    def members(self) -> tuple[str, ...]: ...  # the ids of all configured replicas
    @property
    def typed(self) -> frozenset[bytes]: ...  # the hashes of the identity keys that the operator typed for the others
    @property
    def path(self) -> Path: ...  # the guard's file
    @property
    def marker_file(self) -> Path: ...  # names the activated guard
    @property
    def joins_file(self) -> Path: ...  # exists after a guard of this home was replaced: a new one can only join
    @property
    def founders_file(self) -> Path: ...  # the members with which the guard is bound, until there is a marker
    @property
    def rosters_file(self) -> Path: ...  # the rosters in force since the activation, each with its proof
    @property
    def change_file(self) -> Path: ...  # an unfinished change of an older release


class Mismatch(Enum):
    """How a marker can differ from a guard."""

    HASH = "its hash does not match its content"
    ROSTER = "the guard is of member list {}, the file of {}"
    GUARD_FILE = "the guard's file is not the one that was activated"


class ExpectedGuard(Struct, frozen=True):
    """The activated guard: its roster, the link in the hash of that (`Roster.link`), and its members."""

    roster_id: RosterId
    link: bytes
    members: tuple[Member, ...]

    def mismatch(self, record: GuardRecord) -> Defect | None:
        """Return why this is not the marker of that guard, or None if it is."""
        if self.roster_id.hash != roster_hash(record.chain_id, record.key_hash, self.link, self.members):
            return Defect(Mismatch.HASH)
        if record.roster_id != self.roster_id:
            return Defect(Mismatch.ROSTER, (record.roster_id, self.roster_id))
        member = self.member(record.member_id)
        if member is None or member.nonce != record.nonce:
            return Defect(Mismatch.GUARD_FILE)
        return None

    def is_of(self, files: GuardLocation) -> bool:
        """Return whether it is of this chain, key and replica. Only then the other members may be asked."""
        own = self.member(files.member_id)
        expected = roster_hash(files.key_id, files.key_hash, self.link, self.members)
        return own is not None and own.identity == files.identity and expected == self.roster_id.hash

    def member(self, member_id: str) -> Member | None:
        return next((member for member in self.members if member.id == member_id), None)


def read_expected_guard(path: Path) -> ExpectedGuard | None:
    """Read a marker; None if there is none. Raises ExpectedGuardError for an unreadable one."""
    try:
        return _parse(read_json(read_bounded(path, _MAX_MARKER_BYTES)))
    except FileNotFoundError:
        return None
    except OperatorError as error:
        raise ExpectedGuardError(str(error)) from error
    except (ValueError, KeyError, TypeError, OverflowError) as error:
        why = f"{error} is missing" if isinstance(error, KeyError) else error
        raise ExpectedGuardError(
            f"{path} cannot be read ({why}): put back the one of this home's backup. If this replica always signed "
            f"alone, you can remove the file instead, and it is written again"
        ) from error


def _parse(fields: dict[str, Any]) -> ExpectedGuard:
    if fields["format"] != _FORMAT:
        raise ValueError(f"format {fields['format']!r}, this release reads {_FORMAT}")
    roster_id = RosterId(int(fields["generation"]), bytes.fromhex(fields["generation_hash"]))
    return ExpectedGuard(roster_id, bytes.fromhex(fields["previous_hash"]), parse_members(fields["members"]))


def readable_expected_guard(path: Path) -> ExpectedGuard | None:
    try:
        return read_expected_guard(path)
    except ExpectedGuardError:
        return None


def render_expected_guard(marker: ExpectedGuard, chain_id: KeyId) -> bytes:
    fields: dict[str, Any] = {
        "format": _FORMAT,
        "chain_id": chain_id,
        "generation": marker.roster_id.number,
        "generation_hash": marker.roster_id.hash.hex(),
        "previous_hash": marker.link.hex(),
        "members": [{"id": m.id, "identity": m.identity.hex(), "nonce": m.nonce.hex()} for m in marker.members],
    }
    return (json.dumps(fields, indent=2) + "\n").encode()


def write_expected_guard(
    files: GuardLocation, disk: Disk, record: GuardRecord, link: bytes, members: tuple[Member, ...]
) -> None:
    """Write the marker of the guard in `record`. `link` is that of its roster. Durable.

    It means that this guard signs, or was about to. So `record` must be that of a guard that signs. Raises DiskError.
    """
    if not record.armed:
        raise BrokenInvariantError(f"guard {files.path} has not begun, and gets no marker")
    disk.make_dir(files.marker_file.parent)
    _write(files.marker_file, files, disk, record, ExpectedGuard(record.roster_id, link, members))


def write_founders(files: GuardLocation, disk: Disk, record: GuardRecord, members: tuple[Member, ...]) -> None:
    """Write the members with which this guard will be bound, in the form of a marker. Durable. Raises DiskError."""
    _write(files.founders_file, files, disk, record, ExpectedGuard(record.roster_id, NO_ROSTER.hash, members))


def members_in(path: Path, record: GuardRecord | None) -> tuple[Member, ...]:
    """Return the members in a marker; none if it belongs to another guard than `record`."""
    found = readable_expected_guard(path)
    return () if found is None or (record is not None and found.mismatch(record)) else found.members


def _write(path: Path, files: GuardLocation, disk: Disk, record: GuardRecord, marker: ExpectedGuard) -> None:
    if why := marker.mismatch(record):
        raise BrokenInvariantError(f"{path} would not fit its guard: {why}")
    disk.create(path, render_expected_guard(marker, files.key_id))


def parse_members(fields: list[dict[str, Any]]) -> tuple[Member, ...]:
    """Read members from JSON. Raises ValueError, KeyError or TypeError for invalid ones."""
    return tuple(
        Member(name_of(item["id"]), bytes.fromhex(item["identity"]), bytes.fromhex(item["nonce"])) for item in fields
    )


def name_of(value: object) -> str:
    """Return a name. Raises UnicodeEncodeError, a ValueError, if it cannot be hashed."""
    name = str(value)
    name.encode()
    return name
