"""Decide whether a replica leaves a chain's nodes to tmkms, before a cutover or after an export.

A node takes whichever signer connects first after it loses one, so the commands leave a marker in the home. A replica
that can sign honors that marker only briefly, which is all that an export needs. A command that is killed, or that
waits for something else, therefore cannot keep it from signing.
"""

import math
from contextlib import suppress
from typing import Final

from cmkms.config.files import is_missing
from cmkms.core.errors import CmkmsError
from cmkms.core.files import read_bounded
from cmkms.replica.key.open_key import OpenKey

PAUSE_SECONDS: Final = 5.0
"""How long an export has to stop the guards after it has asked the replica to hang up. It normally takes 0.2 s."""
_MAX_MARKER_BYTES: Final = 64


def deferral_seconds(key: OpenKey, now: float) -> float:
    """Return for how long after the Unix time `now` the replica must not dial the key's nodes."""
    marker = key.files.home.no_dialing_marker(key.key_id)
    if is_missing(marker):
        return 0.0
    if not key.is_active or not key.custody.own.is_ours:
        return math.inf
    with suppress(CmkmsError, OSError, ValueError):  # Only an export's marker has the time at which it was written.
        age = now - float(read_bounded(marker, _MAX_MARKER_BYTES))
        if 0 <= age < PAUSE_SECONDS:
            return PAUSE_SECONDS - age
    return 0.0
