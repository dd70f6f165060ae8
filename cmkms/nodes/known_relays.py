"""Trust on first use for relays whose address in `validator_addr` has no ID.

Without it, whoever takes over a relay's address would obtain votes. A replica therefore stores the ID of each relay
that it serves, and from then on serves only that ID at that address. An ID in `validator_addr` takes precedence, and
replaces the stored one. A node without a relay is never stored, because CometBFT has a new ID after every restart.

The file is read at every handshake, so that `cmkms identity forget` needs no restart.
"""

import re
from pathlib import Path
from typing import Final

from cmkms.config.home import Home
from cmkms.config.model import HostPort, ValidatorAddress
from cmkms.core.errors import CmkmsError, DiskError
from cmkms.core.files import make_private_dir, read_bounded, write_durably
from cmkms.monitoring.logs import Log
from cmkms.problems.network import RelayChanged

_MAX_FILE_BYTES: Final = 4096
_UNREADABLE: Final = "unreadable"
_RELAY_ID: Final = re.compile(r"[0-9a-f]{40}")


def known_relay_file(home: Home, address: ValidatorAddress) -> Path:
    return home.known_relay_file(str(HostPort(address.host.lower(), address.port)))


class KnownRelays:
    """The ID of the relay that this replica last served at each address."""

    def __init__(self, home: Home, log: Log) -> None:
        self._home = home
        self._log = log
        self._unsaved: dict[Path, str] = {}
        """The IDs that could not be written, which hold until the replica restarts."""

    def objection(self, address: ValidatorAddress, remote_id: str) -> RelayChanged | None:
        """Return the reason not to serve the peer that has this ID at this address, if there is one."""
        if address.node_id is not None:
            return None
        path = known_relay_file(self._home, address)
        if self._known_id(path) in {None, remote_id}:
            return None
        return RelayChanged(str(address), remote_id, str(path))

    def id_at(self, address: ValidatorAddress) -> str | None:
        """Return the ID of the relay that was last served at an address, or None if there was none."""
        known_id = self._known_id(known_relay_file(self._home, address))
        return known_id if known_id is not None and _RELAY_ID.fullmatch(known_id) else None

    def remember(self, address: ValidatorAddress, relay_id: str) -> None:
        """Store the ID of a relay to which there was no objection."""
        path = known_relay_file(self._home, address)
        if self._known_id(path) == relay_id and path not in self._unsaved:
            return
        try:
            make_private_dir(path.parent)
            write_durably(path, f"{relay_id}\n".encode())
        except DiskError as error:
            self._unsaved[path] = relay_id
            self._log.warning("cannot save the relay's ID", relay=str(address), reason=str(error))
        else:
            self._unsaved.pop(path, None)
            self._log.info("saved the relay's ID", relay=str(address), id=relay_id)

    def _known_id(self, path: Path) -> str | None:
        """Return the stored ID, or None if there is none. An unreadable file yields one that matches no peer."""
        if path in self._unsaved:
            return self._unsaved[path]
        try:
            return read_bounded(path, _MAX_FILE_BYTES).decode(errors="replace").strip()
        except FileNotFoundError:
            return None
        except CmkmsError:
            return _UNREADABLE
