"""The activation marker, which records a home directory's expected guard and that guard's initial members.

The marker lives in `priv/` and the guard in `data/`. A marker without its guard means that the guard was lost, and the
replica must never start over with a new guard. The founders file uses the same format and preserves the members
across a restart between binding and activation.
"""

import json
from enum import Enum
from pathlib import Path
from typing import Any, Final, Protocol

from msgspec import Struct

from cmkms.core.errors import Defect, GuardInvariantError, OperatorError
from cmkms.core.files import read_bounded
from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.roster_id import NO_ROSTER, Member, RosterId, roster_hash
from cmkms.core.json_text import read_json
from cmkms.core.votes.names import KeyId

_MAX_MARKER_BYTES: Final = 16 * 1024
_FORMAT: Final = 1


class GuardRefusedError(OperatorError):
    """This home's guard must not be used. The message describes the problem and the fix."""


class ExpectedGuardError(GuardRefusedError):
    """The activation marker cannot be read."""


class GuardLocation(Protocol):
    """The paths and identities of the guard for one chain and key on one replica."""

    @property
    def key_id(self) -> KeyId: ...
    @property
    def member_id(self) -> str: ...  # this replica's ID
    @property
    def identity(self) -> bytes: ...  # the hash of this replica's identity key
    @property
    def key_hash(self) -> bytes: ...
    @property
    def members(self) -> tuple[str, ...]: ...  # the IDs of all configured replicas
    @property
    def typed(self) -> frozenset[bytes]: ...  # identity key hashes that the operator entered for the peers
    @property
    def path(self) -> Path: ...  # the guard file
    @property
    def marker_file(self) -> Path: ...  # identifies the activated guard
    @property
    def joins_file(self) -> Path: ...  # exists once a guard was replaced here; a new guard can then only join
    @property
    def founders_file(self) -> Path: ...  # the members that the guard is bound to, until the marker is written
    @property
    def rosters_file(self) -> Path: ...  # every roster since activation, each with its proof
    @property
    def change_file(self) -> Path: ...  # an unfinished membership change left by an older release


class Mismatch(Enum):
    """The ways in which a marker can fail to match a guard."""

    HASH = "its hash does not match its contents"
    ROSTER = "the guard belongs to membership version {}, but the file to membership version {}"
    GUARD_FILE = "the guard file is not the one that was activated"


class ExpectedGuard(Struct, frozen=True):
    """The contents of a marker: the activated guard's roster ID, that roster's `Roster.link` and its members."""

    roster_id: RosterId
    link: bytes
    members: tuple[Member, ...]

    def mismatch(self, record: GuardRecord) -> Defect | None:
        """Return the reason this marker does not match `record`, or None if it matches."""
        if self.roster_id.hash != roster_hash(record.key_id, record.key_hash, self.link, self.members):
            return Defect(Mismatch.HASH)
        if record.roster_id != self.roster_id:
            return Defect(Mismatch.ROSTER, (record.roster_id, self.roster_id))
        member = self.member(record.member_id)
        if member is None or member.file_id != record.file_id:
            return Defect(Mismatch.GUARD_FILE)
        return None

    def is_of(self, files: GuardLocation) -> bool:
        """Return True if the marker is for this chain, key and replica. Only then may its members be consulted."""
        expected_hash = roster_hash(files.key_id, files.key_hash, self.link, self.members)
        if self.roster_id.hash != expected_hash:
            return False
        local = self.member(files.member_id)
        return local is not None and local.identity == files.identity

    def member(self, member_id: str) -> Member | None:
        return next((member for member in self.members if member.id == member_id), None)


def read_expected_guard(path: Path) -> ExpectedGuard | None:
    """Read a marker, or return None if it does not exist. Raises `ExpectedGuardError` if it is unreadable."""
    try:
        return _parse(read_json(read_bounded(path, _MAX_MARKER_BYTES)))
    except FileNotFoundError:
        return None
    except OperatorError as error:
        raise ExpectedGuardError(str(error)) from error
    except (ValueError, KeyError, TypeError, OverflowError) as error:
        reason = f"{error} is missing" if isinstance(error, KeyError) else error
        raise ExpectedGuardError(
            f"cannot read {path} ({reason}); restore it from this home's backup. If this replica has always been "
            "standalone, you can remove the file instead and it will be recreated"
        ) from error


