"""Store a guard's doubt for as long as another signer has the key.

The record of such a guard has no room for the unproven flag, and the heights that it withheld are only in memory. An
export that is repeated after a restart needs both, or it would cover less than the first one did. The file means
nothing while the key is ours, because every reclaim makes the guard unproven.
"""

from __future__ import annotations

from typing import Final

from msgspec import json
from msgspec.structs import replace

from cmkms.core.errors import CmkmsError
from cmkms.core.files import read_bounded
from cmkms.core.guard.disk_operations import Disk
from cmkms.core.json_text import read_json_as
from cmkms.keys.export_rule import Doubt, DoubtKind
from cmkms.keys.guard_files import GuardFiles

_MAX_FILE_BYTES: Final = 1024
"""Upper bound on the file, which takes under 200 bytes."""


def read_doubt(files: GuardFiles) -> Doubt:
    """Return the stored doubt. A file that cannot be read counts as a doubt about another signer."""
    try:
        return read_json_as(read_bounded(files.doubt_file, _MAX_FILE_BYTES), Doubt)
    except FileNotFoundError:
        return Doubt()
    except (CmkmsError, ValueError):
        return Doubt(DoubtKind.OTHER_SIGNER)


def store_doubt(files: GuardFiles, disk: Disk, doubt: Doubt) -> None:
    """Store a doubt without its proof, which a restart would void. Raises `DiskError` on failure."""
    unproven = replace(doubt, proven_from=0)
    if unproven != read_doubt(files):
        disk.create(files.doubt_file, json.encode(unproven) + b"\n")
