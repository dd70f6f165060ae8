"""This host's peer list: the `id=host:port#FINGERPRINT` entries that its operator has approved.

The list determines who receives key shares and which fingerprint each replica must present, so it never accepts entries
from other replicas.

1. The list is the value of `peer` until a command on this host, such as `cmkms cluster add`, saves it in the home.
2. Later edits to `peer` (an added or removed entry, a new address or fingerprint) are merged entry by entry. The other
   entries stay as the command saved them, so that correcting an address does not restore a removed replica.
"""

from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import asdict

from cmkms.config.home import Home
from cmkms.config.model import Peer
from cmkms.config.syntax import parse_peer
from cmkms.core.errors import ConfigError, OperatorError
from cmkms.core.files import read_bounded, write_durably
from cmkms.core.json_text import read_json_as

_MAX_FILE_BYTES: Final = 64 * 1024
"""Size limit for the file, whose two lists of up to nine entries need at most 4 KiB."""


class SavedPeerList(Struct, frozen=True):
    """The state saved by a command: the new list, the value of `peer` at the time, and the IDs that it removed."""

    lines: tuple[Peer, ...]
    peer: tuple[Peer, ...]
    removed: tuple[str, ...] = ()


def merge_peer_list(peer: tuple[Peer, ...], saved: SavedPeerList) -> tuple[Peer, ...]:
    """Merge the current value of `peer` with the saved list."""
    configured_now = {entry.id: entry for entry in peer}
    configured_before = {entry.id: entry for entry in saved.peer}
    saved_entries = {entry.id: entry for entry in saved.lines}
    merged = [
        _merge_line(configured_now.get(name), configured_before.get(name), saved_entries.get(name))
        for name in sorted({*configured_now, *saved_entries})
    ]
    return tuple(entry for entry in merged if entry is not None)


def _merge_line(configured_now: Peer | None, configured_before: Peer | None, saved: Peer | None) -> Peer | None:
    """Apply any later edit of one replica's entry in `peer` to the entry that a command `saved`.

    None, as an argument or the result, means that the replica is not in that list.
    """
    if configured_before is None:  # The replica was not in `peer` when the command ran.
        return configured_now or saved
    if configured_now is None:  # The operator has deleted it from `peer` since.
        return None
    has_new_pin = configured_now.pin not in {None, configured_before.pin}
    if saved is None:  # The command removed it, and only a new identity brings it back.
        return configured_now if has_new_pin else None

    # Take the address and the fingerprint from `peer` only where they have been edited since. Removing a fingerprint
    # there has no effect if the command had already replaced it with another.
    has_new_addr = configured_now.addr != configured_before.addr
    is_pin_removed = configured_now.pin is None and saved.pin == configured_before.pin
    addr = configured_now.addr if has_new_addr else saved.addr
    pin = configured_now.pin if has_new_pin or is_pin_removed else saved.pin
    return Peer(saved.id, addr, pin)


def read_saved_peers(home: Home) -> SavedPeerList | None:
    """Return the saved list, or None if there is none. Raises ConfigError if the file is corrupt."""
    path = home.saved_peers_file
    try:
        written = read_json_as(read_bounded(path, _MAX_FILE_BYTES), dict[str, tuple[str, ...]])
        lines = tuple(map(parse_peer, written["lines"]))
        peer = tuple(map(parse_peer, written["peer"]))
        return SavedPeerList(lines, peer, written["removed"])
    except FileNotFoundError:
        return None
    except OperatorError as error:
        raise ConfigError(str(error)) from None
    except ValueError, KeyError:
        raise ConfigError(f"{path} is corrupt; delete it, list the current replicas in peer, and restart") from None


def write_saved_peers(home: Home, saved: SavedPeerList) -> None:
    """Write the saved list durably."""
    written = {name: [str(peer) for peer in value] for name, value in asdict(saved).items()}
    write_durably(home.saved_peers_file, msgspec.json.format(msgspec.json.encode(written)) + b"\n")