def _parse(fields: dict[str, Any]) -> ExpectedGuard:
    if fields["format"] != _FORMAT:
        raise ValueError(f"found format {fields['format']!r}, but this release reads format {_FORMAT}")
    roster_id = RosterId(int(fields["generation"]), bytes.fromhex(fields["generation_hash"]))
    link = bytes.fromhex(fields["previous_hash"])
    return ExpectedGuard(roster_id, link, parse_members(fields["members"]))


def readable_expected_guard(path: Path) -> ExpectedGuard | None:
    """Read a marker, or return None if it is missing or unreadable."""
    try:
        return read_expected_guard(path)
    except ExpectedGuardError:
        return None


def render_expected_guard(marker: ExpectedGuard, key_id: KeyId) -> bytes:
    """Encode a marker as JSON. In the file format, a roster is a "generation" and a guard file ID is a "nonce"."""
    fields: dict[str, Any] = {
        "format": _FORMAT,
        "chain_id": key_id,
        "generation": marker.roster_id.number,
        "generation_hash": marker.roster_id.hash.hex(),
        "previous_hash": marker.link.hex(),
        "members": [
            {"id": member.id, "identity": member.identity.hex(), "nonce": member.file_id.hex()}
            for member in marker.members
        ],
    }
    return (json.dumps(fields, indent=2) + "\n").encode()


def write_expected_guard(
    files: GuardLocation, disk: Disk, record: GuardRecord, link: bytes, members: tuple[Member, ...]
) -> None:
    """Durably write the marker for the guard in `record`, whose roster has the given `link`.

    A marker asserts that the guard is signing or about to, so `record` must be active. Raises `DiskError` on failure.
    """
    if not record.armed:
        raise GuardInvariantError(f"cannot write a marker for guard {files.path}, which is not active")
    disk.make_dir(files.marker_file.parent)
    marker = ExpectedGuard(record.roster_id, link, members)
    _write(files.marker_file, files, disk, record, marker)


def write_founders(files: GuardLocation, disk: Disk, record: GuardRecord, members: tuple[Member, ...]) -> None:
    """Durably write the members that this guard is about to be bound to. Raises `DiskError` on failure."""
    founders = ExpectedGuard(record.roster_id, link=NO_ROSTER.hash, members=members)
    _write(files.founders_file, files, disk, record, founders)


def members_in(path: Path, record: GuardRecord | None) -> tuple[Member, ...]:
    """Return the members listed in a marker, or an empty tuple if it is unreadable or does not match `record`.

    If `record` is None, the members are returned unchecked.
    """
    marker = readable_expected_guard(path)
    if marker is None:
        return ()
    if record is not None and marker.mismatch(record):
        return ()
    return marker.members


def _write(path: Path, files: GuardLocation, disk: Disk, record: GuardRecord, marker: ExpectedGuard) -> None:
    if mismatch := marker.mismatch(record):
        raise GuardInvariantError(f"{path} would not match its guard: {mismatch}")
    disk.create(path, render_expected_guard(marker, files.key_id))


def parse_members(fields: list[dict[str, Any]]) -> tuple[Member, ...]:
    """Parse members from JSON. Raises `ValueError`, `KeyError` or `TypeError` if they are invalid."""
    return tuple(
        Member(parse_name(item["id"]), bytes.fromhex(item["identity"]), bytes.fromhex(item["nonce"])) for item in fields
    )


def parse_name(value: object) -> str:
    """Return a JSON value as a string. Raises `UnicodeEncodeError`, a `ValueError`, if it has no UTF-8 encoding."""
    name = str(value)
    name.encode()  # JSON allows lone surrogates, which would otherwise fail later, when the roster is hashed.
    return name
