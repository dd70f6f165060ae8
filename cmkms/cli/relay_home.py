"""Decide whether `status` and `doctor` are about a relay, as they are on a validator host that has no replica."""

import os
from typing import Final

from cmkms.config.home import Home
from cmkms.config.home_kind import HomeKind, home_kind, refuse_nested_home
from cmkms.config.settings import RELAY_HOME
from cmkms.config.value_sources import Flags, RelayFlags, find_home

_LINKS_WITHOUT_SUBDIRECTORIES: Final = 2


def find_relay_home(home: str | None, http_addr: str | None) -> Home | None:
    """Return the relay's home if the options name it, or if they name nothing and this host has only a relay."""
    if http_addr is not None:
        return None
    chosen, source = find_home(Flags(home=home), os.environ)
    if home_kind(chosen.path) is HomeKind.RELAY:
        refuse_nested_home(chosen.path)  # A replica's priv/ looks like a relay's home.
        return chosen
    if source != "default" or "CMKMS_HTTP_ADDR" in os.environ or _may_have_replica(chosen):
        return None
    relay_home, _ = find_home(RelayFlags(), os.environ, RELAY_HOME)
    return relay_home if os.path.isdir(relay_home.path) else None  # noqa: PTH112 - this never raises


def _may_have_replica(home: Home) -> bool:
    """Return False if the home is missing or empty. The Debian package creates an empty one on a relay's host too."""
    try:
        if os.access(home.path, os.R_OK):
            return any(home.path.iterdir())
        # Only its owner can list a home, but its link count shows whether it has a priv/.
        return home.path.stat().st_nlink != _LINKS_WITHOUT_SUBDIRECTORIES
    except OSError:
        return False
