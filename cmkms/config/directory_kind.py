"""Classify a directory as empty, a replica, relay or key server home, another signer's home, or a set of homes.

Detection uses only file names and the first word of each configuration line, so it works on malformed files too.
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
"""How much of a configuration file to scan."""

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
"""Maps a top-level field that is unique to one signer's configuration to that signer's name."""

_RELAY_SETTINGS: Final = {"listen", "node", "replica", "pub_key"}
"""Settings that only a relay has."""

_FIRST_WORD: Final = re.compile(r"""^\s*(?:\[\[?\s*)?["']?([A-Za-z_-]+)""", re.MULTILINE)

_LOST_AND_FOUND: Final = "lost+found"
"""A directory that every new ext4 file system contains."""


class DirectoryKind(Enum):
    """The kinds of directory. Each value is the template for `Folder.description`."""

    MISSING = "there is no home directory at {path}"
    DANGLING = "{path} relies on a symlink whose target does not exist; mount that disk, or correct the link"
    EMPTY = "{path} is empty"
    CLOSED = "{closed} is owned by user {owner} and is not readable by user {user}"
    REPLICA = "{path} is a cmkms replica's home"
    IN_PLACE = "{path} is a Go CometKMS home"
    """A home that `cmkms init` can convert in place."""
    RELAY = "{path} is a relay's home"
    KEY_SERVER = "{path} is a key server's home"
    SIGNER = "{path} is the home of {signer}"
    HOMES = "{path} contains the homes {homes}"
    PART = "{path} is inside the home {homes}"
    OTHER = "{path} is not a home directory"


NEW: Final = frozenset({DirectoryKind.MISSING, DirectoryKind.EMPTY, DirectoryKind.OTHER})
"""The kinds of directory in which a new home can be created."""


class Folder(Struct, frozen=True):
    """The classification of a directory.

    Attributes:
        signer: The other signer's name, for `DirectoryKind.SIGNER`.
        owner: The user who owns the inaccessible path, `closed`.
        homes: The names of the homes inside the directory, or the path of the home that contains it.
    """

    path: Path
    kind: DirectoryKind
    signer: str = ""
    owner: int = 0
    closed: Path | None = None
    homes: tuple[str, ...] = ()

    @property
    def description(self) -> str:
        """A description of the directory, as a sentence without final punctuation."""
        owner = user_name(self.owner)
        user = user_name(os.geteuid())
        return self.kind.value.format(
            path=self.path, signer=self.signer, closed=self.closed, homes=", ".join(self.homes), owner=owner, user=user
        )


def classify_folder(path: Path) -> Folder:
    """Classify the directory at `path`. This never raises; an unreadable directory is `DirectoryKind.CLOSED`."""
    directory = _inspect(path)
    # Viewed in isolation, priv/ looks like a relay's home.
    if directory.kind in {*NEW, DirectoryKind.RELAY} and (home := _home_around(path)) is not None:
        return Folder(path, DirectoryKind.PART, homes=(str(home),))
    return directory


def _home_around(path: Path) -> Path | None:
    """Return the home that has `path` at its top level or in its priv/ or data/, if there is one."""
    parent = path.parent
    candidates = [parent]
    if parent.name in {Home(parent).priv_dir.name, Home(parent).data_dir.name}:
        candidates.append(parent.parent)
    for candidate in candidates:
        if os.path.exists(Home(candidate).identity_file):  # noqa: PTH110 - never raises
            return candidate
    return None


def _inspect(path: Path) -> Folder:
    try:
        return _classify(path)
    except FileNotFoundError as error:
        is_dangling = any(part.is_symlink() and not part.exists() for part in (Path(error.filename), *path.parents))
        return Folder(path, DirectoryKind.DANGLING if is_dangling else DirectoryKind.MISSING)
    except NotADirectoryError:
        return Folder(path, DirectoryKind.OTHER if path.is_file() else DirectoryKind.MISSING)
    except PermissionError as error:
        return _closed_folder(path, Path(error.filename))
    except OSError:
        return Folder(path, DirectoryKind.OTHER)


def has_begun(home: Home) -> bool:
    """Return whether a guard in this home has ever been activated, even if it has since been lost."""
    markers_dir = home.activation_marker(KeyId("")).parent
    if any(markers_dir.glob("*.json")):
        return True
    records = map(readable_record, home.data_dir.glob("*/guard"))
    return any(record.armed for record in records if record)


def _classify(path: Path) -> Folder:
    names = set(os.listdir(path)) - {_LOST_AND_FOUND}  # noqa: PTH208 - only the names are needed
    if not names:
        return Folder(path, DirectoryKind.EMPTY)
    home = Home(path)
    settings = _setting_names(path / "config.toml")
    if (kind := _cmkms_home_kind(home, names, settings)) is not None:
        return Folder(path, kind)
    fields = {key for pattern in CONFIG_FILES for file in path.glob(pattern) for key in _setting_names(file)}
    if foreign := fields & _SIGNERS.keys():
        return Folder(path, DirectoryKind.SIGNER, _SIGNERS[min(foreign)])
    homes = tuple(name for name in sorted(names) if _is_home(path / name))
    return Folder(path, DirectoryKind.HOMES, homes=homes) if homes else Folder(path, DirectoryKind.OTHER)


def _cmkms_home_kind(home: Home, names: set[str], settings: set[str]) -> DirectoryKind | None:
    """Classify a home by the names of its entries and its settings, or return None if cmkms cannot use it as one."""
    if home.identity_file.name in names:  # A replica keeps this file in priv/ instead.
        return DirectoryKind.RELAY
    has_subdirectories = home.priv_dir.name in names or home.data_dir.name in names
    if settings & _RELAY_SETTINGS and not has_subdirectories:
        return DirectoryKind.RELAY
    if home.priv_dir.name not in names and home.config_file.name not in names:
        return None
    if settings & _SIGNERS.keys():
        return None
    for subdirectory in (home.priv_dir, home.data_dir):
        if subdirectory.name in names:
            os.listdir(subdirectory)  # noqa: PTH208 - raises if the directory is unreadable
    if home.key_servers_file.exists():
        return DirectoryKind.KEY_SERVER
    is_ours = home.identity_file.exists() or home.config_file.name not in names
    return DirectoryKind.REPLICA if is_ours else DirectoryKind.IN_PLACE


def _is_home(path: Path) -> bool:
    with suppress(OSError):
        names = set(os.listdir(path))  # noqa: PTH208 - only the names are needed
        return _cmkms_home_kind(Home(path), names, _setting_names(path / "config.toml")) is not None
    return False


def _setting_names(file: Path) -> set[str]:
    """Return the first word of each line in a configuration file, or an empty set if the file is missing."""
    with suppress(FileNotFoundError, NotADirectoryError):
        if file.is_file():
            with file.open("rb") as stream:
                return set(_FIRST_WORD.findall(stream.read(_MAX_BYTES).decode("utf-8", "replace")))
    return set()


def _closed_folder(path: Path, closed: Path) -> Folder:
    """Describe an inaccessible path by its owner, or by the owner of its nearest visible ancestor."""
    ancestors = (closed, *closed.parents)
    visible = next(ancestor for ancestor in ancestors if os.access(ancestor.parent, os.X_OK, effective_ids=True))
    return Folder(path, DirectoryKind.CLOSED, owner=visible.stat().st_uid, closed=visible)
