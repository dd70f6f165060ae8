"""Decide whether a replica leaves a chain's nodes to tmkms, before a cutover or after an export.

A node takes whichever signer connects first after it loses one, so the commands leave a marker in the home. A replica
that can sign honors that marker only briefly, which is all that an export needs. A command that is killed, or that
waits for something else, therefore cannot keep it from signing.
"""

from contextlib import suppress
from typing import Final

from cmkms.config.files import is_missing
from cmkms.core.errors import CmkmsError
from cmkms.core.files import read_bounded
from cmkms.replica.key.open_key import OpenKey

PAUSE_SECONDS: Final = 5.0
"""How long an export has to stop the guards after it has asked the replica to hang up. It normally takes 0.2 s."""
RECHECK_SECONDS: Final = 0.5
"""How often a replica that defers looks again, because a command may be killed before it can announce a change."""
_MAX_MARKER_BYTES: Final = 64


def must_defer(key: OpenKey, now: float) -> bool:
    """Return True if the replica must not dial the key's nodes at the Unix time `now`."""
    marker = key.files.home.no_dialing_marker(key.key_id)
    if is_missing(marker):
        return False
    if not key.is_active or not key.custody.own.is_ours:
        return True
    with suppress(CmkmsError, OSError, ValueError):  # Only an export's marker has the time at which it was written.
        return 0 <= now - float(read_bounded(marker, _MAX_MARKER_BYTES)) < PAUSE_SECONDS
    return False
