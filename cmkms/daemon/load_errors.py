"""Track keys that failed to load or to apply new settings, and schedule retries."""

import math
import time
from collections.abc import Container, Mapping
from typing import Final

from cmkms.core.errors import CmkmsError
from cmkms.core.votes.names import ChainId, KeyId, keys_of
from cmkms.daemon.faults import InternalError
from cmkms.daemon.key_loader import StillLoadingError
from cmkms.monitoring.logs import Log
from cmkms.problems import Problem, problem_of
from cmkms.replica.home.key_loading import KeyNotGeneratedError

RETRY_SECONDS: Final = 5.0
"""Retry delay for a key that failed to load or to apply new settings. Each key store limits its own logins."""
NOT_SERVED: Final = "cannot load this chain, so this replica does not sign for it"
_FORMER_USED: Final = "cannot apply this chain's new settings; still signing with the previous ones"


class LoadErrors:
    """The errors from the last startup or reload."""

    def __init__(self, log: Log) -> None:
        self._log = log
        self.of_unserved_keys: Mapping[KeyId, CmkmsError] = {}
        """Errors for keys that are not being served."""
        self.of_new_settings: Mapping[KeyId, CmkmsError] = {}
        """Errors for keys that are still being served with their previous settings."""
        self._retry_at: dict[KeyId, float] = {}

    def update(self, errors: Mapping[KeyId, CmkmsError], served: Container[KeyId]) -> None:
        """Replace the recorded errors, and log any new ones."""
        now = time.monotonic()
        previous_errors = {**self.of_unserved_keys, **self.of_new_settings}
        self.of_unserved_keys = {key_id: error for key_id, error in errors.items() if key_id not in served}
        self.of_new_settings = {key_id: error for key_id, error in errors.items() if key_id in served}

        # A key whose retry is still in the future keeps that time. Every other failing key gets a new one.
        future_retries = {key_id: retry_at for key_id, retry_at in self._retry_at.items() if retry_at > now}
        self._retry_at = {key_id: future_retries.get(key_id, now + RETRY_SECONDS) for key_id in errors}

        for key_id, error in errors.items():
            if key_id not in previous_errors or previous_errors[key_id].args != error.args:
                self._log_error(key_id, error, is_served=key_id in served)

    def _log_error(self, key_id: KeyId, error: CmkmsError, *, is_served: bool) -> None:
        """Log why a key failed to load. `is_served` means that it is still being served with its former settings."""
        is_routine = isinstance(error, KeyNotGeneratedError | StillLoadingError)
        log = self._log.info if is_routine else self._log.error
        cause = error.__cause__ if isinstance(error, InternalError) else None
        log(_FORMER_USED if is_served else NOT_SERVED, chain=key_id, reason=str(error), exc_info=cause)

    def stop_retrying(self, key_id: KeyId) -> None:
        """Stop retrying this key until the configuration changes."""
        self._retry_at[key_id] = math.inf

    def of_key(self, key_id: KeyId) -> CmkmsError | None:
        return self.of_unserved_keys.get(key_id) or self.of_new_settings.get(key_id)

    def is_backing_off(self, key_id: KeyId) -> bool:
        """Return True if a key has failed, and it is too early to retry."""
        return self._retry_at.get(key_id, 0.0) > time.monotonic()

    @property
    def is_retry_due(self) -> bool:
        return min(self._retry_at.values(), default=math.inf) <= time.monotonic()

    def of_chain(self, chain: ChainId) -> Problem | None:
        """Return the reason, if any, why one of a chain's keys cannot be loaded. Keys awaiting a DKG are ignored."""
        for key_id in keys_of(chain, self.of_unserved_keys):
            error = self.of_unserved_keys[key_id]
            if not isinstance(error, KeyNotGeneratedError):
                return problem_of(error)
        return None
