"""The files in a home directory that belong to one key's guard, including the records of the key's signatures.

The **last issued signature** is used to answer repeated requests, even if the guard is blocked at that
HRS. It may be stale or missing, but no guard for the same key and roster may be below it.
"""

from collections.abc import Callable
from enum import Enum
from pathlib import Path
from typing import Final

from msgspec import Struct, json
from msgspec.structs import replace

from cmkms.config.home import Home
from cmkms.core.errors import CmkmsError, Defect, DiskError
from cmkms.core.files import read_bounded
from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.initial_watermark import InitialWatermark, merge_watermarks
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.roster import Roster
from cmkms.core.guard.roster_id import Member, key_hash
from cmkms.core.json_text import read_json_as
from cmkms.core.votes.names import ChainId, KeyId, chain_of
from cmkms.keys.state_file import MAX_STATE_FILE_BYTES, SignState, initial_watermark, parse_state, render_state
from cmkms.keys.types import signed_by
from cmkms.problems import Problem
from cmkms.problems.configuration import StateFileMissing

_MAX_NOTE_BYTES: Final = 64 * 1024
"""Upper bound on a joins file. A roster of nine members with its starting vote takes about 3 KiB."""


class GuardFiles(Struct, frozen=True):
    """The identity and file paths of the guard for one chain and key on one replica."""

    home: Home
    key_id: KeyId
    member_id: str
    identity: bytes
    key_type: str
    pub_key: bytes
    state_file: Path
    members: tuple[str, ...]
    """The IDs in the peer list, in their configured order."""
    needs_state: bool = False
    """Whether the configuration names the previous signer's state file, which must then exist."""
    typed: frozenset[bytes] = frozenset()
    """The hashes of the identity keys in the peer list, excluding this replica's."""

    @property
    def chain_id(self) -> ChainId:
        return chain_of(self.key_id)

    @property
    def key_hash(self) -> bytes:
        return key_hash(self.key_type, self.pub_key)

    @property
    def path(self) -> Path:
        return self.home.guard_file(self.key_id)

    @property
    def marker_file(self) -> Path:
        """The activation marker, which identifies the activated guard."""
        return self.home.activation_marker(self.key_id)

    @property
    def rosters_file(self) -> Path:
        """The file with every roster since activation, each with its proof."""
        return self.marker_file.with_suffix(".rosters")

    @property
    def change_file(self) -> Path:
        """The file with an unfinished membership change left by an older release."""
        return self.marker_file.with_suffix(".change")

    @property
    def joins_file(self) -> Path:
        """The file that marks the guard as abandoned, so that it can return only through a membership change."""
        return self.marker_file.with_suffix(".joins")

    @property
    def founders_file(self) -> Path:
        """The file with the members of a pending activation, until the marker is written."""
        return self.path.with_name("founders.json")

    @property
    def is_standalone(self) -> bool:
        return len(self.members) == 1

    def member(self, record: GuardRecord) -> Member:
        return Member(self.member_id, self.identity, record.file_id)

    def verify(self, sign_bytes: bytes, signature: bytes) -> bool:
        return signed_by(self.pub_key, sign_bytes, signature)


class _JoinsNote(Struct, kw_only=True):
    format: int = 1
    note: str = "the guard of this home was given up: a new one joins by a change of members, and is never activated"
    roster: Roster | None = None


def write_joins_note(files: GuardFiles, disk: Disk, roster: Roster | None) -> None:
    """Mark the guard as abandoned and record the roster for its successor to join.

    Raises `DiskError` on failure.
    """
    disk.make_dir(files.joins_file.parent)
    disk.create(files.joins_file, json.format(json.encode(_JoinsNote(roster=roster))) + b"\n")


def roster_to_join(files: GuardFiles) -> Roster | None:
    """Return the roster that was current when the guard was abandoned, or None if none was recorded."""
    try:
        roster = read_json_as(read_bounded(files.joins_file, _MAX_NOTE_BYTES), _JoinsNote).roster
    except FileNotFoundError, CmkmsError, ValueError:
        return None
    return roster if roster is not None and roster.key_hash == files.key_hash else None


def load_last_issued(files: GuardFiles) -> SignState | None:
    """Read the last issued signature, or return None if there is no usable file."""
    return read_last_issued(files.home, files.key_id, files.verify)


def read_last_issued(home: Home, key_id: KeyId, verify: Callable[[bytes, bytes], bool]) -> SignState | None:
    """Like `load_last_issued`, for a key that has not been loaded."""
    path = home.last_issued_file(key_id)
    try:
        state = parse_state(read_bounded(path, MAX_STATE_FILE_BYTES), str(path), key_id, verify, ours=True)
    except FileNotFoundError, CmkmsError:
        return None
    return state if state.signature is not None else None


