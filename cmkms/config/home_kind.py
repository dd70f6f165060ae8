"""Keep a replica, a relay and a key server out of each other's homes.

A home is recognized only by a file that its service has created, never by what its settings look like.
"""

import os
from enum import StrEnum
from pathlib import Path

from cmkms.config.home import Home, as_user
from cmkms.core.errors import OperatorError
from cmkms.core.files import user_name


class HomeKind(StrEnum):
    """The services that have a home."""

    REPLICA = "replica"
    RELAY = "relay"
    KEY_SERVER = "key server"


def home_kind(path: Path) -> HomeKind | None:
    """Return the service whose home is at `path`, or None if there is none or it cannot be read."""
    home = Home(path)
    markers = {
        HomeKind.KEY_SERVER: home.key_servers_file,  # This comes first, because it has a replica's layout.
        HomeKind.REPLICA: home.identity_file,
        HomeKind.RELAY: path / home.identity_file.name,
    }
    return next((kind for kind, marker in markers.items() if os.path.lexists(marker)), None)


def refuse_nested_home(path: Path) -> None:
    """Raise OperatorError if `path` is at the top level of a home, or in its priv/ or data/.

    A new home nested inside the old one would let the replica start without its guard.
    """
    parent = path.parent
    is_in_subdirectory = parent.name in {Home(parent).priv_dir.name, Home(parent).data_dir.name}
    for outer in (parent, parent.parent) if is_in_subdirectory else (parent,):
        if os.path.lexists(Home(outer).identity_file):
            raise OperatorError(f"{path} is inside the home {outer}; use that home, or choose a different --home")


def check_home(path: Path, kind: HomeKind) -> None:
    """Raise OperatorError unless this user can use `path` as the home of such a service. It need not exist yet."""
    if os.path.exists(path) and not os.access(path, os.R_OK, effective_ids=True):  # noqa: PTH110 - never raises
        owner = path.stat().st_uid
        raise OperatorError(
            f"{path} is owned by user {user_name(owner)} and is not readable by user {user_name(os.geteuid())}. "
            f"Run {as_user(owner)}"
        )
    found = home_kind(path)
    if found not in {HomeKind.REPLICA, HomeKind.KEY_SERVER}:  # A replica's priv/ looks like a relay's home.
        refuse_nested_home(path)
    if found not in {kind, None}:
        raise OperatorError(f"{path} is a {found}'s home, but this command needs a {kind}'s; choose a different --home")
