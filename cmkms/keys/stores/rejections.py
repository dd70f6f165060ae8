"""Remember the credentials that a key store has rejected, because a few failed logins lock an account.

A replica presents a credential only once, and records the rejection on disk, since its supervisor may restart it at any
time. It tries again when the credential or the store's settings change, or when the record is deleted. A command is an
operator's request to try, so it presents the credential once regardless of the record. Any successful login deletes it.
"""

from __future__ import annotations

import hashlib
import json
from contextlib import suppress
from shlex import quote
from typing import Final

from cmkms.config.home import Home
from cmkms.core.errors import CmkmsError
from cmkms.core.files import write_durably
from cmkms.keys.stores.connections import CONNECTIONS
from cmkms.keys.stores.store import StoreTable, read_cache

_CHECKSUM_BYTES: Final = 2
"""Enough to notice a correction. A full hash of a mistyped PIN would let a thief search for the right one offline."""


class Rejections:
    """The credentials that one store has rejected. `error` is the kind of error that reports a rejection."""

    def __init__(self, table: StoreTable, error: type[CmkmsError]) -> None:
        self._table = table
        self._error = error
        self._file = Home(table.home).rejected_logins_file(table.store)
        self._unsaved: dict[str, str] = {}
        """The reasons for the rejections that are not on disk, by credential."""

    def check(self, secret: str) -> None:
        """Raise the earlier error if `secret` must not be presented again."""
        saved = read_cache(self._file) if CONNECTIONS.is_unattended else {}
        if reason := self._unsaved.get(secret) or saved.get(self._checksum(secret)):
            raise self._explain(secret, reason)

    def reject(self, secret: str, reason: str) -> CmkmsError:
        """Record that the store has rejected `secret`, and return the error to raise."""
        self._unsaved[secret] = reason
        if CONNECTIONS.is_unattended:
            with suppress(CmkmsError):
                write_durably(
                    self._file, json.dumps(read_cache(self._file) | {self._checksum(secret): reason}).encode()
                )
                del self._unsaved[secret]
        return self._explain(secret, reason)

    def clear(self) -> None:
        """Delete the record after a successful login."""
        with suppress(OSError):
            self._file.unlink()

    def _explain(self, secret: str, reason: str) -> CmkmsError:
        if not CONNECTIONS.is_unattended:
            return self._error(reason)
        retry = "restart the replica" if secret in self._unsaved else f"run: rm {quote(str(self._file))}"
        return self._error(
            f"{reason}. This replica will not try that credential again, because the account could be locked. Correct "
            f"it, or fix the account in the store and {retry}"
        )

    def _checksum(self, secret: str) -> str:
        # The settings are included because the credential may have been sent to the wrong token, role or server.
        presented = json.dumps([secret, dict(self._table.values)], sort_keys=True).encode()
        return hashlib.blake2b(presented, digest_size=_CHECKSUM_BYTES).hexdigest()