def store_last_issued(files: GuardFiles, disk: Disk, state: SignState) -> None:
    """Write the last issued signature with its roster number (see `predates_roster`). Raises `DiskError` on failure."""
    disk.create(files.home.last_issued_file(files.key_id), render_state(state, ours=True))


def predates_roster(issued: SignState, roster_number: int) -> bool:
    """Return True if the signature was issued under an earlier roster, and so does not constrain this one's guards.

    A new roster starts above every earlier signature anyway, unless its operators have deliberately reset the
    watermark. A signature whose roster is unknown (0) always counts.
    """
    return 0 < issued.roster_number < roster_number


def read_home_state(files: GuardFiles, path: Path | None = None) -> SignState | None:
    """Read the home's state file, or the one at `path`, as `state_at` does."""
    return state_at(path or files.state_file, files.key_id, files.verify)


def missing_state(files: GuardFiles) -> Problem | None:
    """Return a problem if the configured state file does not exist. Raises the same errors as `state_at`."""
    return StateFileMissing(files.state_file) if files.needs_state and read_home_state(files) is None else None


def state_at(path: Path, key_id: KeyId, verify: Callable[[bytes, bytes], bool]) -> SignState | None:
    """Read a state file, or return None if it does not exist. Raises `StateFileError` or `OperatorError`."""
    try:
        data = read_bounded(path, MAX_STATE_FILE_BYTES)
    except FileNotFoundError:
        return None
    return parse_state(data, str(path), key_id, verify)


class UnknownSignature(Enum):
    """The ways in which a state file can hold a signature that a guard does not have."""

    ABOVE = "above the guard's {}"
    OTHER_SIGN_BYTES = "where the guard holds different sign-bytes"


def find_unknown_signature(state: SignState, record: GuardRecord) -> Defect | None:
    """Return how a state file's signature differs from what the guard knows, or None if the guard covers it.

    It may be above the guard's watermark, or at the same HRS with other sign-bytes. A guard that is blocked at that HRS
    signs nothing there, so it covers any signature.
    """
    if state.hrs > record.hrs:
        return Defect(UnknownSignature.ABOVE, (record.hrs,))
    is_blocked = record.sign_bytes is None
    if state.hrs == record.hrs and not is_blocked and state.sign_bytes != record.sign_bytes:
        return Defect(UnknownSignature.OTHER_SIGN_BYTES)
    return None


def last_known_signature(files: GuardFiles, record: GuardRecord) -> InitialWatermark:
    """Return the latest signature that is recorded in this home but unknown to the guard in `record`.

    The sources are the state file and, until the guard is active, the last issued signature. Raises the same errors as
    `state_at`.
    """
    states = [read_home_state(files)]
    if not record.armed:
        issued = load_last_issued(files)
        if issued and not predates_roster(issued, record.roster_id.number):
            states.append(issued)
    unknown_to_guard = [state for state in states if state is not None and find_unknown_signature(state, record)]
    return merge_watermarks(map(initial_watermark, unknown_to_guard))


class ImportedState(Struct, frozen=True):
    """A state file that was imported into the guard. It has been moved to `renamed_to` unless `error` is set."""

    renamed_to: Path
    error: DiskError | None = None

    def __str__(self) -> str:
        if self.error is not None:
            return f"the state file was imported into the guard but could not be renamed ({self.error}); remove it"
        return f"the state file was imported into the guard and renamed to {self.renamed_to.name}"


def set_state_file_aside(files: GuardFiles, disk: Disk, record: GuardRecord) -> ImportedState | None:
    """Rename a state file that the active guard in `record` already covers. Return None if there is no such file.

    A file with a later signature stays in place until the guard has been raised. Raises the same errors as `state_at`.
    """
    state = read_home_state(files)
    if state is None or find_unknown_signature(state, record):
        return None
    new_path = files.state_file.with_name(f"{files.state_file.name}.imported-at-{record.hrs.height}")
    issued = load_last_issued(files)
    is_signed_at_watermark = state.signature is not None and state.hrs == record.hrs
    is_newer_than_last_issued = issued is None or issued.hrs < state.hrs
    try:
        if is_signed_at_watermark and is_newer_than_last_issued:
            # Keep the signature so that we can answer a node's repeated request.
            store_last_issued(files, disk, replace(state, roster_number=record.roster_id.number))
        if read_home_state(files) != state:
            return None  # The file has been replaced in the meantime, and must be read again.
        disk.rename(files.state_file, new_path)
    except DiskError as error:
        # A read-only mount causes this, for example. The guard already covers the file, so leaving it in place is safe.
        # At worst, it prevents a later start.
        return ImportedState(new_path, error)
    return ImportedState(new_path)
