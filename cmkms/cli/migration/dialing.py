"""Keep a replica away from a node that a remote signer is serving, and let it dial again.

A node takes whichever signer connects first after it loses one. The marker is on disk, so that it outlasts a restart.
"""

from contextlib import suppress

from cmkms.config.files import is_missing
from cmkms.config.home import Home
from cmkms.core.files import make_private_dir, remove_durably, write_durably
from cmkms.core.votes.names import KeyId
from cmkms.replica.control.client import NotRunningError, call
from cmkms.replica.control.requests import Reload


def stop_dialing(home: Home, key_id: KeyId) -> None:
    marker = home.no_dialing_marker(key_id)
    if is_missing(marker):
        make_private_dir(marker.parent)
        write_durably(marker, b"")
    _notify(home)


def start_dialing(home: Home, key_id: KeyId) -> None:
    marker = home.no_dialing_marker(key_id)
    if not is_missing(marker):
        remove_durably(marker)
    _notify(home)


def _notify(home: Home) -> None:
    with suppress(NotRunningError):
        call(home.control_socket, Reload())
