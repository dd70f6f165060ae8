"""Read the first format of the liveness marker, so that an upgrade still counts as a quick restart."""

import os
import struct
from contextlib import suppress
from pathlib import Path
from typing import Final

from cmkms.core.guard.liveness_marker import marker_path, open_locked, state_digest
from cmkms.core.guard.record_file import readable_record

_SEQUENCE_AND_TIME: Final = struct.Struct(">Qd")
"""The first format. The current one adds a digest to these fields."""


def upgrade_marker(guard_file: Path) -> None:
    """Add the digest to a liveness marker in the first format, or clear the marker if it is for another record.

    Call this before opening the guard file. Opening it advances its sequence number, which could make a restored file
    match.
    """
    record = readable_record(guard_file)
    if record is None or not marker_path(record.file_id).exists():
        return
    descriptor = open_locked(marker_path(record.file_id))
    if descriptor is None:
        return
    with suppress(OSError), os.fdopen(descriptor, "r+b") as marker:
        contents = marker.read()
        if len(contents) != _SEQUENCE_AND_TIME.size:
            return
        sequence, _at = _SEQUENCE_AND_TIME.unpack(contents)
        if sequence == record.sequence:
            marker.write(state_digest(record))
        else:
            marker.truncate(0)
