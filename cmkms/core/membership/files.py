"""Durable storage for membership changes: proven rosters, and the promises and votes of a closed guard.

These files live in `priv/` next to the activation marker, so if `data/` is lost they still show that other members may
have taken over signing. A closed guard writes a new file at each step and stores its digest in the guard's record, so a
stale or incomplete file is never used.
"""

import hashlib
import os
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import msgspec

from cmkms.core.errors import OperatorError
from cmkms.core.files import read_bounded
from cmkms.core.guard.activation_marker import ExpectedGuard, GuardLocation, parse_members, parse_name
from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.roster import Roster
from cmkms.core.guard.roster_id import majority
from cmkms.core.json_text import read_json, read_json_as, unpack
from cmkms.core.membership.legacy_change import LegacyChange
from cmkms.core.membership.signed_statements import MembershipProof, PromiseRecord
from cmkms.core.votes.hrs import HRS, Step
from cmkms.core.votes.names import KeyId

_MAX_STORED_ROSTERS: Final = 256
"""The number of rosters to retain. A replica that misses more changes than this needs a new guard."""
_MAX_ROSTERS_BYTES: Final = 16 * 1024 * 1024
"""Enough for rosters of up to 16 members, each with a vote and an approval from every member."""
_MAX_PROMISE_BYTES: Final = 1024 * 1024
_CHANGE_BYTES: Final = 64 * 1024
"""The additional disk space that a membership change needs: the new roster and two promise records."""
_FORMAT: Final = 1
_PROMISE_INFIX: Final = ".closed-"
_PROMISE: Final = msgspec.msgpack.Decoder(PromiseRecord)


class _Rosters(msgspec.Struct, frozen=True):
    format: int
    rosters: tuple[MembershipProof, ...]


def read_rosters(files: GuardLocation) -> tuple[MembershipProof, ...]:
    """Return the stored rosters, oldest first. Raises `OperatorError` if the file exists but is unreadable."""
    path = files.rosters_file
    try:
        contents = read_json_as(read_bounded(path, _MAX_ROSTERS_BYTES), _Rosters)
    except FileNotFoundError:
        return ()
    except ValueError as error:
        raise OperatorError(
            f"cannot read {path} ({error}); restore it from this home's backup, or remove it"
        ) from error
    if contents.format != _FORMAT:
        raise OperatorError(
            f"{path} has format {contents.format}, but this release reads format {_FORMAT}; upgrade cmkms"
        )
    return contents.rosters


def store_rosters(files: GuardLocation, disk: Disk, new: tuple[MembershipProof, ...]) -> None:
    """Durably add rosters to the file, setting it aside first if it is unreadable. Raises `DiskError` on failure.

    A proof replaces any earlier one with the same roster number, and only the newest `_MAX_STORED_ROSTERS` are kept.
    """
    path = files.rosters_file
    try:
        stored = read_rosters(files)
    except OperatorError:
        stored = ()
        disk.rename(path, path.with_name(f"{path.name}.damaged"))
    by_number = {proof.roster.number: proof for proof in (*stored, *new)}
    newest_numbers = sorted(by_number)[-_MAX_STORED_ROSTERS:]
    retained = tuple(by_number[number] for number in newest_numbers)
    if retained == stored:
        return
    disk.make_dir(path.parent)
    encoded = msgspec.json.encode(_Rosters(_FORMAT, retained))
    disk.create(path, msgspec.json.format(encoded, indent=1))


def read_promise_record(files: GuardLocation, record: GuardRecord) -> PromiseRecord | None:
    """Return the promises and votes that the guard has made since it closed, or None if it is not closed.

    If an older release closed the guard, they are derived from the change that it stored.
    """
    if record.armed:
        return None
    digest = record.roster_id.hash  # A closed guard stores the promise record's digest in place of a roster hash.
    with suppress(OperatorError, FileNotFoundError, ValueError):
        data = read_bounded(_promise_path(files, digest), _MAX_PROMISE_BYTES)
        if hashlib.sha256(data).digest() == digest:
            return unpack(_PROMISE, data)
    # There is no usable promise record, which is normal if an older release closed the guard.
    change = read_legacy_change(files)
    if change is None or change.after != record.roster_id:
        return None
    return change.closed


