"""Remember the credentials that a key store has rejected, because a few failed logins lock an account.

A replica records a rejection on disk, since its supervisor may restart it at any time. It presents the credential again
when the store's settings change, or when the record is deleted or expires. A command is an operator's request to try,
so it presents the credential once regardless of the record. Any successful login deletes the record.

A standby's rejection is inconclusive, because the credential may not have been replicated yet. It never keeps the
replica from asking the active server. A standby counts failed logins too, however, so it gets only a few more attempts.
"""

import hashlib
import json
import math
import os
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from shlex import quote
from typing import Final

from cmkms.config.home import Home
from cmkms.core.errors import CmkmsError
from cmkms.core.files import write_durably
from cmkms.keys.stores.connections import CONNECTIONS
from cmkms.keys.stores.store import LoginSuspendedError, StoreTable, read_cache

_CHECKSUM_BYTES: Final = 2
"""Enough to notice a correction. A full hash of a mistyped PIN would let a thief search for the right one offline."""
_EXPIRY_SECONDS: Final = 20 * 60.0
"""Longer than a store locks an account or remembers a failed login: by default 15 minutes in Vault, 5 in Infisical."""
_STANDBY_PAUSES: Final = (0.0, 5.0, 60.0)
"""The minimum delay before each attempt at a standby. Vault locks a role at the fifth failure."""


@dataclass(frozen=True, slots=True)
class Standby:
    """A server that may lag behind the active one. `position` is its index in the replicated log, if it reports one."""

    position: int | None = None


class Rejections:
    """The credentials that one store has rejected.

    The record maps `CHECKSUM`, or `CHECKSUM:ATTEMPT:POSITION` for a standby, to the reason. It expires as a whole,
    because a store's count of failed logins also runs from the latest one.
    """

    def __init__(self, table: StoreTable, error: type[CmkmsError], *, expires: bool) -> None:
        """A command reports a rejection as `error`. Set `expires` only if the store's lockout ends by itself."""
        self._table = table
        self._error_type = error
        self._expires = expires
        self._file = Home(table.home).rejected_logins_file(table.store)
        self._unsaved_entries: dict[str, str] = {}
        """The entries that are not on disk."""
        self._file_mtime: float | None = None
        """The file's modification time when it was last read or written."""
        self._rejected_at = -math.inf
        """The monotonic time of the latest rejection, so that a step of the wall clock does not affect the wait."""

    def check(self, secret: str) -> None:
        """Raise the earlier error if `secret` must not be presented at all."""
        if reason := self._current_entries().get(self._checksum(secret)):
            raise self._rejection_error(reason)

    def permitted(self, secret: str, servers: Mapping[str, Standby | None]) -> list[str]:
        """Return the addresses to which `secret` may be presented now, or raise the earlier error if there are none.

        `servers` maps each address to its `Standby`, or to None for the active server. The first will be tried first.
        """
        self.check(secret)
        record = self._current_entries()
        first_url, first_standby = next(iter(servers.items()))
        standby_attempts = self._standby_attempts(record, secret)
        if not standby_attempts:
            return list(servers)
        if first_standby is None:  # Only standbys have rejected it, so ask the active server, and no other.
            return [first_url]
        if not self._may_retry_at(first_standby, standby_attempts):
            raise self._rejection_error(record[standby_attempts[-1]])
        return list(servers)

    def _may_retry_at(self, standby: Standby, attempts: list[str]) -> bool:
        """Return True if a credential that standbys have rejected may be presented to `standby` again now.

        `attempts` holds the record's keys for those rejections, each of which ends with the standby's log position.
        """
        if not CONNECTIONS.is_unattended:
            return False  # A command presents a credential only once.
        if standby.position is not None and attempts[-1].endswith(f":{standby.position}"):
            return False  # It has replicated nothing since the last attempt.
        if len(attempts) >= len(_STANDBY_PAUSES):
            return False
        return time.monotonic() >= self._rejected_at + _STANDBY_PAUSES[len(attempts)]

    def reject(self, secret: str, reason: str, standby: Standby | None = None) -> CmkmsError:
        """Record that the store has rejected `secret`, and return the error to raise."""
        record = self._current_entries()
        entry = self._checksum(secret)
        if standby:
            attempt = len(self._standby_attempts(record, secret))
            entry += f":{attempt}:{standby.position}"
        self._unsaved_entries = record | {entry: reason}
        self._rejected_at = time.monotonic()
        if CONNECTIONS.is_unattended:
            # If the write fails, the entries stay in memory instead.
            with suppress(CmkmsError, OSError):
                write_durably(self._file, json.dumps(self._unsaved_entries).encode())
                self._file_mtime = self._file.stat().st_mtime
                self._unsaved_entries = {}
        return self._rejection_error(reason)

    def clear(self) -> None:
        """Delete the record after a successful login."""
        with suppress(OSError):
            self._file.unlink()

    def _current_entries(self) -> dict[str, str]:
        """Return the rejections that are in effect: a command's own, or for a replica also those on disk."""
        if not CONNECTIONS.is_unattended:
            return self._unsaved_entries
        saved = read_cache(self._file)
        with suppress(OSError):
            self._sync_rejection_time()
        has_expired = self._expires and time.monotonic() >= self._rejected_at + _EXPIRY_SECONDS
        return {} if has_expired else saved | self._unsaved_entries

    def _sync_rejection_time(self) -> None:
        """If the file has changed, take its modification time as that of the latest rejection. Raises `OSError`."""
        modified = self._file.stat().st_mtime
        if modified == self._file_mtime:
            return
        age = time.time() - modified
        self._file_mtime = modified
        self._rejected_at = time.monotonic() - max(age, 0.0)
        if age < 0:
            # The clock was set back. Correct the file's time, or every restart would begin the wait anew.
            os.utime(self._file)

    def _standby_attempts(self, record: dict[str, str], secret: str) -> list[str]:
        """Return the record's keys for the times that a standby rejected `secret`, oldest first."""
        return [entry for entry in record if entry.startswith(f"{self._checksum(secret)}:")]

    def _rejection_error(self, reason: str) -> CmkmsError:
        """Return the error for a rejected credential. For a replica, it also says how to allow another attempt."""
        if not CONNECTIONS.is_unattended:
            return self._error_type(reason)
        period = f" for up to {_EXPIRY_SECONDS / 60:g} minutes" if self._expires else ""
        retry = (
            "restart the replica"
            if self._unsaved_entries
            else f"run `cmkms key check` or delete {quote(str(self._file))}"
        )
        return LoginSuspendedError(
            f"{reason}. This replica will not try that credential again{period}, because the account could be locked. "
            f"Correct it, or fix the account in the store and then {retry}"
        )

    def _checksum(self, secret: str) -> str:
        # The settings are included because the credential may have been sent to the wrong token, role or server.
        presented = json.dumps([secret, dict(self._table.values)], sort_keys=True).encode()
        return hashlib.blake2b(presented, digest_size=_CHECKSUM_BYTES).hexdigest()
