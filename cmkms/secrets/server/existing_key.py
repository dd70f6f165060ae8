"""Signs that a service already has a master key, although none of its listed key servers holds a share of it.

Servers that are all new, because every entry was replaced at once or no disk is mounted, look like a new service. If
they generated a key and reported success, the operators would discard the old disks, and with them every secret.
"""

import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from cmkms.config.files import is_missing, read_text_file
from cmkms.core.errors import DiskError, OperatorError
from cmkms.core.files import write_durably
from cmkms.problems import Problem
from cmkms.problems.key_server import KeyMayExist
from cmkms.secrets.config import Service

_CALLER_SECONDS: Final = 10.0
"""How long an unlisted caller holds back key generation. It cannot be authenticated, so it must keep calling."""
_MAX_RECORD_BYTES: Final = 1024


class ExistingKey:
    """Collects those signs on one key server."""

    def __init__(self, config: Path | None, *, is_ordered: bool) -> None:
        """Initialize the signs. `is_ordered` says that the operator has asked for a new key with `--dkg-at`."""
        self._record = _record_beside(config) if config else None
        self._is_ordered = is_ordered
        self._caller = ""
        self._heard_at = -_CALLER_SECONDS

    def hear_from(self, address: str) -> None:
        """Note that an unlisted key server has tried to reshare a key."""
        self._caller = address
        self._heard_at = time.monotonic()

    def find(self, service: Service, *, has_publications: bool) -> Problem | None:
        """Return the reason not to generate a master key, or None if nothing suggests that there is one."""
        if has_publications:
            return KeyMayExist("this server has publications", "give it an empty home")
        if self._record and not is_missing(self._record):
            return KeyMayExist(f"{self._record.name} records one", "delete that file")
        if time.monotonic() < self._heard_at + _CALLER_SECONDS:
            return KeyMayExist(f"an unlisted key server at {self._caller} has one", "stop that server")
        if service.developers and not self._is_ordered:
            return KeyMayExist("[developers] lists applications", "list them once the key exists, or pass --dkg-at 0")
        return None


def pin_master_key(config: Path, master_key: bytes) -> None:
    """Record the master public key beside a configuration file, or raise `OperatorError` if it had another."""
    record = _record_beside(config)
    if is_missing(record):
        with suppress(DiskError):  # The directory is read-only in a container.
            write_durably(record, f"{master_key.hex()}\n".encode(), mode=0o644)
    elif read_text_file(record, _MAX_RECORD_BYTES).strip() != master_key.hex():
        raise OperatorError(
            f"the key servers have another master key than the one in {record}, so they cannot decrypt any existing "
            "secret. Keep the old disks, and put their servers back. If this is a new service, delete that file"
        )


def _record_beside(config: Path) -> Path:
    return config.with_name(f"{config.name}.pubkey")
