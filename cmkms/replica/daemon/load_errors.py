"""Why chains could not be opened, or not with their new settings, and when each is tried again."""

from __future__ import annotations

import math
import time
from collections.abc import Container, Mapping
from typing import Final

from cmkms.core.errors import CmkmsError, CredentialError, RefusedError
from cmkms.core.votes.names import ChainId, KeyId, keys_of
from cmkms.monitoring.logs import Log
from cmkms.problems import Problem, problem_of
from cmkms.replica.daemon.faults import InternalError
from cmkms.replica.home.key_loading import KeyToComeError

AGAIN_SECONDS: Final = 5.0
"""After which a chain is tried again that could not be opened, or not with its new settings."""
REFUSED_AGAIN_SECONDS: Final = 600.0
"""The same where a store refuses its key: whoever asks more often may be shut out."""
NOT_SERVED: Final = "nothing is signed for this chain here"
_FORMER_USED: Final = "the new settings of this chain cannot be used yet: it is signed with the former ones"


class LoadErrors:
    """The errors of the last start or reload.

    Attributes:
        refused: Those of the keys that are not served.
        outdated: Those of the keys that are served with their former settings.
    """

    def __init__(self, log: Log) -> None:
        self._log = log
        self.refused: Mapping[KeyId, CmkmsError] = {}
        self.outdated: Mapping[KeyId, CmkmsError] = {}
        self._retry_at: dict[KeyId, float] = {}

    def update(self, errors: Mapping[KeyId, CmkmsError], served: Container[KeyId]) -> None:
        """Replace the errors, and log those that are new."""
        now, before = time.monotonic(), {**self.refused, **self.outdated}
        self.refused = {key_id: error for key_id, error in errors.items() if key_id not in served}
        self.outdated = {key_id: error for key_id, error in errors.items() if key_id in served}
        self._retry_at = {
            key_id: self._retry_at[key_id] if self._retry_at.get(key_id, 0.0) > now else now + _pause_after(error)
            for key_id, error in errors.items()
        }
        for key_id, error in errors.items():
            if key_id not in before or before[key_id].args != error.args:
                log = self._log.info if isinstance(error, KeyToComeError) else self._log.error
                cause = error.__cause__ if isinstance(error, InternalError) else None
                log(_FORMER_USED if key_id in served else NOT_SERVED, chain=key_id, reason=str(error), exc_info=cause)

    def stop_retrying(self, key_id: KeyId) -> None:
        """Try this key again only when the configuration changes."""
        self._retry_at[key_id] = math.inf

    def backing_off(self, key_id: KeyId) -> CmkmsError | None:
        """Return the last error of a key if it is too early to try again."""
        is_early = self._retry_at.get(key_id, 0.0) > time.monotonic()
        return (self.refused.get(key_id) or self.outdated.get(key_id)) if is_early else None

    @property
    def is_retry_due(self) -> bool:
        return min(self._retry_at.values(), default=math.inf) <= time.monotonic()

    def of_chain(self, chain: ChainId) -> Problem | None:
        """Return why a key of this chain cannot be loaded. One that is still being generated does not count."""
        errors = (self.refused[key_id] for key_id in keys_of(chain, self.refused))
        return next((problem_of(error) for error in errors if not isinstance(error, KeyToComeError)), None)


def _pause_after(error: CmkmsError) -> float:
    """Return the seconds until the next attempt. A store locks out a client that it keeps refusing."""
    if isinstance(error, CredentialError):
        return math.inf
    return REFUSED_AGAIN_SECONDS if isinstance(error, RefusedError) else AGAIN_SECONDS
