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

_SIGNER_BY_SETTING: Final = {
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
    """The kinds of directory. Each value is the template for `DirectoryInfo.description`."""

    MISSING = "there is no home directory at {path}"
    DANGLING = "{path} relies on a symlink whose target does not exist; mount that disk, or correct the link"
    EMPTY = "{path} is empty"
    UNREADABLE = "{unreadable_path} is owned by user {owner} and is not readable by user {user}"
    REPLICA = "{path} is a cmkms replica's home"
    GO_COMETKMS = "{path} is a Go CometKMS home"
    """A home that `cmkms init` can convert in place."""
    RELAY = "{path} is a relay's home"
    KEY_SERVER = "{path} is a key server's home"
    OTHER_SIGNER = "{path} is the home of {signer}"
    HOMES = "{path} contains the homes {homes}"
    INSIDE_HOME = "{path} is inside the home {homes}"
    OTHER = "{path} is not a home directory"


USABLE_FOR_NEW_HOME: Final = frozenset({DirectoryKind.MISSING, DirectoryKind.EMPTY, DirectoryKind.OTHER})
"""The kinds of directory in which a new home can be created."""


class DirectoryInfo(Struct, frozen=True):
    """The classification of a directory.

    Attributes:
        signer: The other signer's name, for `DirectoryKind.OTHER_SIGNER`.
        owner: The user who owns the inaccessible path, `unreadable_path`.
        homes: The names of the homes inside the directory, or the path of the home that contains it.
    """

    path: Path
    kind: DirectoryKind
    signer: str = ""
    owner: int = 0
    unreadable_path: Path | None = None
    homes: tuple[str, ...] = ()

    @property
    def description(self) -> str:
        """A description of the directory, as a sentence without final punctuation."""
        owner = user_name(self.owner)
        user = user_name(os.geteuid())
        return self.kind.value.format(
            path=self.path,
            signer=self.signer,
            unreadable_path=self.unreadable_path,
            homes=", ".join(self.homes),
            owner=owner,
            user=user,
        )


def classify_directory(path: Path) -> DirectoryInfo:
    """Classify the directory at `path`. This never raises; an unreadable directory is `DirectoryKind.UNREADABLE`."""
    directory = _inspect(path)
    # A directory that seems usable may be part of a home. So may a relay's home, which looks like a replica's priv/.
    may_be_inside_home = directory.kind in USABLE_FOR_NEW_HOME or directory.kind is DirectoryKind.RELAY
    home = _home_around(path) if may_be_inside_home else None
    if home is not None:
        return DirectoryInfo(path, DirectoryKind.INSIDE_HOME, homes=(str(home),))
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


def _inspect(path: Path) -> DirectoryInfo:
    """Classify a directory by its contents or, if they cannot be read, by the error."""
    try:
        return _classify(path)
    except FileNotFoundError as error:
        is_dangling = any(part.is_symlink() and not part.exists() for part in (Path(error.filename), *path.parents))
        return DirectoryInfo(path, DirectoryKind.DANGLING if is_dangling else DirectoryKind.MISSING)
    except NotADirectoryError:
        return DirectoryInfo(path, DirectoryKind.OTHER if path.is_file() else DirectoryKind.MISSING)
    except PermissionError as error:
        return _unreadable_directory(path, Path(error.filename))
    except OSError:
        return DirectoryInfo(path, DirectoryKind.OTHER)


def has_begun(home: Home) -> bool:
    """Return whether a guard in this home has ever been activated, even if it has since been lost."""
    markers_dir = home.activation_marker(KeyId("")).parent  # Every key's marker is in the same directory.
    if any(markers_dir.glob("*.json")):
        return True
    records = map(readable_record, home.data_dir.glob("*/guard"))
    return any(record.armed for record in records if record)


def _classify(path: Path) -> DirectoryInfo:
    entry_names = set(os.listdir(path)) - {_LOST_AND_FOUND}  # noqa: PTH208 - only the names are needed
    if not entry_names:
        return DirectoryInfo(path, DirectoryKind.EMPTY)
    home = Home(path)
    setting_names = _setting_names(path / "config.toml")
    kind = _cmkms_home_kind(home, entry_names, setting_names)
    if kind is not None:
        return DirectoryInfo(path, kind)

    # Recognize another signer by a setting that only its configuration has.
    config_files = (file for pattern in CONFIG_FILES for file in path.glob(pattern))
    all_setting_names = {name for file in config_files for name in _setting_names(file)}
    if telltale_names := all_setting_names & _SIGNER_BY_SETTING.keys():
        return DirectoryInfo(path, DirectoryKind.OTHER_SIGNER, signer=_SIGNER_BY_SETTING[min(telltale_names)])

    homes = tuple(name for name in sorted(entry_names) if _is_home(path / name))
    return DirectoryInfo(path, DirectoryKind.HOMES, homes=homes) if homes else DirectoryInfo(path, DirectoryKind.OTHER)


def _cmkms_home_kind(home: Home, entry_names: set[str], setting_names: set[str]) -> DirectoryKind | None:
    """Return which kind of home a directory is, or None if cmkms cannot use it as one.

    `entry_names` lists the directory, and `setting_names` its config.toml.
    Raises PermissionError if priv/ or data/ is unreadable.
    """
    if home.identity_file.name in entry_names:  # Only a relay keeps its identity key at the top level.
        return DirectoryKind.RELAY
    has_subdirectories = home.priv_dir.name in entry_names or home.data_dir.name in entry_names
    if setting_names & _RELAY_SETTINGS and not has_subdirectories:
        return DirectoryKind.RELAY
    has_config = home.config_file.name in entry_names
    if home.priv_dir.name not in entry_names and not has_config:
        return None
    belongs_to_other_signer = bool(setting_names & _SIGNER_BY_SETTING.keys())
    if belongs_to_other_signer:
        return None
    for subdirectory in (home.priv_dir, home.data_dir):
        if subdirectory.name in entry_names:
            os.listdir(subdirectory)  # noqa: PTH208 - raises if the directory is unreadable
    if home.key_servers_file.exists():
        return DirectoryKind.KEY_SERVER
    # The Go CometKMS has the same layout as a replica, but no identity key.
    is_go_home = not home.identity_file.exists() and has_config
    return DirectoryKind.GO_COMETKMS if is_go_home else DirectoryKind.REPLICA


def _is_home(path: Path) -> bool:
    with suppress(OSError):
        entry_names = set(os.listdir(path))  # noqa: PTH208 - only the names are needed
        return _cmkms_home_kind(Home(path), entry_names, _setting_names(path / "config.toml")) is not None
    return False


def _setting_names(file: Path) -> set[str]:
    """Return the first word of each line in a configuration file, or an empty set if the file is missing."""
    with suppress(FileNotFoundError, NotADirectoryError):
        if file.is_file():
            with file.open("rb") as stream:
                return set(_FIRST_WORD.findall(stream.read(_MAX_BYTES).decode("utf-8", "replace")))
    return set()


def _unreadable_directory(path: Path, unreadable_path: Path) -> DirectoryInfo:
    """Describe an inaccessible path by its owner, or by the owner of its nearest visible ancestor."""
    ancestors = (unreadable_path, *unreadable_path.parents)
    visible = next(ancestor for ancestor in ancestors if os.access(ancestor.parent, os.X_OK, effective_ids=True))
    return DirectoryInfo(path, DirectoryKind.UNREADABLE, owner=visible.stat().st_uid, unreadable_path=visible)
