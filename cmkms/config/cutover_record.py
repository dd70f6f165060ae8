"""What a home remembers about the signer from which it takes a key: a node on the same machine, or tmkms.

The record is *pending* from `init --from` until a block has a vote by cmkms. It is kept after that, because the way
back needs the paths that only the running signer could show, and because that signer's key file is still a copy.
"""

from enum import StrEnum
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct

from cmkms.config.files import is_missing
from cmkms.config.home import Home
from cmkms.core.errors import OperatorError
from cmkms.core.files import make_private_dir, read_bounded, rename_durably, write_durably
from cmkms.core.json_text import read_json_as
from cmkms.core.votes.hrs import HRS, NEVER
from cmkms.core.votes.names import KeyId

_MAX_FILE_BYTES: Final = 256 * 1024


class SignerKind(StrEnum):
    """The signers that cmkms can cut over from by itself. The values are stored."""

    NODE = "node"
    TMKMS = "tmkms"


class ProcessId(Struct, frozen=True):
    """A process. Its `pid` means something only in one boot and namespace, and may be reused even there."""

    boot_id: str
    namespace: str
    pid: int
    start_time: int


class CutoverRecord(Struct, frozen=True):
    """The old signer, as it was last seen. The paths are absolute."""

    kind: SignerKind
    config: str
    key: str
    state: str
    learned_paths: dict[str, str] = {}
    """The file that each path in tmkms's configuration stands for, which may take its running process to find."""
    processes: tuple[ProcessId, ...] = ()
    """The processes of the signer that were seen last."""
    activated_at: int = 0
    """The chain's latest block when cmkms took over, or 0 if it has not yet."""
    last_vote: HRS = NEVER
    """The old signer's last vote at that time."""


def set_aside_path(key: Path) -> Path:
    """Return the name that a cutover gives the old signer's key file."""
    return key.with_name(f"{key.name}.moved-to-cmkms")


def save_pending(home: Home, key_id: KeyId, record: CutoverRecord) -> None:
    file = home.old_signer_file(key_id)
    make_private_dir(file.parent)
    write_durably(file, msgspec.json.format(msgspec.json.encode(record)) + b"\n")


def finish(home: Home, key_id: KeyId) -> None:
    """Record that the cutover is no longer pending."""
    home.old_state_file(key_id).unlink(missing_ok=True)
    rename_durably(home.old_signer_file(key_id), home.former_signer_file(key_id))


def pending_record(home: Home, key_id: KeyId) -> CutoverRecord | None:
    return _read(home.old_signer_file(key_id))


def latest_record(home: Home, key_id: KeyId) -> CutoverRecord | None:
    """Return the record of a chain's cutover, whether or not that is still pending."""
    return pending_record(home, key_id) or _read(home.former_signer_file(key_id))


def record_about(home: Home, config: Path) -> CutoverRecord | None:
    """Return a cutover from the signer with this configuration file. After a fork, it was for another chain ID."""
    return next((record for record in _records(home) if Path(record.config).resolve() == config.resolve()), None)


def set_aside_keys(home: Home) -> list[Path]:
    """Return where this home's cutovers put the old signers' key files, which may have been deleted since."""
    return [set_aside_path(Path(record.key)) for record in _records(home)]


def _records(home: Home) -> list[CutoverRecord]:
    files = [*home.cutover_dir.glob("*.json"), *home.cutover_dir.glob("*.former")]
    return [record for file in files if (record := _read(file)) is not None]


def _read(file: Path) -> CutoverRecord | None:
    if is_missing(file):
        return None
    try:
        return read_json_as(read_bounded(file, _MAX_FILE_BYTES), CutoverRecord)
    except ValueError:
        raise OperatorError(f"{file} is damaged; delete it, and migrate by hand as in docs/MIGRATING.md") from None
