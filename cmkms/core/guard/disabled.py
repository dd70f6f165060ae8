"""Disable a guard permanently, so that it accepts no more requests even after a restart.

Disabling always takes effect in memory. If the disabled state cannot be persisted, the guard is still safe after a
restart, because it rewrites and syncs its record before it responds to anything.
"""

import json
import math
import os
from pathlib import Path
from typing import Final

from msgspec import Struct

from cmkms.core.errors import CmkmsError, DiskError
from cmkms.core.files import read_bounded
from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.record_file import GuardUnopenedError
from cmkms.core.json_text import read_json

_MAX_FILE_BYTES: Final = 4096
_MAX_REASON: Final = 500


class DisabledReason(Struct, frozen=True):
    """Why a guard was disabled, and when (Unix time, or 0 if that is unknown)."""

    reason: str
    since: float


class DisabledState:
    """Tracks whether a guard is disabled. `disabled` is None as long as the guard may respond."""

    def __init__(self, disk: Disk, path: Path) -> None:
        self.disk = disk
        self._path = path
        self.disabled: DisabledReason | None = read_disabled(path)

    def disable(self, reason: str, now: float) -> bool:
        """Disable the guard permanently, keeping any earlier reason. Return False if this could not be persisted."""
        if self.disabled is not None:
            return True
        self.disabled = DisabledReason(reason[:_MAX_REASON], now)
        data = json.dumps({"reason": self.disabled.reason, "since": now}, indent=2)
        try:
            self.disk.create(self._path, data.encode())
        except DiskError:
            return False
        return True


def read_disabled(path: Path) -> DisabledReason | None:
    """Read the file that marks a guard as disabled, or return None if it does not exist.

    An unreadable file also disables the guard, except that a permission error raises `GuardUnopenedError`.
    """
    try:
        fields = read_json(read_bounded(path, _MAX_FILE_BYTES))
        since = float(fields["since"])
        return DisabledReason(str(fields["reason"]), since if math.isfinite(since) else 0.0)
    except FileNotFoundError:
        return None
    except (CmkmsError, ValueError, KeyError, TypeError, OverflowError) as error:
        cause = error.__cause__
        if isinstance(cause, PermissionError):
            # The file may not even exist, and running as the wrong user must not disable a healthy guard.
            message = f"user {os.geteuid()} has no permission to check for {path}"
            raise GuardUnopenedError(
                f"{message}: everything in the home directory must be owned by the user that cmkms runs as"
            ) from cause
        return DisabledReason(f"{path} marks the guard as disabled, but cannot be read ({error})", since=0.0)
