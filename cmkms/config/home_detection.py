"""Detects what a folder is: empty, the home of a replica, relay or key server, of another signer, or several homes.

It looks at file names, and at the first word of each line in a configuration, so mistakes in the file do not matter.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from enum import Enum
from pathlib import Path
from typing import Final

from msgspec import Struct

from cmkms.config.home import Home
from cmkms.core.files import user_name
from cmkms.core.guard.record_file import readable_record
from cmkms.core.votes.names import KeyId

_MAX_BYTES: Final = 256 * 1024
"""A longer file is no configuration."""

CONFIG_FILES: Final = ("*.toml", "*.yaml", "*.yml", "config/config.toml")

_SIGNERS: Final = {
    "providers": "tmkms",
    "chains": "cosmos/kms",
    "chainNodes": "Horcrux",
    "thresholdMode": "Horcrux",
    "chain-nodes": "Horcrux 2",
    "cosigner": "Horcrux 2",
    "priv_validator_laddr": "a CometBFT node",
    "priv-validator": "a Tendermint node",
}
"""By a top-level field that only this signer's configuration has."""

_RELAY_SETTINGS: Final = {"listen", "node", "replica", "pub_key"}
"""Settings that only a relay has."""

_FIRST_WORD: Final = re.compile(r"""^\s*(?:\[\[?\s*)?["']?([A-Za-z_-]+)""", re.MULTILINE)

_LOST_AND_FOUND: Final = "lost+found"
"""Every new ext4 file system has this folder."""


class Kind(Enum):
    """What a folder is, as the second half of a sentence."""

    MISSING = "does not exist"
    EMPTY = "is empty"
    CLOSED = "belongs to another user"
    REPLICA = "is the home of a replica of cmkms"
    IN_PLACE = "is a home of the Go CometKMS"
    """`cmkms init` converts it."""
    RELAY = "is the home of a relay"
    KEY_SERVER = "is the home of a key server"
    SIGNER = "is the home of another signer"
    HOMES = "holds several homes"
    PART = "is in a home"
    OTHER = "is no home"


NEW: Final = frozenset({Kind.MISSING, Kind.EMPTY, Kind.OTHER})
"""A new home can be made here."""


class Folder(Struct, frozen=True):
    """A folder at `path`. `signer`: the name of the other signer; `owner`: the user who owns the `closed` part.

    `homes`: the names of the homes in it, or the home that contains it.
    """

    path: Path
    kind: Kind
    signer: str = ""
    owner: int = 0
    closed: Path | None = None
    homes: tuple[str, ...] = ()

    @property
    def description(self) -> str:
        """What the folder is, as a sentence without its end."""
        if self.kind is Kind.MISSING:
            return f"there is no home at {self.path}"
        if self.kind is Kind.CLOSED:
            owner, user = map(user_name, (self.owner, os.geteuid()))
            return f"{self.closed} belongs to user {owner}, and user {user} may not read it"
        if self.kind is Kind.SIGNER:
            return f"{self.path} is the home of {self.signer}"
        if self.kind is Kind.HOMES:
            return f"{self.path} holds the homes {', '.join(self.homes)}"
        if self.kind is Kind.PART:
            return f"{self.path} is in the home {self.homes[0]}"
        return f"{self.path} {self.kind.value}"


def classify_folder(path: Path) -> Folder:
    """Detect what is at `path`. Never raises: a folder that this user may not read is CLOSED."""
    found = _inspect(path)
    # Without its parent, priv/ looks like the home of a relay.
    if found.kind in {*NEW, Kind.RELAY} and (home := _home_around(path)) is not None:
        return Folder(path, Kind.PART, homes=(str(home),))
    return found


def _home_around(path: Path) -> Path | None:
    above = path.parent
    is_below = above.name in {Home(above).priv_dir.name, Home(above).data_dir.name}
    around = (above, above.parent) if is_below else (above,)
    return next((path for path in around if os.path.exists(Home(path).identity_file)), None)  # noqa: PTH110 - never raises


def _inspect(path: Path) -> Folder:
    try:
        return _classify(path)
    except FileNotFoundError:
        return Folder(path, Kind.MISSING)
    except NotADirectoryError:
        return Folder(path, Kind.OTHER if path.is_file() else Kind.MISSING)
    except PermissionError as error:
        return _closed_folder(path, Path(error.filename))
    except OSError:
        return Folder(path, Kind.OTHER)


def has_begun(home: Home) -> bool:
    """Return whether a guard of this home was ever activated, also if it is lost."""
    records = filter(None, map(readable_record, home.data_dir.glob("*/guard")))
    return any(home.activation_marker(KeyId("")).parent.glob("*.json")) or any(record.armed for record in records)


def _classify(path: Path) -> Folder:
    names = set(os.listdir(path)) - {_LOST_AND_FOUND}  # noqa: PTH208 - the names are all that is needed
    if not names:
        return Folder(path, Kind.EMPTY)
    home, keys = Home(path), _setting_names(path / "config.toml")
    if (kind := _cmkms_home_kind(home, names, keys)) is not None:
        return Folder(path, kind)
    fields = {key for pattern in CONFIG_FILES for file in path.glob(pattern) for key in _setting_names(file)}
    if foreign := fields & _SIGNERS.keys():
        return Folder(path, Kind.SIGNER, _SIGNERS[min(foreign)])
    homes = tuple(name for name in sorted(names) if _is_home(path / name))
    return Folder(path, Kind.HOMES, homes=homes) if homes else Folder(path, Kind.OTHER)


def _cmkms_home_kind(home: Home, names: set[str], keys: set[str]) -> Kind | None:
    has_folders = bool(names & {home.priv_dir.name, home.data_dir.name})
    if home.identity_file.name in names or (keys & _RELAY_SETTINGS and not has_folders):
        return Kind.RELAY
    if not names & {home.priv_dir.name, home.config_file.name} or keys & _SIGNERS.keys():
        return None
    for folder in (home.priv_dir, home.data_dir):
        with suppress(FileNotFoundError):
            os.listdir(folder)  # noqa: PTH208 - raises if this user may not read it
    if home.key_servers_file.exists():
        return Kind.KEY_SERVER
    is_ours = home.identity_file.exists() or home.config_file.name not in names
    return Kind.REPLICA if is_ours else Kind.IN_PLACE


def _is_home(path: Path) -> bool:
    with suppress(OSError):
        names = set(os.listdir(path))  # noqa: PTH208 - the names are all that is needed
        return _cmkms_home_kind(Home(path), names, _setting_names(path / "config.toml")) is not None
    return False


def _setting_names(file: Path) -> set[str]:
    """Return the first word of each line in a configuration; none for a missing file."""
    with suppress(FileNotFoundError, NotADirectoryError):
        if file.is_file():
            with file.open("rb") as stream:
                return set(_FIRST_WORD.findall(stream.read(_MAX_BYTES).decode("utf-8", "replace")))
    return set()


def _closed_folder(path: Path, closed: Path) -> Folder:
    """Return the owner of the closed part, or of the nearest folder above it that is visible."""
    visible = next(path for path in (closed, *closed.parents) if os.access(path.parent, os.X_OK, effective_ids=True))
    return Folder(path, Kind.CLOSED, owner=visible.stat().st_uid, closed=visible)
