"""Identities of members without a fingerprint.

The shared consensus key certifies a member's identity (`keys/derived_identities.py`). Its first hello binds the id to
this identity, which is stored and then works like a fingerprint. `cmkms identity forget` removes the file.
"""

from __future__ import annotations

import re
from contextlib import suppress
from pathlib import Path
from typing import Final

from cmkms.cluster.peers.messages import Contacts, decode, encode
from cmkms.config.files import is_missing
from cmkms.config.home import Home
from cmkms.core.errors import CmkmsError, DiskError, OperatorError
from cmkms.core.files import make_private_dir, read_bounded, write_durably
from cmkms.keys.identity import Identity

_PIN: Final = re.compile(rb"[0-9a-f]{64}\n?")
_MAX_FILE_BYTES: Final = 4096


class TrustOnFirstUse:
    """`authorities`: one CA for each consensus key in this home; the first certifies this replica."""

    def __init__(self, home: Home, authorities: tuple[Identity, ...]) -> None:
        self.authorities = authorities
        self._home = home
        stored, copy = map(self._read_contacts, (home.contacts_file, home.contacts_backup_file))
        self.contacts = stored or copy or Contacts(())
        """The last known addresses of the members of rosters."""
        self._written = self.contacts if stored == copy else None

    def known(self, member: str) -> bytes | None:
        """Return the stored identity key of this member. Raises OperatorError if the file is damaged."""
        path = self._home.known_peer_file(member)
        try:
            content = read_bounded(path, _MAX_FILE_BYTES)
        except FileNotFoundError:
            return None
        if not _PIN.fullmatch(content):
            raise OperatorError(
                f"{path}: is damaged, expected the 64 hex digits of {member}'s identity; remove the file, and the next "
                f"replica of that name that has the consensus key is taken for {member}"
            )
        return bytes.fromhex(content.decode())

    def bind(self, member: str, key: bytes, *, overwrite: bool = False) -> None:
        """Store the identity key of this member, unless there is one and `overwrite` is false. Raises DiskError."""
        path = self._home.known_peer_file(member)
        if not overwrite and not is_missing(path):
            return
        make_private_dir(path.parent)
        write_durably(path, key.hex().encode() + b"\n")

    def set_contacts(self, contacts: Contacts) -> None:
        """Store the addresses of the members of rosters, for a start without any peer."""
        self.contacts = contacts
        self.write_contacts()

    def write_contacts(self) -> None:
        """Write them if they changed. Called repeatedly, because the disk may be full."""
        if self.contacts != self._written:
            with suppress(DiskError):
                write_durably(self._home.contacts_file, encode(self.contacts))
                make_private_dir(self._home.contacts_backup_file.parent)
                write_durably(self._home.contacts_backup_file, encode(self.contacts))
                self._written = self.contacts

    def _read_contacts(self, path: Path) -> Contacts | None:
        with suppress(FileNotFoundError, CmkmsError):
            stored = decode(read_bounded(path, _MAX_FILE_BYTES))
            if isinstance(stored, Contacts):
                return stored
        return None  # The others send them again.
