"""The peer list of this machine: the lines `id=host:port#FINGERPRINT` that its operator wrote.

The list decides who gets key shares, and which fingerprint a replica has. So it never takes lines from other replicas.

1. The list is the value of `peer`, until a command on this machine (`cmkms cluster add`) saves it in the home.
2. Later changes of `peer` count line by line: a new or removed line, an address, a fingerprint. The other lines stay as
   the command saved them, so that a corrected address does not bring a removed replica back.
"""

from __future__ import annotations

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
"""Two lists of nine lines take 4 KiB at most."""


class SavedPeerList(Struct, frozen=True):
    """What a command saved: its list, the value of `peer` at that time, and the ids that it removed."""

    lines: tuple[Peer, ...]
    peer: tuple[Peer, ...]
    removed: tuple[str, ...] = ()


def merge_peer_list(peer: tuple[Peer, ...], saved: SavedPeerList) -> tuple[Peer, ...]:
    """Return the peer list, from the present value of `peer` and the saved list."""
    now, before, lines = ({line.id: line for line in several} for several in (peer, saved.peer, saved.lines))
    found = (_merge_line(now.get(name), before.get(name), lines.get(name)) for name in sorted({*now, *lines}))
    return tuple(line for line in found if line is not None)


def _merge_line(now: Peer | None, before: Peer | None, line: Peer | None) -> Peer | None:
    """Merge the lines of one replica: `now` and `before` from `peer`, `line` from the command."""
    if before is None:
        return now or line
    if now is None:
        return None
    has_new_pin = now.pin not in {None, before.pin}
    if line is None:
        return now if has_new_pin else None
    # `peer` may have lost a fingerprint that the command had replaced before.
    is_pin_removed = now.pin is None and line.pin == before.pin
    addr = line.addr if now.addr == before.addr else now.addr
    return Peer(line.id, addr, now.pin if has_new_pin or is_pin_removed else line.pin)


def read_saved_peers(home: Home) -> SavedPeerList | None:
    """Return the saved list, or None. Raises ConfigError for a damaged file."""
    path = home.saved_peers_file
    try:
        written = read_json_as(read_bounded(path, _MAX_FILE_BYTES), dict[str, tuple[str, ...]])
        lines, peer = (tuple(map(parse_peer, written[key])) for key in ("lines", "peer"))
        return SavedPeerList(lines, peer, written["removed"])
    except FileNotFoundError:
        return None
    except OperatorError as error:
        raise ConfigError(str(error)) from None
    except (ValueError, KeyError):
        raise ConfigError(f"{path} is damaged. Remove it, list the present replicas in peer, and start again") from None


def write_saved_peers(home: Home, saved: SavedPeerList) -> None:
    """Save a list. Raises DiskError."""
    written = {name: [str(peer) for peer in value] for name, value in asdict(saved).items()}
    write_durably(home.saved_peers_file, msgspec.json.format(msgspec.json.encode(written)) + b"\n")
