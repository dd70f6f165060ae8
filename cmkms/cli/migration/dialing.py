"""Keep a replica away from a node that a remote signer is serving, and let it dial again.

`replica/key/deferral.py` says how the replica treats the marker that these functions write.
"""

import time
from contextlib import suppress

from cmkms.config.files import is_missing
from cmkms.config.home import Home
from cmkms.core.files import make_private_dir, remove_durably, write_durably
from cmkms.core.votes.names import KeyId
from cmkms.replica.control.client import NotRunningError, call
from cmkms.replica.control.requests import Reload


def stop_dialing(home: Home, key_id: KeyId) -> None:
    """Leave the node to another signer for as long as the replica cannot sign."""
    _mark(home, key_id, b"")


def pause_dialing(home: Home, key_id: KeyId) -> None:
    """Like `stop_dialing`, but also hang up for a few seconds if the replica can sign."""
    _mark(home, key_id, str(time.time()).encode())


def _mark(home: Home, key_id: KeyId, content: bytes) -> None:
    marker = home.no_dialing_marker(key_id)
    if content or is_missing(marker):
        make_private_dir(marker.parent)
        write_durably(marker, content)
    _notify(home)


def start_dialing(home: Home, key_id: KeyId) -> None:
    marker = home.no_dialing_marker(key_id)
    if not is_missing(marker):
        remove_durably(marker)
    _notify(home)


def _notify(home: Home) -> None:
    with suppress(NotRunningError):
        call(home.control_socket, Reload())
