"""Trust on first use (TOFU) for members that have no fingerprint in the peer list.

The shared consensus key certifies a member's identity (see `keys/derived_identities.py`). The member's first hello
binds its ID to that identity, which is stored and from then on acts as a fingerprint. `cmkms identity forget` removes
the stored identity.
"""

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
    """Stores peers' identities and contacts.

    `authorities` has one CA for each consensus key in this home. The first CA certifies this replica.
    """

    def __init__(self, home: Home, authorities: tuple[Identity, ...]) -> None:
        self.authorities = authorities
        self._home = home
        stored = self._read_contacts(home.contacts_file)
        backup = self._read_contacts(home.contacts_backup_file)
        self.contacts = stored or backup or Contacts(())
        """The last known addresses of the roster members."""
        self._written_contacts = self.contacts if stored == backup else None
        """The contacts that both files hold, or None if they differ and must be rewritten."""

    def known(self, member: str) -> bytes | None:
        """Return a member's stored identity key, if any. Raises `OperatorError` if the file is corrupt."""
        path = self._home.known_peer_file(member)
        try:
            content = read_bounded(path, _MAX_FILE_BYTES)
        except FileNotFoundError:
            return None
        if not _PIN.fullmatch(content):
            raise OperatorError(
                f"{path} is corrupt: expected {member}'s identity as 64 hex digits. If you remove the file, the next "
                f"replica that has that name and the consensus key will be trusted as {member}"
            )
        return bytes.fromhex(content.decode())

    def bind(self, member: str, key: bytes, *, overwrite: bool = False) -> None:
        """Store a member's identity key, replacing an existing one only if `overwrite` is set. Raises `DiskError`."""
        path = self._home.known_peer_file(member)
        should_write = is_missing(path) or (overwrite and not self._is_bound(member, key))
        if not should_write:
            return
        make_private_dir(path.parent)
        write_durably(path, key.hex().encode() + b"\n")

    def _is_bound(self, member: str, key: bytes) -> bool:
        """Return True if this key is stored already, in which case a reconnection must not cost a write."""
        try:
            return self.known(member) == key
        except CmkmsError:
            return False

    def set_contacts(self, contacts: Contacts) -> None:
        """Store the roster members' addresses, so that they are available at startup before any peer connects."""
        self.contacts = contacts
        self.write_contacts()

    def write_contacts(self) -> None:
        """Write the contacts if they have changed. This is called repeatedly, because the disk may be full."""
        if self.contacts != self._written_contacts:
            with suppress(DiskError):
                write_durably(self._home.contacts_file, encode(self.contacts))
                make_private_dir(self._home.contacts_backup_file.parent)
                write_durably(self._home.contacts_backup_file, encode(self.contacts))
                self._written_contacts = self.contacts

    def _read_contacts(self, path: Path) -> Contacts | None:
        with suppress(FileNotFoundError, CmkmsError):
            stored = decode(read_bounded(path, _MAX_FILE_BYTES))
            if isinstance(stored, Contacts):
                return stored
        return None  # the peers will send them again
