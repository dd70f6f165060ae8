"""A key server's home directory. Every command that writes to one opens it here, which checks its owner."""

from __future__ import annotations

from pathlib import Path

from cmkms.config.directory_kind import USABLE_FOR_NEW_HOME, DirectoryKind, classify_directory
from cmkms.config.files import is_missing
from cmkms.config.home import Home, HomeLock, HomeLockedError, as_user, check_private_dir
from cmkms.core.errors import OperatorError, UnavailableError
from cmkms.core.files import make_private_dir, write_durably


def open_home(path: Path, *, create: bool = True) -> Home:
    """Return the home at `path`, or raise `OperatorError` if it belongs to another user or another service."""
    home = Home(path)
    directory = classify_directory(path)
    if directory.kind is DirectoryKind.UNREADABLE and directory.unreadable_path == path:
        raise OperatorError(f"{directory.description}. Run {as_user(directory.owner)}")
    if directory.kind is DirectoryKind.DANGLING:
        raise OperatorError(directory.description)
    is_suitable = directory.kind in {*USABLE_FOR_NEW_HOME, DirectoryKind.KEY_SERVER}
    if not is_suitable and not is_missing(home.config_file):
        raise OperatorError(f"{directory.description}; a key server needs its own directory, so choose another --home")
    if not create and is_missing(home.key_servers_file):
        raise OperatorError(f"{path} is not a key server's home directory; mount its disk or correct --home")
    for folder in (home.path, home.data_dir, home.priv_dir):
        open_private_dir(folder)
    if is_missing(home.key_servers_file):
        # This file marks the directory as a key server's home.
        write_durably(home.key_servers_file, b"{}")
    return home


def open_private_dir(path: Path) -> None:
    """Create a directory and its parents if necessary, and check that it belongs to the current user."""
    make_private_dir(path.parent, parents=True)
    make_private_dir(path)
    check_private_dir(path)


def lock_home(home: Home, node_id: int) -> HomeLock:
    try:
        return HomeLock(home, f"cmkms kms-server --node-id {node_id}")
    except HomeLockedError:
        raise UnavailableError(
            f"{home.path} is in use by another kms-server; stop it or choose another --home"
        ) from None
