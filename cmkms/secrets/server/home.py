"""A key server's home directory. Every command that writes to one opens it here, which checks its owner."""

from pathlib import Path

from cmkms.config.files import is_missing
from cmkms.config.home import Home, HomeLock, HomeLockedError, check_private_dir
from cmkms.config.home_kind import HomeKind, check_home
from cmkms.core.errors import OperatorError, UnavailableError
from cmkms.core.files import make_private_dir, write_durably


def open_home(path: Path, *, create: bool = True) -> Home:
    """Return the home at `path`, or raise `OperatorError` if it belongs to another user or another service."""
    home = Home(path)
    is_new = is_missing(home.key_servers_file)
    check_home(path, HomeKind.KEY_SERVER)
    if is_new and not is_missing(home.config_file):
        raise OperatorError(f"{path} has a config.toml; a key server needs its own directory, so choose another --home")
    if is_new and not create:
        raise OperatorError(f"{path} is not a key server's home directory; mount its disk or correct --home")
    for folder in (home.path, home.data_dir, home.priv_dir):
        open_private_dir(folder)
    if is_new:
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