def roster_of(files: GuardLocation, marker: ExpectedGuard, proven: tuple[MembershipProof, ...]) -> Roster:
    """Return the roster that a marker names. If the roster has no proof, `needed` defaults to a majority."""
    for proof in proven:
        if proof.roster.id == marker.roster_id:
            return proof.roster
    return Roster(
        key_id=files.key_id,
        key_hash=files.key_hash,
        number=marker.roster_id.number,
        previous=marker.link,  # Without `begins`, a roster uses `previous` as its link, so its ID matches the marker.
        members=marker.members,
        needed=majority(len(marker.members)),
    )


def read_legacy_change(files: GuardLocation) -> LegacyChange | None:
    """Return the membership change that an older release stored for this key, or None if there is none."""
    try:
        change = parse_legacy_change(read_bounded(files.change_file, _MAX_PROMISE_BYTES))
    except FileNotFoundError, OperatorError:
        return None
    if change is None:
        return None
    is_for_this_key = (change.key_id, change.key_hash) == (files.key_id, files.key_hash)
    return change if is_for_this_key else None


def parse_legacy_change(data: bytes) -> LegacyChange | None:
    """Parse an older release's stored membership change, or return None if it is invalid."""
    try:
        fields: dict[str, Any] = read_json(data)
        if fields["format"] != _FORMAT:
            return None
        return LegacyChange(
            key_id=KeyId(parse_name(fields["chain_id"])),
            key_hash=bytes.fromhex(fields["key_hash"]),
            number=int(fields["number"]),
            previous=bytes.fromhex(fields["previous_hash"]),
            leaving=parse_members(fields["leaving"]),
            members=parse_members(fields["members"]),
            lowers_to=_parse_lowers_to(fields.get("lowers_to")),
        )
    except ValueError, KeyError, TypeError, OverflowError:
        return None


def _parse_lowers_to(value: list[int] | None) -> HRS | None:
    if value is None:
        return None
    height, round_, step = value
    return HRS(int(height), int(round_), Step(step))


def check_room(files: GuardLocation, disk: Disk) -> None:
    """Raise `DiskError` if there is not enough disk space for a membership change, by writing a file of that size."""
    rosters_file = files.rosters_file
    probe = rosters_file.with_suffix(".room")
    disk.make_dir(probe.parent)
    # Replacing the rosters file atomically takes room for a second copy of it.
    copy_bytes = rosters_file.stat().st_size if rosters_file.exists() else 0
    zeros = bytes(copy_bytes + _CHANGE_BYTES)
    disk.create(probe, zeros)
    with suppress(OSError):
        probe.unlink()


def store_promise_record(files: GuardLocation, disk: Disk, closed: PromiseRecord) -> bytes:
    """Durably store a promise record and return its digest for the guard's record. Raises `DiskError` on failure."""
    data = msgspec.msgpack.encode(closed)
    digest = hashlib.sha256(data).digest()
    disk.make_dir(files.marker_file.parent)
    disk.create(_promise_path(files, digest), data)
    return digest


def remove_promise_records(files: GuardLocation, keep: bytes = b"") -> None:
    """Remove every promise record except the one with the digest `keep`. A leftover file is harmless."""
    with suppress(OSError):
        for path in _promise_paths(files):
            if path != _promise_path(files, keep):
                path.unlink()


def voted_for(files: GuardLocation) -> list[Roster]:
    """Return the rosters that a guard in this home has voted for, according to the remaining promise records."""
    rosters: list[Roster] = []
    for path in _promise_paths(files):
        with suppress(OperatorError, FileNotFoundError, ValueError):
            closed = unpack(_PROMISE, read_bounded(path, _MAX_PROMISE_BYTES))
            if closed.voted is not None:
                rosters.append(closed.voted.choice.roster)
    return rosters


def _promise_paths(files: GuardLocation) -> list[Path]:
    """Return the paths of all promise records that exist for this key."""
    directory = files.marker_file.parent
    if not directory.is_dir():
        return []
    prefix = files.marker_file.stem + _PROMISE_INFIX
    names = os.listdir(directory)  # noqa: PTH208 - a `Path` for every key's files is slow
    return [directory / name for name in names if name.startswith(prefix)]


def _promise_path(files: GuardLocation, digest: bytes) -> Path:
    return files.marker_file.with_name(files.marker_file.stem + _PROMISE_INFIX + digest.hex()[:32])
